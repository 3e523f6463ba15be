/* Extendible hashing:
 *
 *   table, 2^depth cells        00   01   10   11          the top `depth` bits of the cookie
 *                                 \  /     |    |
 *   buckets                       d=1     d=2  d=2         all names whose top d bits are equal
 *
 * A name's 63-bit hash is its cookie, and the low 8 bits are its tag in the bucket (dir_bucket.h).
 *
 * Growth: several adjacent cells point to a bucket that is shallower than the table. A full bucket grows to the next
 * size class until it has DIR_BUCKET_MAX entries, and then splits on the next hash bit. The split rehashes the names,
 * because storing the hashes would cost 8 bytes per entry. If the bucket is already as deep as the table, the table
 * doubles first. That single pass over the cells (8 MB for ten million names) is the longest pause.
 *
 * Hash flooding: splitting does not separate names that were crafted to collide. To keep such names from doubling the
 * table indefinitely, the table has at most one cell per ENTRIES_PER_CELL_MIN names. A bucket that cannot split grows
 * beyond DIR_BUCKET_MAX and is searched in linear time.
 *
 * Removal shrinks an underused bucket, merges it with its buddy (the other half of its split) if the two together are
 * at most half full, and halves the table if no bucket needs its depth. These steps are optional, and are skipped if an
 * allocation fails.
 */
#include "kvcore/containers/dir_hash.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/dentry.h"
#include "kvcore/containers/dir.h"
#include "kvcore/containers/dir_bucket.h"

#define XXH_INLINE_ALL
#include <xxhash.h>

enum {
    COOKIE_BITS = 63,
    DEPTH_MAX = 31,
    MERGE_MAX = DIR_BUCKET_MAX / 2,
    ENTRIES_PER_CELL_MIN = 4,
};

static uint64_t hash_xxh3(uint64_t seed, struct bytes name) { return XXH3_64bits_withSeed(name.data, name.len, seed); }

uint64_t dir_hash_cookie(const struct dir_hash *hash, struct bytes name)
{
    uint64_t cookie = (hash->name_hash ? hash->name_hash(hash->seed, name) : hash_xxh3(hash->seed, name)) >> 1;
    return cookie < DIR_COOKIE_FIRST ? DIR_COOKIE_FIRST : cookie;
}

static uint64_t cookie_of(const struct dir_hash *hash, const struct dentry *dentry)
{
    return dir_hash_cookie(hash, dentry_name(dentry));
}

static uint8_t tag_of(uint64_t cookie) { return (uint8_t)cookie; }

/* --- the table --- */

static size_t cell_count(const struct dir_hash *hash) { return (size_t)1 << hash->depth; }

static struct dir_bucket **cells_of(const struct dir_hash *hash)
{
    return hash->depth ? hash->table : (struct dir_bucket **)&hash->only;
}

static size_t cell_of(const struct dir_hash *hash, uint64_t cookie) { return cookie >> (COOKIE_BITS - hash->depth); }

static struct dir_bucket *bucket_of(const struct dir_hash *hash, uint64_t cookie)
{
    return cells_of(hash)[cell_of(hash, cookie)];
}

/* Returns the number of cells that point to a bucket of this depth. */
static size_t cells_per_bucket(const struct dir_hash *hash, unsigned depth)
{
    return (size_t)1 << (hash->depth - depth);
}

/* Points all cells that share the top bucket->depth bits of `cookie` to the bucket. */
static void set_cells(struct dir_hash *hash, uint64_t cookie, struct dir_bucket *bucket)
{
    size_t run = cells_per_bucket(hash, bucket->depth);
    struct dir_bucket **cell = cells_of(hash) + (cell_of(hash, cookie) & ~(run - 1));
    for (size_t i = 0; i < run; i++)
        cell[i] = bucket;
}

/* Resizes the cookie's bucket, and updates the cells if it was reallocated. */
static int resize_bucket(struct dir_hash *hash, struct mem *mem, uint64_t cookie, size_t capacity)
{
    struct dir_bucket *bucket = bucket_of(hash, cookie), *moved = bucket;
    int rc = dir_bucket_resize(&moved, mem, capacity);
    if (moved != bucket)
        set_cells(hash, cookie, moved);
    return rc;
}

