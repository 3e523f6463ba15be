/* Caches the properties that a directory derives from its ancestors: its key, its nearest policy setting and its
 * outermost entry (dir_policy.h).
 *
 * Computing them takes one step per ancestor. Creating or removing a key with 4,096 components needs them at every
 * level, which would take quadratic time. The tree therefore caches them for the most recently used directory, and
 * moves the cache to a parent, child or sibling in constant time.
 */
#ifndef KV_TREE_DIR_PATH_H
#define KV_TREE_DIR_PATH_H

#include "kvcore/base/limits.h"
#include "kvcore/tree/inode.h"

struct tree;

struct dir_path {
    const struct inode *dir; /* the cached directory; NULL if the cache is empty */
    const struct inode *top; /* the topmost ancestor: the root, or an unlinked directory */
    /* The nearest directory with a setting, searching from `dir` upwards, and its child on the path to `dir`. Each is
     * NULL if there is none. */
    const struct inode *setting_dir, *setting_child;
    const struct inode *entry; /* the outermost entry from `dir` up to setting_dir, or NULL */
    /* length of the key relative to `top`, with a trailing '/' unless empty; may exceed the limit after renames */
    size_t len;
    uint64_t steps;              /* directories visited so far, for tests */
    char key[KEY_BYTES_MAX + 1]; /* the components that fit */
};

/* Returns the cache, updated for `dir`. The result is valid until the next call or the next change to the tree. */
const struct dir_path *dir_path_of(const struct tree *tree, const struct inode *dir);

/* Empties the cache. Must be called before a directory is renamed or freed, or its settings change. */
void dir_path_invalidate(struct tree *tree);

/* Must be called before a directory is unlinked, and when it becomes or ceases to be an entry. */
void dir_path_forget(struct tree *tree, const struct inode *dir);

#endif
