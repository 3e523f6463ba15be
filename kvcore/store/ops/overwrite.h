/* Gives an existing file a whole new value, for key operations and Redis commands. Internal to the store.
 *
 * By default the value is written in place, so a program that reads the file with several calls may mix two values.
 * With the option `replace`, or below user.kv.set=replace (dir_policy.h), a new inode takes the name, in one record:
 *
 *   create @moving-N      copy the xattrs and the expiry      rename @moving-N -> name
 *
 * The new inode has the old one's mode and owner. Open files, locks and other hard links stay with the old inode.
 * Replicas of every release can apply these effects.
 *
 * Rejected: an unlink and a create, which would lose the key if an allocation failed between them.
 */
#ifndef KV_STORE_OPS_OVERWRITE_H
#define KV_STORE_OPS_OVERWRITE_H

#include "kvcore/store/exec/exec.h"

/* Checks that the request may overwrite the looked-up regular file. Adds the memory for that to *bytes, and the size of
 * any copied xattrs to exec->copied_xattr_bytes. Returns -EINVAL or -EACCES with a message. */
int overwrite_plan(struct exec *exec, const struct lookup_result *lookup, uint64_t value_len, uint64_t *bytes);

/* Admits and stores the value. The key keeps its expiry, and on failure its old value. Invalidates lookup->inode. */
int overwrite_file(struct exec *exec, const struct lookup_result *lookup, struct bytes value, struct inode **ret_inode);

bool overwrite_replaces_inode(const struct exec *exec, const struct lookup_result *lookup);

/* Like overwrite_file, but always replaces the inode, with a copy of `source`. The caller has admitted the copy. */
int overwrite_with_copy(struct exec *exec, const struct lookup_result *lookup, const struct inode *source,
                        struct inode **ret_inode);

#endif