static void trim_bucket(struct dir_hash *hash, struct mem *mem, uint64_t cookie)
{
    const struct dir_bucket *bucket = bucket_of(hash, cookie);
    size_t capacity = dir_bucket_capacity_for(bucket->count + 1);
    if (capacity < bucket->capacity)
        resize_bucket(hash, mem, cookie, capacity);
}

/* --- growing --- */

static int double_table(struct dir_hash *hash, struct mem *mem)
{
    size_t count = cell_count(hash);
    struct dir_bucket **old = cells_of(hash);
    struct dir_bucket **table = mem_alloc(mem, 2 * count * sizeof(*table));
    if (!table)
        return -ENOMEM;
    for (size_t i = 0; i < count; i++)
        table[2 * i] = table[2 * i + 1] = old[i];
    if (hash->depth)
        mem_free(mem, hash->table);
    hash->table = table;
    hash->depth++;
    hash->deepest = 0;
    return 0;
}

/* Moves the entries in the upper half of the bucket's cookie range to a new bucket. Returns -ENOMEM on failure. */
static int split_bucket(struct dir_hash *hash, struct mem *mem, struct dir_bucket *low)
{
    if (low->depth == hash->depth) {
        int rc = double_table(hash, mem);
        if (rc < 0)
            return rc;
    }
    struct dir_bucket *high = dir_bucket_new(mem, low->capacity, low->depth + 1);
    if (!high)
        return -ENOMEM;
    uint64_t bit = (uint64_t)1 << (COOKIE_BITS - high->depth);
    uint64_t cookie = 0;
    dir_bucket_prefetch(low);
    for (size_t i = low->count; i-- > 0;) {
        struct dentry *dentry = dir_bucket_get(low, i);
        cookie = cookie_of(hash, dentry);
        if (cookie & bit) {
            dir_bucket_append(high, tag_of(cookie), dentry);
            dir_bucket_remove(low, i);
        }
    }
    low->depth++;
    set_cells(hash, cookie | bit, high);
    if (high->depth == hash->depth)
        hash->deepest += 2;
    trim_bucket(hash, mem, cookie | bit);
    trim_bucket(hash, mem, cookie & ~bit);
    return 0;
}

static bool can_split(const struct dir_hash *hash, const struct dir_bucket *bucket)
{
    if (bucket->count < DIR_BUCKET_MAX)
        return false;
    if (bucket->depth < hash->depth)
        return true;
    return hash->depth < DEPTH_MAX && 2 * cell_count(hash) * ENTRIES_PER_CELL_MIN <= hash->count;
}

/* Reserves space for one more entry in the cookie's bucket. Returns -ENOMEM on failure, with no entry lost. */
static int reserve_entry(struct dir_hash *hash, struct mem *mem, uint64_t cookie)
{
    if (hash->count == 0) {
        hash->only = dir_bucket_new(mem, dir_bucket_capacity_for(1), 0);
        hash->deepest = 1;
        return hash->only ? 0 : -ENOMEM;
    }
    for (;;) {
        struct dir_bucket *bucket = bucket_of(hash, cookie);
        if (bucket->count < bucket->capacity)
            return 0;
        int rc = can_split(hash, bucket) ? split_bucket(hash, mem, bucket)
                                         : resize_bucket(hash, mem, cookie, dir_bucket_capacity_for(bucket->count + 1));
        if (rc < 0)
            return rc;
    }
}

/* --- shrinking --- */

static void halve_table(struct dir_hash *hash, struct mem *mem)
{
    struct dir_bucket **table = hash->table;
    size_t count = cell_count(hash) / 2;
    for (size_t i = 0; i < count; i++)
        table[i] = table[2 * i];
    hash->depth--;
    if (hash->depth == 0) {
        hash->only = table[0];
        hash->deepest = 1;
        mem_free(mem, table);
        return;
    }
    /* Two adjacent cells differ only if their buckets are as deep as the table, so no bucket has to be read. */
    hash->deepest = 0;
    for (size_t i = 0; i < count; i += 2)
        hash->deepest += table[i] != table[i + 1] ? 2 : 0;
    struct dir_bucket **smaller = mem_realloc(mem, table, count * sizeof(*table));
    if (smaller)
        hash->table = smaller;
}

