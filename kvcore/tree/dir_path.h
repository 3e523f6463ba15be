/* A cache of what the ancestors of one directory determine: its key, and the nearest setting (dir_policy.h).
 *
 * Computing these takes one step for each ancestor. Creating or removing a key of 4,096 components needs them at every
 * level, which would take quadratic time. So the tree keeps them for the directory that was used last, and updates them
 * in constant time for that directory's parent, children and siblings.
 */
#ifndef KV_TREE_DIR_PATH_H
#define KV_TREE_DIR_PATH_H

#include "kvcore/base/limits.h"
#include "kvcore/tree/node.h"

struct tree;

struct dir_path {
    const struct node *dir; /* NULL: the cache is empty */
    const struct node *top; /* the root, or the unlinked directory at which the ancestors end */
    /* The nearest directory with a setting, from `dir` upwards, and its child on the path. NULL: there is none. */
    const struct node *setting_dir, *setting_child;
    size_t len;     /* of the key below `top`, with a trailing '/' unless it is empty; renames can make it too long */
    uint64_t steps; /* directories visited so far, for tests */
    char key[KEY_BYTES_MAX + 1]; /* has the components that fit */
};

/* The result is valid until the next call, or the next change of the tree. */
const struct dir_path *dir_path_of(const struct tree *tree, const struct node *dir);

/* Call it before a directory is renamed or freed, or one of its settings changes. */
void dir_path_invalidate(struct tree *tree);

/* Call it before a directory loses its name. */
void dir_path_unlink(struct tree *tree, const struct node *dir);

#endif
