/* One run of a directory's name index (dir_runs.h): a B+tree of dentries, sorted by bytes_compare. */
#ifndef KV_CONTAINERS_DIR_ORDER_H
#define KV_CONTAINERS_DIR_ORDER_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/mem.h"

struct dentry;
struct order_node;

/* A zeroed struct is an empty index. */
struct dir_order {
    struct order_node *root;
};

void dir_order_close(struct dir_order *order, struct mem *mem);

/* Builds an empty index bottom-up from a sorted list, with full leaves. Returns -ENOMEM, leaving it empty, on
 * failure. */
int dir_order_build(struct dir_order *order, struct mem *mem, struct dentry *const *sorted, size_t count);

/* See the corresponding functions in dir.h. */
int dir_order_insert(struct dir_order *order, struct mem *mem, struct dentry *dentry);
void dir_order_remove(struct dir_order *order, struct mem *mem, struct dentry *dentry);
void dir_order_replace(struct dir_order *order, const struct dentry *old, struct dentry *replacement);
size_t dir_order_list(const struct dir_order *order, struct bytes after, struct dentry **found, size_t max);

#endif