/* Merges the cookie's bucket with its buddy. Returns false if that is impossible or not worthwhile. */
static bool merge_bucket(struct dir_hash *hash, struct mem *mem, uint64_t cookie)
{
    struct dir_bucket *bucket = bucket_of(hash, cookie);
    if (bucket->depth == 0 || bucket->count > MERGE_MAX / 2)
        return false;
    struct dir_bucket *buddy = bucket_of(hash, cookie ^ (uint64_t)1 << (COOKIE_BITS - bucket->depth));
    size_t count = bucket->count + buddy->count;
    if (buddy->depth != bucket->depth || count > MERGE_MAX)
        return false;
    if (count > bucket->capacity) {
        if (resize_bucket(hash, mem, cookie, dir_bucket_capacity_for(count)) < 0)
            return false;
        bucket = bucket_of(hash, cookie);
    }
    for (size_t i = 0; i < buddy->count; i++)
        dir_bucket_append(bucket, buddy->tags[i], dir_bucket_get(buddy, i));
    mem_free(mem, buddy);
    if (bucket->depth == hash->depth)
        hash->deepest -= 2;
    bucket->depth--;
    set_cells(hash, cookie, bucket);
    return true;
}

/* --- public functions --- */

void dir_hash_init(struct dir_hash *hash, uint64_t seed, uint64_t (*name_hash)(uint64_t seed, struct bytes name))
{
    *hash = (struct dir_hash){.seed = seed, .name_hash = name_hash};
}

void dir_hash_close(struct dir_hash *hash, struct mem *mem)
{
    struct dir_bucket **cells = cells_of(hash);
    size_t run = 1;
    for (size_t i = 0; i < cell_count(hash) && cells[i]; i += run) {
        run = cells_per_bucket(hash, cells[i]->depth);
        mem_free(mem, cells[i]);
    }
    if (hash->depth)
        mem_free(mem, hash->table);
    dir_hash_init(hash, hash->seed, hash->name_hash);
}

static inline struct dentry *find_by_cookie(const struct dir_hash *hash, uint64_t cookie, struct bytes name)
{
    if (hash->count == 0)
        return NULL;
    const struct dir_bucket *bucket = bucket_of(hash, cookie);
    size_t at = dir_bucket_find_tag(bucket, tag_of(cookie), 0);
    for (; at < bucket->count; at = dir_bucket_find_tag(bucket, tag_of(cookie), at + 1)) {
        if (bytes_equal(dentry_name(dir_bucket_get(bucket, at)), name))
            return dir_bucket_get(bucket, at);
    }
    return NULL;
}

struct dentry *dir_hash_find(const struct dir_hash *hash, struct bytes name)
{
    return find_by_cookie(hash, dir_hash_cookie(hash, name), name);
}

/* The state of one lookup of dir_hash_find_many. */
struct probe {
    struct dir_lookup *lookup;
    struct dir_bucket **cell;
    size_t at; /* index of the entry to compare; the entries before it do not match */
    uint8_t tag;
};

/* Compares each name with the next entry that has its tag. Keeps the probes that have found another name there, and
 * returns their number. Each loop reads what the previous one has prefetched. */
