/* Tells the replicas where each resumable session may have leases and locks. */
#ifndef KV_STORE_SESSION_EXEC_SCOPE_H
#define KV_STORE_SESSION_EXEC_SCOPE_H

#include "kvcore/store/exec/exec.h"

/* In a shard: lets the replicas know where sessions no longer have leases or locks (exec_scope.c). The owner calls it
 * several times a term. */
void store_review_covers(struct store *store);

/* The index up to which the log has, beyond what is committed, only minor records. These tell of nothing but
 * sessions and their covers, and need only the members that are in sync (exec_scope.c). */
uint64_t store_minor_end(const struct store *store);

/* --- internal to the store --- */

/* Call it after a request that has granted leases. Puts them into the session's cover, and raises *wait so that the
 * answer leaves when that is committed. If that is not possible, takes the leases out of the reply. */
void store_cover_leases(struct store *store, struct resumable_session *resumable, const struct kv_request *request,
                        struct kv_reply *reply, struct store_wait *wait);
/* The same before the request's session gets a lock on this node. -ENOLCK with a text. */
int exec_cover_lock(struct exec *exec, uint64_t id, struct store_wait *wait);

#endif
