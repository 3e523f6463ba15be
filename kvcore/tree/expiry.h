/* Which node expires next: binary heaps of (time, id), earliest first, one for directories and one for all other nodes.
 * Each node knows its place in its heap (ext->expiry_at), so that a change or a removal costs O(log n).
 */
#ifndef KV_TREE_EXPIRY_H
#define KV_TREE_EXPIRY_H

#include "kvcore/base/mem.h"

#include <stdbool.h>

struct tree;
struct node;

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

/* Sets or changes the expiry of a node that has an ext. -ENOMEM: unchanged. INT64_MAX removes the expiry; that works
 * for any node and never fails. */
int expiry_set(struct tree *tree, struct node *node, int64_t expires_ns);

/* The number of nodes that have an expiry. */
static inline size_t expiry_count(const struct expiry *expiry) { return expiry->files.count + expiry->dirs.count; }

/* The time at which the next node expires; INT64_MAX: no node does. */
int64_t expiry_next_ns(const struct expiry *expiry);

/* The id of an expired node, or 0. */
uint64_t expiry_due(const struct tree *tree, int64_t now_ns);

/* The same, of those that `may_go` lets go. Looks at `max` expired nodes at most. */
uint64_t expiry_due_among(const struct tree *tree, int64_t now_ns, bool (*may_go)(const void *user, uint64_t id),
                          const void *user, size_t max);

/* The id of the next node to expire that is not a directory, or 0. */
uint64_t expiry_next_file(const struct tree *tree);

/* The number of expired subdirectories that this directory still has. Unless the directory is small, it visits the
 * expired directories of the whole tree, and subtracts them from *steps. If the steps run out, the result is too
 * low. */
uint32_t expiry_due_subdirs(const struct tree *tree, const struct node *dir, int64_t now_ns, size_t *steps);

#endif
