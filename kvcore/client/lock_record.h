/* Operations on a client's own record of the locks that a store has granted to it. Mounts and the proxy keep one, to
 * reclaim the locks after a restart or failover. No I/O.
 */
#ifndef KV_CLIENT_LOCK_RECORD_H
#define KV_CLIENT_LOCK_RECORD_H

#include "kvcore/locks/locks.h"
#include "kvcore/rpc/request.h"

/* Removes what the store releases before it replies to a request for this lock, if that converts a recorded lock. */
void lock_record_begin_conversion(struct locks *locks, uint64_t id, struct lock_spec spec);

/* Returns the request that reclaims a lock. */
struct kv_request lock_record_request(uint64_t id, const struct lock_spec *spec);

/* Calls `send_request` with that request for each lock. */
void lock_record_reclaim(const struct locks *locks, void (*send_request)(void *user, const struct kv_request *lock),
                         void *user);

#endif
