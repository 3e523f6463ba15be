#include "kvcore/containers/dir.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dentry.h"
#include "kvcore/containers/dir_hash.h"
#include "kvcore/containers/dir_runs.h"

#include <malloc.h>

struct dir_index {
    struct dir_hash hash;
    struct dir_runs *runs;   /* the name index, or NULL */
    size_t unlisted_changes; /* insertions and removals since the name index was last needed */
};

static struct dir_index *index_of(const struct dir *dir) { return dir->first ? NULL : dir->index; }

void dir_init(struct dir *dir, uint64_t hash_seed) { *dir = (struct dir){.seed = hash_seed}; }

int dir_init_with_hash(struct dir *dir, struct mem *mem, uint64_t hash_seed,
                       uint64_t (*name_hash)(uint64_t seed, struct bytes name))
{
    dir_init(dir, hash_seed);
    dir->index = mem_calloc(mem, sizeof *dir->index);
    if (!dir->index)
        return -ENOMEM;
    dir_hash_init(&dir->index->hash, hash_seed, name_hash);
    return 0;
}

void dir_close(struct dir *dir, struct mem *mem)
{
    struct dir_index *index = index_of(dir);
    if (index) {
        dir_runs_free(index->runs);
        dir_hash_close(&index->hash, mem);
        mem_free(mem, index);
    }
    dir_init(dir, dir->seed);
}

size_t dir_count(const struct dir *dir)
{
    if (dir->first)
        return dir->second ? 2 : 1;
    return dir->index ? dir->index->hash.count : 0;
}

uint64_t dir_memory_bytes(const struct dir *dir)
{
    enum { BUCKET_BYTES_PER_10 = 80 };
    struct dir_index *index = index_of(dir);
    if (!index)
        return 0;
    if (index->hash.depth == 0)
        return malloc_usable_size(index) + malloc_usable_size(index->hash.only);
    return malloc_usable_size(index) + malloc_usable_size(index->hash.table) +
           index->hash.count * BUCKET_BYTES_PER_10 / 10;
}

struct dentry *dir_find(const struct dir *dir, struct bytes name)
{
    if (!dir->first)
        return dir->index ? dir_hash_find(&dir->index->hash, name) : NULL;
    if (bytes_equal(dentry_name(dir->first), name))
        return dir->first;
    return dir->second && bytes_equal(dentry_name(dir->second), name) ? dir->second : NULL;
}

void dir_find_many(struct dir_lookup *lookups, size_t count)
{
    const struct dir_hash *hashes[DIR_FIND_MANY_MAX];
    CHECK(count <= DIR_FIND_MANY_MAX);
    for (size_t i = 0; i < count; i++) {
        const struct dir *dir = lookups[i].dir;
        hashes[i] = index_of(dir) ? &dir->index->hash : NULL;
        if (dir->first)
            prefetch_line(dir->first->name);
        if (hashes[i])
            prefetch_line(hashes[i]);
        else if (dir->second)
            prefetch_line(dir->second->name);
    }
    if (count)
        dir_hash_find_many(hashes, lookups, count);
    for (size_t i = 0; i < count; i++)
        if (!hashes[i])
            lookups[i].dentry = dir_find(lookups[i].dir, lookups[i].name);
}

/* --- changing the entries --- */

/* Moves the two entries of a small directory, and a third, to a hash index. */
static int add_index(struct dir *dir, struct mem *mem, struct dentry *third)
{
    struct dentry *const entries[] = {dir->first, dir->second, third};
    struct dir large;
    int rc = dir_init_with_hash(&large, mem, dir->seed, NULL);
    for (size_t i = 0; rc == 0 && i < 3; i++)
        rc = dir_hash_insert(&large.index->hash, mem, entries[i]);
    if (rc < 0)
        dir_close(&large, mem);
    else
        *dir = large;
    return rc;
}

static void drop_order(struct dir_index *index)
{
    dir_runs_free(index->runs);
    index->runs = NULL;
}

/* Counts a change, and drops a name index that is no longer worth updating. */
static void count_change(struct dir_index *index)
{
    if (index->runs && ++index->unlisted_changes > index->hash.count / 2)
        drop_order(index);
}

