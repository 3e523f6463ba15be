/* Directory limits: an index of the directories with user.kv.limit (dir_policy.h), with the state that eviction keeps
 * for each. No I/O; the store enforces the limits (kvcore/store/exec/charges.h).
 *
 * A limit applies to the charges below its directory (file_counts.h), which every directory sums. Limits therefore
 * nest, and setting one needs no walk. Only the xattr is stored and replicated; the rest starts from zero on each node.
 */
#ifndef KV_TREE_DIR_LIMIT_H
#define KV_TREE_DIR_LIMIT_H

#include "kvcore/tree/evict.h"

/* Valid until the xattr is removed or the directory is freed. */
struct dir_limit {
    uint64_t id; /* of the directory */
    uint64_t max_bytes;
    uint64_t evicted;  /* files that were evicted for this limit */
    uint64_t rejected; /* writes that this limit has failed */
    struct evict_hand hand;
    struct evict_prober prober;
    struct evict_recent recent;
    uint64_t peak_bytes;      /* usage up to which growth has advanced the prober */
    uint64_t unqueried_bytes; /* written since the last call of open_inodes_query for this limit */
    bool is_overdrawn;        /* it is in eviction.overdrawn */
    bool is_charged;          /* it is in eviction.charged */
    size_t charge_index;      /* a hint: the limit's position in eviction.limit_charges */
    int64_t next_warning_ms;  /* a rejection is not logged before this time */
    int64_t exhausted_ms;     /* when a search last found no victim */
    uint64_t exhausted_steps; /* the length of that search; 0 if it was followed by a successful one */
};

/* Returns the directory's own limit, or NULL. */
static inline struct dir_limit *dir_limit_of(const struct tree *tree, const struct inode *dir)
{
    return inode_is_dir(dir) && dir->flags & INODE_EXT ? radix_find(&tree->limits, dir->id) : NULL;
}

/* Returns the nearest limit at or above the inode's first name, or NULL. `inode` may be NULL. */
struct dir_limit *dir_limit_above(const struct tree *tree, const struct inode *inode);
/* Returns the nearest limit that contains this one, or NULL. */
struct dir_limit *dir_limit_outer(const struct tree *tree, const struct dir_limit *limit);
/* Returns the limit with the lowest id above `after_id`, or NULL. */
struct dir_limit *dir_limit_next(const struct tree *tree, uint64_t after_id);
/* Returns whether the limit's directory was detached, and is only waiting to be freed. */
bool dir_limit_is_removed(const struct tree *tree, const struct dir_limit *limit);
uint64_t dir_limit_used(const struct tree *tree, const struct dir_limit *limit);

/* Returns whether the inode is a directory with a limit, or has one below it. */
static inline bool dir_limit_is_in_subtree(const struct inode *inode)
{
    return inode_is_dir(inode) && inode_dir_part(inode)->limits;
}

/* --- for the code that changes the tree --- */

/* Returns about how much memory dir_limit_reserve would allocate. */
uint64_t dir_limit_cost(const struct tree *tree, const struct inode *dir);
/* Allocates the directory's limit before its xattr is set. Returns 0 or -ENOMEM. dir_limit_update must follow, even if
 * setting the xattr fails. */
int dir_limit_reserve(struct tree *tree, const struct inode *dir);
/* Reads the directory's xattr, and updates or removes its limit. */
void dir_limit_update(struct tree *tree, struct inode *dir);
/* Must be called before a directory is freed. */
void dir_limit_remove(struct tree *tree, const struct inode *dir);
/* Adds `change` to dir_part.limits of `dir` and its ancestors. */
void dir_limit_count(const struct inode *dir, int change);

#endif
