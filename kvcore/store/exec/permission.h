/* A restricted user's permission on an inode, and the error for a missing permission. Internal to the store. */
#ifndef KV_STORE_EXEC_PERMISSION_H
#define KV_STORE_EXEC_PERMISSION_H

#include "kvcore/store/exec/store.h"

/* The right of a restricted user's session on a node; NULL is accepted. A node without a name has one only for a
 * session that may have it open. Stops looking at `enough`. */
enum right permission_on_inode(const struct store *store, const struct session *session, const struct inode *inode,
                               enum right enough);

/* -EACCES with the text for a key that the user lacks this right for. */
int permission_deny(struct kv_reply *reply, enum kv_op op, const struct user *user, enum right perm, struct bytes key);

#endif
