/* The expiry index: finds the inode whose TTL ends next.
 *
 * It consists of two ordered sets (expiry_index.h), one for directories and one for all other inodes.
 */
#ifndef KV_TREE_EXPIRY_H
#define KV_TREE_EXPIRY_H

#include "kvcore/tree/expiry_index.h"

struct tree;

struct expiry {
    struct expiry_index files, dirs;
};

static inline struct expiry_index *expiry_index_for(struct expiry *expiry, const struct inode *inode)
{
    return inode_is_dir(inode) ? &expiry->dirs : &expiry->files;
}

/* Sets or changes the expiry time of an inode, which must have a field for it (inode_add_fields). Returns -ENOMEM, with
 * the time unchanged, on failure. INT64_MAX removes the expiry time, which works for any inode and never fails. */
int expiry_set(struct tree *tree, struct inode *inode, int64_t expires_ns);

/* Returns the number of inodes with an expiry time. */
static inline size_t expiry_count(const struct expiry *expiry) { return expiry->files.count + expiry->dirs.count; }

/* Returns the earliest expiry time, or INT64_MAX if there is none. */
int64_t expiry_next_ns(const struct expiry *expiry);

/* Returns the id of an expired inode, or 0 if there is none. */
uint64_t expiry_due(const struct tree *tree, int64_t now_ns);

/* Returns the id of an expired inode that `can_remove` accepts, or 0. Examines at most `max` expired inodes. */
uint64_t expiry_due_matching(const struct tree *tree, int64_t now_ns, bool (*can_remove)(const void *user, uint64_t id),
                             const void *user, size_t max);

/* Returns the number of subdirectories of `dir` that have expired but are not yet removed. Unless `dir` is small, this
 * visits the expired directories of the whole tree and subtracts their number from *steps. The result is too low if the
 * steps run out. */
uint32_t expiry_due_subdirs(const struct tree *tree, const struct inode *dir, int64_t now_ns, size_t *steps);

#endif
