/* The lock operations, and the grace period in which sessions reclaim their locks. */
#ifndef KV_STORE_SESSION_EXEC_LOCK_H
#define KV_STORE_SESSION_EXEC_LOCK_H

#include "kvcore/store/exec/exec.h"

/* Ends the wait for claims when each expected session has claimed what it had, or has had a term to do so. Serves those
 * who have asked for locks that nobody can claim any more. True: the wait is over. */
bool store_end_claims_if_due(struct store *store);

/* --- internal to the store --- */

exec_handler exec_LOCK, exec_UNLOCK, exec_GETLOCK, exec_LOCKS;

/* Answers the session's waiting requests for locks with EACCES where the right is gone. */
void locks_dismiss_unentitled(struct store *store, struct session *session);
/* Ends the locks that are held without the right for them. `only`: the one node to look at; 0: all. */
void locks_end_unentitled(struct store *store, uint64_t only);
/* Ends the requests that wait for a lock on a leaving inode with KV_MOVED: their clients ask again, and are
 * parked. */
void locks_dismiss_leaving(struct store *store, const struct migrating_set *migrating);

#endif
