/* Whose a session is, and what it loses when its user's reach becomes smaller. The server checks passwords, and tells
 * the store who has logged in (store_session_login). Internal to the store.
 *
 * The reach becomes smaller by a new users file, and by somebody else's rename. Then the session's leases are recalled,
 * and its locks and waiting requests are judged again. The nodes that it had leased and can no longer see are noted as
 * `lost`, so that a program which has one open gets EACCES for it, and not ESTALE.
 */
#ifndef KV_STORE_SESSION_LOGINS_H
#define KV_STORE_SESSION_LOGINS_H

#include "kvcore/store/exec/exec.h"

/* The user of this name; one without rights if there is none; NULL if the user may do everything. */
const struct user *logins_restricted(const struct store *store, struct bytes name);

/* Takes from all sessions what an effect that has just been applied has put out of their reach. */
void logins_after_effect(struct store *store, const struct effect *effect);

/* --- exec_lock.c --- */

/* Answers the session's waiting requests for locks with EACCES where the right is gone. */
void locks_dismiss_unentitled(struct store *store, struct session *session);
/* Ends the locks that are held without the right for them. `only`: the one node to look at; 0: all. */
void locks_end_unentitled(struct store *store, uint64_t only);

#endif
