/* Decides whether a non-admin user may send a request (docs/reference/permissions.md). Internal to the store.
 *
 *   request ──> authorization ──> slot check (in a cluster) ──> admission ──> handler
 *
 * Authorization comes first, and changes nothing. A denied request therefore evicts nothing, is never parked, and gets
 * the same reply regardless of what exists outside the user's prefixes:
 *
 *   a key, or a name in a visible directory    EACCES; each name is checked before it is looked up
 *   an id                                      ESTALE, as if the inode did not exist: a mount needs that error for
 *                                              removed inodes, so a hidden inode must give it too
 *   an id whose permission was revoked         EACCES (session_auth.h)
 *
 * The replies to allowed requests are filtered by dir_filter.h, watches.c and exec_lock.c.
 */
#ifndef KV_STORE_OPS_AUTHZ_H
#define KV_STORE_OPS_AUTHZ_H

#include "kvcore/store/exec/exec.h"

/* Authorizes the request of exec->user, and fills exec->authz. On denial returns a negative error and sets a message in
 * the reply. */
int authz_check(struct exec *exec);

/* Checks that the user may give a file the name `ref`. Used for a cross-shard rename, whose source shard has checked
 * the old name. */
int authz_check_new_name(struct exec *exec, const struct user *user, const struct kv_ref *ref);

/* Checks one key of a Redis command. A write needs the permission for the key's own name, which it may remove, and for
 * the file to which a symlink of that name leads. */
int authz_check_redis_key(struct exec *exec, const struct kv_ref *path, enum permission perm);
/* Checks what the permission for a key does not cover: replacing the contents of a privileged file, and giving an
 * expiry to a file that has other names. Both accept an admin's request, whose exec->user is NULL. */
int authz_check_rewrite(struct exec *exec, const struct kv_ref *path, const struct inode *file);
int authz_check_expiry(struct exec *exec, const struct inode *file);

#endif