static size_t compare_next(struct probe *probes, size_t count)
{
    size_t candidates = 0, mismatches = 0;
    for (size_t i = 0; i < count; i++) {
        const struct dir_bucket *bucket = *probes[i].cell;
        size_t at = dir_bucket_find_tag(bucket, probes[i].tag, probes[i].at);
        prefetch_line(&dir_bucket_entries(bucket)[at]); /* if the name is absent, it would be inserted here */
        if (at < bucket->count)
            probes[candidates++] = (struct probe){probes[i].lookup, probes[i].cell, at, probes[i].tag};
    }
    for (size_t i = 0; i < candidates; i++) {
        const struct dentry *dentry = dir_bucket_get(*probes[i].cell, probes[i].at);
        prefetch_line(dentry);
        prefetch_line(dentry->name + probes[i].lookup->name.len);
    }
    for (size_t i = 0; i < candidates; i++) {
        struct dentry *dentry = dir_bucket_get(*probes[i].cell, probes[i].at);
        if (bytes_equal(dentry_name(dentry), probes[i].lookup->name))
            probes[i].lookup->dentry = dentry;
        else
            probes[mismatches++] = (struct probe){probes[i].lookup, probes[i].cell, probes[i].at + 1, probes[i].tag};
    }
    return mismatches;
}

void dir_hash_find_many(const struct dir_hash *const *hashes, struct dir_lookup *lookups, size_t count)
{
    struct probe probes[DIR_FIND_MANY_MAX];
    size_t pending = 0;
    for (size_t i = 0; i < count; i++) {
        lookups[i].dentry = NULL;
        if (!hashes[i] || hashes[i]->count == 0)
            continue;
        uint64_t cookie = dir_hash_cookie(hashes[i], lookups[i].name);
        struct dir_bucket **cell = &cells_of(hashes[i])[cell_of(hashes[i], cookie)];
        prefetch_line(cell);
        probes[pending++] = (struct probe){&lookups[i], cell, 0, tag_of(cookie)};
    }
    for (size_t i = 0; i < pending; i++) {
        prefetch_line(*probes[i].cell);
        prefetch_line((*probes[i].cell)->tags + DIR_BUCKET_MAX - 1); /* a bucket need not start a cache line */
    }
    while (pending)
        pending = compare_next(probes, pending);
}

int dir_hash_insert(struct dir_hash *hash, struct mem *mem, struct dentry *dentry)
{
    uint64_t cookie = cookie_of(hash, dentry);
    CHECK(!find_by_cookie(hash, cookie, dentry_name(dentry)));
    int rc = reserve_entry(hash, mem, cookie);
    if (rc < 0)
        return rc;
    dir_bucket_append(bucket_of(hash, cookie), tag_of(cookie), dentry);
    hash->count++;
    return 0;
}

void dir_hash_remove(struct dir_hash *hash, struct mem *mem, struct dentry *dentry)
{
    CHECK(hash->count > 0);
    uint64_t cookie = cookie_of(hash, dentry);
    struct dir_bucket *bucket = bucket_of(hash, cookie);
    dir_bucket_remove(bucket, dir_bucket_index_of(bucket, tag_of(cookie), dentry));
    hash->count--;
    if (hash->count == 0) {
        dir_hash_close(hash, mem);
        return;
    }
    while (merge_bucket(hash, mem, cookie))
        ;
    while (hash->depth && hash->deepest == 0)
        halve_table(hash, mem);
    bucket = bucket_of(hash, cookie);
    if (bucket->count < bucket->capacity / 4 * 3)
        trim_bucket(hash, mem, cookie);
}

void dir_hash_replace(struct dir_hash *hash, const struct dentry *old, struct dentry *replacement)
{
    CHECK(hash->count > 0);
    uint64_t cookie = cookie_of(hash, replacement);
    struct dir_bucket *bucket = bucket_of(hash, cookie);
    dir_bucket_set(bucket, dir_bucket_index_of(bucket, tag_of(cookie), old), replacement);
}

void dir_hash_move(struct dir_hash *hash, const struct dentry *dentry, struct mem_mover *mover)
{
    uint64_t cookie = cookie_of(hash, dentry);
    struct dir_bucket *bucket = bucket_of(hash, cookie);
    if (dir_bucket_get(bucket, 0) == dentry)
        set_cells(hash, cookie, mover->move(mover, bucket));
}

/* --- scanning --- */

