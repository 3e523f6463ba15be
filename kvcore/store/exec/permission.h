/* A non-admin user's permission on an inode, and the error for a missing permission. Internal to the store. */
#ifndef KV_STORE_EXEC_PERMISSION_H
#define KV_STORE_EXEC_PERMISSION_H

#include "kvcore/store/exec/store.h"

/* Returns the permission of a non-admin session on an inode, which may be NULL. An unlinked inode is accessible only to
 * a session that may have it open. Stops searching once the permission reaches `enough`. */
enum permission permission_on_inode(const struct store *store, const struct session *session, const struct inode *inode,
                                    enum permission enough);

/* Fails the request with -EACCES and a message that names the user, the missing permission and the key. */
int permission_deny(struct kv_reply *reply, enum kv_op op, const struct user *user, enum permission perm,
                    struct bytes key);

#endif
