/* The expiry index: finds the inode whose TTL ends next.
 *
 * It consists of two binary min-heaps of (time, id), one for directories and one for all other inodes. Each inode
 * stores its heap position (ext->expiry_index), so changing or removing a TTL takes O(log n).
 */
#ifndef KV_TREE_EXPIRY_H
#define KV_TREE_EXPIRY_H

#include "kvcore/base/mem.h"

#include <stdbool.h>

struct tree;
struct inode;

struct expiry_entry {
    int64_t expires_ns;
    uint64_t id;
};

struct expiry_heap {
    struct expiry_entry *entries;
    size_t count;
    size_t capacity;
};

struct expiry {
    struct expiry_heap files, dirs;
};

/* Sets or changes the expiry time of an inode, which must have an extension (inode_extend). Returns -ENOMEM, with
 * nothing changed, on failure. INT64_MAX removes the expiry time, which works for any inode and never fails. */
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

/* Returns the id of the non-directory that expires next, or 0 if there is none. */
uint64_t expiry_next_file(const struct tree *tree);

/* Returns the number of subdirectories of `dir` that have expired but are not yet removed. Unless `dir` is small, this
 * visits the expired directories of the whole tree and subtracts their number from *steps. The result is too low if the
 * steps run out. */
uint32_t expiry_due_subdirs(const struct tree *tree, const struct inode *dir, int64_t now_ns, size_t *steps);

#endif
