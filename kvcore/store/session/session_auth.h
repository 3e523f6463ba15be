/* Associates sessions with users, and revokes access when a user's permissions shrink. The server verifies passwords,
 * and reports each login with store_session_login.
 *
 * Permissions shrink when the users file changes, or when another user renames an inode out of the user's prefixes. The
 * session's leases are then recalled, and its locks and waiting requests are checked again. Leased inodes that the user
 * can no longer see are added to `revoked_ids`, so that a program that has one open gets EACCES rather than ESTALE.
 */
#ifndef KV_STORE_SESSION_SESSION_AUTH_H
#define KV_STORE_SESSION_SESSION_AUTH_H

#include "kvcore/auth/observation.h"
#include "kvcore/store/exec/exec.h"

/* Records that the session's client has authenticated as `user`, which is borrowed until store_set_users. NULL means
 * that the client has given the node's password, and may do everything. Call this before executing that client's
 * `hello`. */
void store_session_login(struct store *store, struct session *session, const struct user *user);
/* Switches to a new user table, which may be NULL and is borrowed until the next call. Each session gets the
 * permissions of the user with the same name, or none if that user was removed. The previous table must remain valid
 * during the call. */
void store_set_users(struct store *store, const struct users *users);
/* Returns whether the session may send this request, which is about the node and not about keys. That needs admin=/,
 * or `monitor` for an observation. */
bool store_allows(const struct session *session, const struct kv_request *request);

/* --- internal to the store --- */

exec_handler exec_WHOAMI;

/* Returns the user with this name, a user without permissions if the name is unknown, or NULL if the user may do
 * everything. */
const struct user *session_auth_non_admin(const struct store *store, struct bytes name);

/* Revokes the leases and locks for which sessions have lost permission through the effect that was just applied. */
void session_auth_after_effect(struct store *store, const struct effect *effect);

#endif
