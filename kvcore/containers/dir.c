#include "kvcore/containers/dir.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dentry.h"
#include "kvcore/containers/dir_hash.h"
#include "kvcore/containers/dir_order.h"
#include "kvcore/containers/dir_sort.h"

#include <malloc.h>

/* If order.root points to a tree, both indexes contain the same dentries. */
struct dir {
    struct dir_hash hash;
    struct dir_order order;
};

/* order.root points here during a bulk load. A separate flag would enlarge every directory. */
static char loading;

static struct order_node *loading_root(void) { return (struct order_node *)&loading; }

struct dir *dir_new(struct mem *mem, uint64_t hash_seed) { return dir_new_with_hash(mem, hash_seed, NULL); }

struct dir *dir_new_with_hash(struct mem *mem, uint64_t hash_seed,
                              uint64_t (*name_hash)(uint64_t seed, struct bytes name))
{
    struct dir *dir = mem_calloc(mem, sizeof(*dir));
    if (dir)
        dir_hash_init(&dir->hash, hash_seed, name_hash);
    return dir;
}

void dir_free(struct dir *dir, struct mem *mem)
{
    if (!dir)
        return;
    if (dir_has_order(dir))
        dir_order_close(&dir->order, mem);
    dir_hash_close(&dir->hash, mem);
    mem_free(mem, dir);
}

bool dir_is_loading(const struct dir *dir) { return dir->order.root == loading_root(); }

bool dir_has_order(const struct dir *dir) { return dir->order.root && !dir_is_loading(dir); }

uint64_t dir_order_cost(const struct dir *dir, size_t added)
{
    enum { ENTRY_BYTES = 10 };
    return !dir->order.root && dir_count(dir) + added > DIR_UNORDERED_MAX ? dir_count(dir) * ENTRY_BYTES : 0;
}

void dir_load_begin(struct dir *dir, struct mem *mem)
{
    if (dir_has_order(dir))
        dir_order_close(&dir->order, mem);
    dir->order.root = loading_root();
}

int dir_load_end(struct dir *dir, struct mem *mem)
{
    if (dir_count(dir) > DIR_UNORDERED_MAX)
        return dir_build_order(dir, mem);
    if (dir_is_loading(dir))
        dir->order.root = NULL;
    return 0;
}

int dir_build_order(struct dir *dir, struct mem *mem)
{
    if (dir_has_order(dir))
        return 0;
    size_t count = dir_count(dir);
    struct dir_order order = {0};
    struct dentry **list = mem_alloc(mem, (count + 1) * sizeof(*list));
    if (!list)
        return -ENOMEM;
    dir_hash_collect(&dir->hash, list);
    int rc = dir_sort(mem, list, count);
    if (rc == 0)
        rc = dir_order_build(&order, mem, list, count);
    mem_free(mem, list);
    if (rc == 0)
        dir->order = order;
    return rc;
}

size_t dir_count(const struct dir *dir) { return dir->hash.count; }

uint64_t dir_memory_bytes(const struct dir *dir)
{
    enum { BUCKET_BYTES_PER_10 = 103, ORDER_BYTES_PER_10 = 95 };
    const struct dir_hash *hash = &dir->hash;
    uint64_t bytes_per_10 = (hash->depth ? BUCKET_BYTES_PER_10 : 0) + (dir_has_order(dir) ? ORDER_BYTES_PER_10 : 0);
    return malloc_usable_size((void *)(uintptr_t)dir) +
           (hash->depth ? malloc_usable_size(hash->table) : malloc_usable_size(hash->only)) +
           hash->count * bytes_per_10 / 10;
}

struct dentry *dir_find(const struct dir *dir, struct bytes name) { return dir_hash_find(&dir->hash, name); }

void dir_find_many(struct dir_lookup *lookups, size_t count)
{
    const struct dir_hash *hashes[DIR_FIND_MANY_MAX];
    CHECK(count <= DIR_FIND_MANY_MAX);
    for (size_t i = 0; i < count; i++)
        hashes[i] = &lookups[i].dir->hash;
    if (count)
        dir_hash_find_many(hashes, lookups, count);
}

int dir_insert(struct dir *dir, struct mem *mem, struct dentry *dentry)
{
    int rc = dir_hash_insert(&dir->hash, mem, dentry);
    if (rc < 0 || dir_is_loading(dir))
        return rc;
    if (dir_has_order(dir))
        rc = dir_order_insert(&dir->order, mem, dentry);
    else if (dir_count(dir) > DIR_UNORDERED_MAX)
        rc = dir_build_order(dir, mem);
    if (rc < 0)
        dir_hash_remove(&dir->hash, mem, dentry);
    return rc;
}

void dir_remove(struct dir *dir, struct mem *mem, struct dentry *dentry)
{
    if (dir_has_order(dir))
        dir_order_remove(&dir->order, mem, dentry);
    dir_hash_remove(&dir->hash, mem, dentry);
}

void dir_replace(struct dir *dir, const struct dentry *old, struct dentry *replacement)
{
    dir_hash_replace(&dir->hash, old, replacement);
    if (dir_has_order(dir))
        dir_order_replace(&dir->order, old, replacement);
}

uint64_t dir_cookie(const struct dir *dir, struct bytes name) { return dir_hash_cookie(&dir->hash, name); }

size_t dir_scan(const struct dir *dir, uint64_t after, struct dir_scan_entry *found, size_t max)
{
    return dir_hash_scan(&dir->hash, after, found, max);
}

/* Like dir_list, by an insertion sort that keeps only the lowest `max` names. */
static size_t list_unordered(const struct dir *dir, struct bytes after, struct dentry **found, size_t max)
{
    enum { PREFETCH_DISTANCE = 8 };
    struct dentry *all[DIR_UNORDERED_MAX];
    size_t total = dir_count(dir), count = 0;
    CHECK(total <= DIR_UNORDERED_MAX);
    dir_hash_collect(&dir->hash, all);
    for (size_t i = 0; i < total && max; i++) {
        if (i + PREFETCH_DISTANCE < total)
            prefetch_line(all[i + PREFETCH_DISTANCE]->name);
        struct bytes name = dentry_name(all[i]);
        if ((after.data && bytes_compare(name, after) <= 0) ||
            (count == max && bytes_compare(name, dentry_name(found[max - 1])) > 0))
            continue;
        count -= count == max;
        size_t low = 0;
        for (size_t high = count; low < high;) {
            size_t middle = low + (high - low) / 2;
            if (bytes_compare(dentry_name(found[middle]), name) > 0)
                high = middle;
            else
                low = middle + 1;
        }
        memmove(found + low + 1, found + low, (count++ - low) * sizeof(*found));
        found[low] = all[i];
    }
    return count;
}

size_t dir_list(const struct dir *dir, struct bytes after, struct dentry **found, size_t max)
{
    CHECK(!dir_is_loading(dir));
    return dir_has_order(dir) ? dir_order_list(&dir->order, after, found, max) : list_unordered(dir, after, found, max);
}

struct dentry *dir_next(const struct dir *dir, const struct dentry *previous)
{
    struct dentry *next = NULL;
    if (!dir_has_order(dir))
        return dir_hash_next(&dir->hash, previous);
    dir_order_list(&dir->order, previous ? dentry_name(previous) : (struct bytes){0}, &next, 1);
    return next;
}
