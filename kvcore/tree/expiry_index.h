/* A set of inodes, ordered by expiry time and id.
 *
 * It is a B+tree whose leaves contain only inode pointers, in no particular order. Inner nodes have the keys, so an
 * insertion or a removal reads no other inode unless a leaf splits. Only the first leaf is kept sorted.
 *
 * Rejected: a heap. Each inode would store its position, and a removal would write to several other inodes, each of
 * which is a cache miss. A heap also takes twice the memory, and pauses when its array grows.
 */
#ifndef KV_TREE_EXPIRY_INDEX_H
#define KV_TREE_EXPIRY_INDEX_H

#include "kvcore/tree/inode.h"

enum { EXPIRY_NODE_MAX = 32 };

struct expiry_key {
    int64_t expires_ns;
    uint64_t id;
};

/* The position before the first leaf. */
#define EXPIRY_START ((struct expiry_key){INT64_MIN, 0})

/* Private. A node's header is stored in its parent, so that the search for a sibling to merge with reads no sibling. */
struct expiry_node {
    struct expiry_key low; /* no key below this node is lower; not maintained for a first child */
    union {
        void *items;
        struct expiry_node *children;
        struct inode **inodes;
    };
    uint32_t count;
    uint8_t level; /* 0 for a leaf */
    bool is_sorted;
};

/* A zeroed struct is an empty index. */
struct expiry_index {
    struct expiry_node root;
    struct inode *first; /* the inode that expires next, or NULL */
    size_t count;
};

void expiry_index_close(struct expiry_index *index, struct mem *mem);

/* Adds an inode that has an expiry time. Returns -ENOMEM, with the set unchanged, on failure. */
int expiry_index_insert(struct expiry_index *index, struct mem *mem, struct inode *inode);
/* Changes the expiry time of an inode in the set to another finite time. Returns -ENOMEM, with nothing changed, on
 * failure. */
int expiry_index_update(struct expiry_index *index, struct mem *mem, struct inode *inode, int64_t expires_ns);
void expiry_index_remove(struct expiry_index *index, struct mem *mem, const struct inode *inode);
/* Updates the address of a reallocated inode. Never dereferences `old`. */
void expiry_index_replace(struct expiry_index *index, const struct inode *old, struct inode *moved);
/* Offers the leaf of an inode in the set to the mover, if the inode is the first in that leaf. */
void expiry_index_move(struct expiry_index *index, const struct inode *inode, struct mem_mover *mover);
/* Prefetches the leaf of an inode in the set. */
void expiry_index_prefetch(const struct expiry_index *index, const struct inode *inode);

/* Returns the inodes of the leaf at *position, which are valid until the set changes. Advances *position to the lower
 * bound of the next leaf, or to the time INT64_MAX after the last. */
struct inode *const *expiry_index_next_leaf(const struct expiry_index *index, struct expiry_key *position,
                                            size_t *ret_count);

#endif
