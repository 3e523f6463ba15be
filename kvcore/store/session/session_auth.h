/* Whose a session is, and what it loses when its user's reach becomes smaller. The server checks passwords, and tells
 * the store who has logged in (store_session_login).
 *
 * The reach becomes smaller by a new users file, and by somebody else's rename. Then the session's leases are recalled,
 * and its locks and waiting requests are judged again. The nodes that it had leased and can no longer see are noted as
 * `lost`, so that a program which has one open gets EACCES for it, and not ESTALE.
 */
#ifndef KV_STORE_SESSION_SESSION_AUTH_H
#define KV_STORE_SESSION_SESSION_AUTH_H

#include "kvcore/store/exec/exec.h"

/* The session's client has proved to be `user`, who is borrowed until store_use_users; NULL: it has given the node's
 * password, and may do everything. Call it before the store gets that client's `hello`. */
void store_session_login(struct store *store, struct session *session, const struct user *user);
/* Every user's session goes by the line of that name in `users` (may be NULL) from now on, and may do nothing if there
 * is none. The table before must still be valid; this one is borrowed until the next call. */
void store_use_users(struct store *store, const struct users *users);
/* May the session do all that the node's password allows? Operations with the flag KV_OP_M need that. */
bool store_may_administer(const struct session *session);

/* --- internal to the store --- */

exec_handler exec_WHOAMI;

/* The user of this name; one without rights if there is none; NULL if the user may do everything. */
const struct user *logins_restricted(const struct store *store, struct bytes name);

/* Takes from all sessions what an effect that has just been applied has put out of their reach. */
void logins_after_effect(struct store *store, const struct effect *effect);

#endif
