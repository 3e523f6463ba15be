/* Walks the names of a Redis database depth first, a bounded part at a time. Internal to the store.
 *
 * The position is a path, and each directory is read in hash order, so the node keeps no state and a walk can continue
 * after a failover. A name that exists throughout the walk is visited exactly once. The walk omits expired names, those
 * of other shards' slots, and those that the user may not see. It follows no symlinks.
 */
#ifndef KV_STORE_REDIS_KEY_WALK_H
#define KV_STORE_REDIS_KEY_WALK_H

#include "kvcore/store/exec/exec.h"

enum key_walk_action { KEY_WALK_NEXT, KEY_WALK_ENTER, KEY_WALK_STOP };

struct key_walk {
    struct exec *exec;
    /* Returns a key_walk_action or a negative error, and may remove the name. `is_readable` is false only for a
     * directory that the user may merely traverse. */
    int (*visit)(struct key_walk *walk, const struct dentry *name, bool is_readable);
    int64_t work;                 /* what remains of the budget; a unit is about one directory entry */
    bool enters_databases;        /* a walk of the root includes the directories @dbN */
    uint64_t random;              /* if not 0, each directory is read from a random position, and then from its start */
    size_t len;                   /* of `path` */
    char path[KEY_BYTES_MAX + 1]; /* of the name being visited; after the walk, the position */
};

static inline struct bytes key_walk_path(const struct key_walk *walk) { return bytes_make(walk->path, walk->len); }

/* Walks the directory with the path `top`, from `position`, which is empty at the start. Returns 1 if the walk is
 * complete, or 0 if it was stopped or has used its budget. Returns -EINVAL if the position is not one below `top`, or
 * the visitor's error. */
int key_walk_run(struct key_walk *walk, struct bytes top, struct bytes position);

/* Returns the user's permission for a path. */
static inline enum permission key_walk_permission(const struct exec *exec, struct bytes path)
{
    return exec->user ? permissions_for_key(&exec->user->permissions, path) : PERM_ADMIN;
}

#endif