int dir_insert(struct dir *dir, struct mem *mem, struct dentry *dentry)
{
    struct dir_index *index = index_of(dir);
    if (index) {
        int rc = dir_hash_insert(&index->hash, mem, dentry);
        count_change(index);
        if (rc == 0 && index->runs && dir_runs_insert(index->runs, dentry) < 0)
            drop_order(index);
        return rc;
    }
    CHECK(!dir_find(dir, dentry_name(dentry)));
    if (dir->second)
        return add_index(dir, mem, dentry);
    *(dir->first ? &dir->second : &dir->first) = dentry;
    return 0;
}

void dir_remove(struct dir *dir, struct mem *mem, struct dentry *dentry)
{
    struct dir_index *index = index_of(dir);
    if (!index) {
        CHECK(dentry == dir->first || dentry == dir->second);
        dir->first = dentry == dir->first ? dir->second : dir->first;
        dir->second = NULL;
        return;
    }
    count_change(index);
    if (index->runs)
        dir_runs_remove(index->runs, dentry);
    dir_hash_remove(&index->hash, mem, dentry);
    if (index->hash.count <= 1 && !index->hash.name_hash) {
        struct dentry *last = dir_hash_next(&index->hash, NULL);
        dir_close(dir, mem);
        dir->first = last;
    }
}

void dir_replace(struct dir *dir, const struct dentry *old, struct dentry *replacement)
{
    struct dir_index *index = index_of(dir);
    if (!index) {
        CHECK(old == dir->first || old == dir->second);
        *(old == dir->first ? &dir->first : &dir->second) = replacement;
        return;
    }
    dir_hash_replace(&index->hash, old, replacement);
    if (index->runs)
        dir_runs_replace(index->runs, old, replacement);
}

void dir_move(struct dir *dir, const struct dentry *dentry, struct mem_mover *mover)
{
    if (!index_of(dir))
        return;
    if (dir->index->hash.depth == 0 && !dir->index->runs) /* the name index points to the hash index */
        dir->index = mover->move(mover, dir->index);
    dir_hash_move(&dir->index->hash, dentry, mover);
}

/* --- listing in hash order --- */

uint64_t dir_cookie(const struct dir *dir, struct bytes name)
{
    return dir_hash_cookie(index_of(dir) ? &dir->index->hash : &(struct dir_hash){.seed = dir->seed}, name);
}

size_t dir_scan(const struct dir *dir, uint64_t after, struct dir_scan_entry *found, size_t max)
{
    if (index_of(dir))
        return dir_hash_scan(&dir->index->hash, after, found, max);
    struct dir_scan_entry both[2] = {0};
    size_t count = 0;
    for (struct dentry *dentry = NULL; (dentry = dir_next(dir, dentry));) {
        both[count] = (struct dir_scan_entry){dir_cookie(dir, dentry_name(dentry)), dentry};
        count += both[count].cookie > after;
    }
    size_t lowest = count == 2 && both[1].cookie < both[0].cookie;
    count = count < max ? count : max;
    for (size_t i = 0; i < count; i++)
        found[i] = both[i ^ lowest];
    return count;
}

struct dentry *dir_next(const struct dir *dir, const struct dentry *previous)
{
    if (index_of(dir))
        return dir_hash_next(&dir->index->hash, previous);
    return !previous ? dir->first : previous == dir->first ? dir->second : NULL;
}

/* --- listing in name order --- */

bool dir_has_order(const struct dir *dir)
{
    return index_of(dir) && dir->index->runs && dir_runs_are_sorted(dir->index->runs);
}

int dir_prepare_list(struct dir *dir, struct mem *mem, size_t step_entries)
{
    struct dir_index *index = index_of(dir);
    if (dir_count(dir) <= DIR_UNORDERED_MAX)
        return 0;
    index->unlisted_changes = 0;
    if (!index->runs)
        index->runs = dir_runs_new(&index->hash, mem, step_entries);
    return index->runs ? dir_runs_sort_next(index->runs) : -ENOMEM;
}

/* Like dir_list, by an insertion sort that keeps only the lowest `max` names. */
static size_t list_unordered(const struct dir *dir, struct bytes after, struct dentry **found, size_t max)
{
    enum { PREFETCH_DISTANCE = 8 };
    struct dentry *all[DIR_UNORDERED_MAX];
    size_t total = dir_count(dir), count = 0;
    CHECK(total <= DIR_UNORDERED_MAX);
    all[0] = dir->first;
    all[1] = dir->second;
    if (index_of(dir))
        total = dir_hash_collect(&dir->index->hash, 0, 0, all);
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
    return dir_has_order(dir) ? dir_runs_list(dir->index->runs, after, found, max)
                              : list_unordered(dir, after, found, max);
}
