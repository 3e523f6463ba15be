/* A directory that grows during a bulk load drops its name index, which is rebuilt once at the end. The index is
 * dropped when the entry count is zero or a power of two. A new directory thus starts without one, a large directory
 * that gains a few names usually keeps its index, and one that gains many soon drops it. These directories are recorded
 * by id, because they may be removed before the load ends.
 */
#include "kvcore/tree/bulk.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dir.h"
#include "kvcore/tree/tree.h"

struct bulk {
    uint64_t *ids;
    size_t count, capacity;
};

int tree_bulk_begin(struct tree *tree)
{
    CHECK(!tree->bulk);
    tree->bulk = mem_calloc(&tree->mem, sizeof *tree->bulk);
    return tree->bulk ? 0 : -ENOMEM;
}

void bulk_before_insert(struct tree *tree, struct inode *dir)
{
    struct bulk *bulk = tree->bulk;
    if (!bulk || dir_is_loading(inode_dir(dir)))
        return;
    size_t count = dir_count(inode_dir(dir));
    if (count & (count - 1))
        return;
    if (bulk->count == bulk->capacity) {
        size_t capacity = bulk->capacity ? 2 * bulk->capacity : 64;
        uint64_t *ids = mem_realloc(&tree->mem, bulk->ids, capacity * sizeof *ids);
        if (!ids)
            return; /* the directory keeps its name index, which is only slower */
        bulk->ids = ids;
        bulk->capacity = capacity;
    }
    bulk->ids[bulk->count++] = dir->id;
    dir_load_begin(inode_dir(dir), &tree->mem);
}

int tree_bulk_end(struct tree *tree)
{
    struct bulk *bulk = tree->bulk;
    CHECK(bulk);
    while (bulk->count) {
        struct inode *dir = tree_find(tree, bulk->ids[bulk->count - 1]);
        int rc = dir && inode_is_dir(dir) ? dir_load_end(inode_dir(dir), &tree->mem) : 0;
        if (rc < 0)
            return rc;
        bulk->count--;
    }
    bulk_free(tree);
    return 0;
}

void bulk_free(struct tree *tree)
{
    if (!tree->bulk)
        return;
    mem_free(&tree->mem, tree->bulk->ids);
    mem_free(&tree->mem, tree->bulk);
    tree->bulk = NULL;
}
