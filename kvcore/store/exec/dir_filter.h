/* What a restricted user sees of a directory on the way to their prefixes (traverse_dirs.h): only the entries that lead
 * to or lie in these, and attributes that tell nothing of the others. Internal to the store. */
#ifndef KV_STORE_EXEC_DIR_FILTER_H
#define KV_STORE_EXEC_DIR_FILTER_H

#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/exec.h"

/* If the directory is a passage for exec->user, replaces what its attributes would tell of hidden entries. The link
 * count becomes 1, which programs take for "not counted". */
void view_attr(const struct exec *exec, const struct inode *dir, struct kv_attr *attr);

/* As dir_list and dir_scan, for the visible entries of a passage. The time that these take does not grow with the
 * number of hidden entries, for view_scan at most with its square root. -ENOMEM. */
size_t view_list(const struct exec *exec, const struct inode *dir, struct bytes after, struct dentry **found,
                 size_t max);
int view_scan(const struct exec *exec, const struct inode *dir, uint64_t after, struct dir_scan_entry *found,
              size_t max, size_t *ret_count);

#endif
