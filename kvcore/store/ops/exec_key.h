/* Helpers of the key operations that other handlers also use. Internal to the store. */
#ifndef KV_STORE_OPS_EXEC_KEY_H
#define KV_STORE_OPS_EXEC_KEY_H

#include "kvcore/store/exec/exec.h"

/* Returns KV_VERSION if the option `if_version` differs from the inode's version. A missing inode (NULL) has version
 * 0. */
int exec_check_version(struct exec *exec, const struct inode *inode);

/* Replaces the value of the looked-up file, creating the file and its parents if they are missing. Returns -EISDIR or
 * -EINVAL if the inode is not a regular file. */
int exec_set_at(struct exec *exec, struct lookup_result *lookup, struct bytes value, struct inode **ret_inode);

/* Sets the expiry after a `set`. INT64_MAX means that the request has no time to live: the file then gets its
 * directory's default or, as in Redis, loses its old expiry. */
int exec_replace_expiry(struct exec *exec, struct inode **inode, int64_t expires_ns);
/* Makes the inode expire in `ttl_ms`. A value of 0 or less removes it immediately. Returns -EINVAL if the value is out
 * of range. */
int exec_set_ttl(struct exec *exec, struct inode *inode, int64_t ttl_ms);

#endif