/* Returns the index of the first of `count` sorted entries whose cookie is greater than `cookie`. */
static size_t upper_bound(const struct dir_scan_entry *sorted, size_t count, uint64_t cookie)
{
    size_t low = 0, high = count;
    while (low < high) {
        size_t middle = low + (high - low) / 2;
        if (sorted[middle].cookie > cookie)
            high = middle;
        else
            low = middle + 1;
    }
    return low;
}

/* Stores the bucket's lowest entries with a cookie greater than `after` in `found`, sorted, and returns their number,
 * at most `max` (> 0). If some do not fit, *ret_cut is the lowest omitted cookie, and all entries with that cookie are
 * omitted. */
static size_t scan_bucket(const struct dir_hash *hash, const struct dir_bucket *bucket, uint64_t after,
                          struct dir_scan_entry *found, size_t max, uint64_t *ret_cut)
{
    size_t count = 0;
    uint64_t cut = UINT64_MAX;
    dir_bucket_prefetch(bucket);
    for (size_t i = 0; i < bucket->count; i++) {
        struct dentry *dentry = dir_bucket_get(bucket, i);
        uint64_t cookie = cookie_of(hash, dentry);
        if (cookie <= after || cookie >= cut)
            continue;
        size_t index = upper_bound(found, count, cookie);
        if (count == max) {
            cut = index == count ? cookie : found[count - 1].cookie;
            if (index == count)
                continue;
            count--;
        }
        memmove(found + index + 1, found + index, (count - index) * sizeof(*found));
        found[index] = (struct dir_scan_entry){cookie, dentry};
        count++;
    }
    *ret_cut = cut;
    return cut == UINT64_MAX ? count : upper_bound(found, count, cut - 1);
}

size_t dir_hash_scan(const struct dir_hash *hash, uint64_t after, struct dir_scan_entry *found, size_t max)
{
    if (hash->count == 0 || after >= INT64_MAX)
        return 0;
    size_t count = 0, run = 1;
    for (size_t i = cell_of(hash, after + 1); i < cell_count(hash) && count < max; i = (i | (run - 1)) + 1) {
        const struct dir_bucket *bucket = cells_of(hash)[i];
        run = cells_per_bucket(hash, bucket->depth);
        uint64_t cut;
        count += scan_bucket(hash, bucket, after, found + count, max - count, &cut);
        if (cut != UINT64_MAX)
            /* If no entry precedes the cut, a single cookie fills the page, and its entries have to be split. */
            return count ? count : max;
    }
    return count;
}

struct dentry *dir_hash_next(const struct dir_hash *hash, const struct dentry *previous)
{
    size_t cell = 0, at = 0;
    if (previous) {
        uint64_t cookie = cookie_of(hash, previous);
        cell = cell_of(hash, cookie);
        at = dir_bucket_index_of(cells_of(hash)[cell], tag_of(cookie), previous) + 1;
    }
    for (; hash->count && cell < cell_count(hash); at = 0) {
        const struct dir_bucket *bucket = cells_of(hash)[cell];
        if (at < bucket->count)
            return dir_bucket_get(bucket, at);
        cell = (cell | (cells_per_bucket(hash, bucket->depth) - 1)) + 1;
    }
    return NULL;
}

size_t dir_hash_prefix(const struct dir_hash *hash, const struct dentry *dentry, unsigned bits)
{
    return cookie_of(hash, dentry) >> (COOKIE_BITS - bits);
}

size_t dir_hash_collect(const struct dir_hash *hash, unsigned bits, size_t prefix, struct dentry **list)
{
    uint64_t span = (uint64_t)1 << (COOKIE_BITS - bits);
    size_t count = 0, last = cell_of(hash, (prefix + 1) * span - 1);
    for (size_t cell = cell_of(hash, prefix * span); hash->count && cell <= last;) {
        const struct dir_bucket *bucket = cells_of(hash)[cell];
        for (size_t i = 0; i < bucket->count; i++) {
            if (bucket->depth < bits && dir_hash_prefix(hash, dir_bucket_get(bucket, i), bits) != prefix)
                continue;
            if (list)
                list[count] = dir_bucket_get(bucket, i);
            count++;
        }
        cell += cells_per_bucket(hash, bucket->depth);
    }
    return count;
}
