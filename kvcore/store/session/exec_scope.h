/* Replicates the scope of each client session that can outlive its connection. A scope is a summary of the inodes on
 * which it may have leases and locks. After a failover, the new primary delays only the requests that fall in the scope
 * of a session that has not yet reconnected.
 */
#ifndef KV_STORE_SESSION_EXEC_SCOPE_H
#define KV_STORE_SESSION_EXEC_SCOPE_H

#include "kvcore/store/exec/exec.h"

/* Shrinks the scopes to the leases and locks that the sessions still have, and logs the result. Does nothing without
 * replicas. Call this several times per lease duration. */
void store_review_scopes(struct store *store);

/* Returns the index up to which all uncommitted records are session-only records. These describe only sessions and
 * their scopes, and commit with the in-sync members however few they are. */
uint64_t store_session_only_end(const struct store *store);

/* --- internal to the store --- */

/* Call this after a request that has granted leases. Adds them to the session's scope, and raises *wait so that the
 * reply is sent only after the scope is committed. If that is impossible, removes the leases from the reply. */
void store_scope_add_leases(struct store *store, struct resumable_session *resumable, const struct kv_request *request,
                            struct kv_reply *reply, struct durability_wait *wait);
/* Like store_scope_add_leases, before the request's session acquires a lock on this inode. Returns -ENOLCK with a
 * message on failure. */
int exec_scope_add_lock(struct exec *exec, uint64_t id, struct durability_wait *wait);

#endif
