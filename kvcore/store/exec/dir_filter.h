/* Filters a directory that a non-admin user may only traverse, because it is an ancestor of the user's permitted key
 * prefixes (traverse_dirs.h). The user sees only the entries that are in or lead to the user's prefixes, and attributes
 * that reveal nothing about the other entries. Internal to the store.
 */
#ifndef KV_STORE_EXEC_DIR_FILTER_H
#define KV_STORE_EXEC_DIR_FILTER_H

#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/exec.h"

/* If the directory is traverse-only for exec->user, replaces the attributes that would reveal hidden entries. The link
 * count becomes 1, which programs interpret as "not counted". Returns whether it is traverse-only. */
bool dir_filter_attr(const struct exec *exec, const struct inode *dir, struct kv_attr *attr);

/* Like exec_prepare_list, for dir_filter_list. */
int dir_filter_prepare(const struct exec *exec, const struct inode *dir);

/* Like dir_list and dir_scan, but return only the visible entries. The cost of dir_filter_list does not depend on the
 * number of hidden entries, and that of dir_filter_scan grows at most with its square root. dir_filter_scan fails
 * like dir_filter_prepare. */
size_t dir_filter_list(const struct exec *exec, const struct inode *dir, struct bytes after, struct dentry **found,
                       size_t max);
int dir_filter_scan(const struct exec *exec, const struct inode *dir, uint64_t after, struct dir_scan_entry *found,
                    size_t max, size_t *ret_count);

#endif
