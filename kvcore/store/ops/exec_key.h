/* The steps that the operations on keys share with other handlers. Internal to the store. */
#ifndef KV_STORE_OPS_EXEC_KEY_H
#define KV_STORE_OPS_EXEC_KEY_H

#include "kvcore/store/exec/exec.h"

/* KV_VERSION if the option if_version differs from the node's version. A missing node (NULL) has version 0. */
int exec_check_version(struct exec *exec, const struct inode *inode);

/* Sets the whole value of the file at a place. Makes the file and its parents if they are missing. -EISDIR, -EINVAL. */
int exec_set_at(struct exec *exec, struct lookup_result *lookup, struct bytes value, struct inode **ret_inode);

/* The expiry after a `set`. INT64_MAX: the request has no time to live, so the file gets its directory's default, or as
 * in Redis loses the old expiry. */
int exec_replace_expiry(struct exec *exec, struct inode **inode, int64_t expires_ns);
/* Lets the node expire in ttl_ms. A ttl of 0 or less removes the node at once. -EINVAL: out of range. */
int exec_set_ttl(struct exec *exec, struct inode *inode, int64_t ttl_ms);

#endif
