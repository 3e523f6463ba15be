/* A bucket of a directory's hash index (dir_hash.c): an unsorted array of the dentries whose hashes share their top
 * bits. Each entry has a tag, which is another 8 bits of its hash.
 *
 *   count, capacity, depth | tags, one byte each | addresses
 *   8 bytes                | capacity            | 6 * capacity
 *
 * Six bytes suffice, because Linux maps memory above 2^48 only for a program that passes such an address to mmap(2).
 *
 * The tags are contiguous, so memchr finds the few candidate dentries without touching the others. The capacity is
 * chosen to fill an allocator size class. After a failed shrink the allocation is larger than the capacity implies; it
 * is never smaller.
 */
#ifndef KV_CONTAINERS_DIR_BUCKET_H
#define KV_CONTAINERS_DIR_BUCKET_H

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/mem.h"
#include "kvcore/base/prefetch.h"
#include "kvcore/containers/dentry.h"
#include "kvcore/containers/size_class.h"

/* A bucket splits, if possible, when it would exceed this many entries. The 8-byte header, 35 tags and 35 addresses fit
 * in 256 bytes, and the header and tags in one cache line. Buckets tend to split at about the same time, so larger ones
 * would leave more size classes with half-empty slabs. */
#define DIR_BUCKET_MAX 35

struct dir_address {
    uint32_t low;
    uint16_t high;
} __attribute__((packed));

struct dir_bucket {
    uint32_t count;
    uint32_t capacity : 26;
    uint32_t depth : 6; /* number of top hash bits that all entries share */
    uint8_t tags[];     /* followed by the addresses */
};

static inline size_t dir_bucket_bytes(size_t capacity)
{
    return sizeof(struct dir_bucket) + capacity + capacity * sizeof(struct dir_address);
}

/* Returns how many entries, at 7 bytes each, fit in the size class needed for `count` entries. */
static inline size_t dir_bucket_capacity_for(size_t count)
{
    return (size_class_ceil(dir_bucket_bytes(count)) - sizeof(struct dir_bucket)) / (1 + sizeof(struct dir_address));
}

static inline struct dir_address *dir_bucket_entries(const struct dir_bucket *bucket)
{
    return (struct dir_address *)(bucket->tags + bucket->capacity);
}

static inline struct dentry *dir_bucket_get(const struct dir_bucket *bucket, size_t at)
{
    const struct dir_address *address = &dir_bucket_entries(bucket)[at];
    return (struct dentry *)(uintptr_t)((uint64_t)address->high << 32 | address->low);
}

static inline void dir_bucket_set(struct dir_bucket *bucket, size_t at, struct dentry *dentry)
{
    uint64_t address = (uintptr_t)dentry;
    CHECK(address >> 48 == 0);
    dir_bucket_entries(bucket)[at] = (struct dir_address){(uint32_t)address, (uint16_t)(address >> 32)};
}

static inline struct dir_bucket *dir_bucket_new(struct mem *mem, size_t capacity, unsigned depth)
{
    struct dir_bucket *bucket = mem_alloc(mem, dir_bucket_bytes(capacity));
    if (bucket)
        *bucket = (struct dir_bucket){.capacity = (uint32_t)capacity, .depth = depth};
    return bucket;
}

/* Changes the capacity, which must be at least the entry count. May reallocate *bucket. Returns -ENOMEM if the bucket
 * keeps its old allocation, which matters only when growing. */
static inline int dir_bucket_resize(struct dir_bucket **bucket, struct mem *mem, size_t capacity)
{
    struct dir_bucket *block = *bucket;
    CHECK(capacity >= block->count);
    size_t before = block->capacity, entries_bytes = block->count * sizeof(struct dir_address);
    if (capacity < before) {
        memmove(block->tags + capacity, dir_bucket_entries(block), entries_bytes);
        block->capacity = (uint32_t)capacity;
    }
    block = mem_realloc(mem, block, dir_bucket_bytes(capacity));
    if (!block)
        return -ENOMEM;
    if (capacity > before) {
        memmove(block->tags + capacity, dir_bucket_entries(block), entries_bytes);
        block->capacity = (uint32_t)capacity;
    }
    *bucket = block;
    return 0;
}

static inline void dir_bucket_append(struct dir_bucket *bucket, uint8_t tag, struct dentry *dentry)
{
    CHECK(bucket->count < bucket->capacity);
    bucket->tags[bucket->count] = tag;
    dir_bucket_set(bucket, bucket->count++, dentry);
}

/* Removes the entry at index `at` by overwriting it with the last entry. */
static inline void dir_bucket_remove(struct dir_bucket *bucket, size_t at)
{
    struct dir_address *entries = dir_bucket_entries(bucket);
    bucket->count--;
    bucket->tags[at] = bucket->tags[bucket->count];
    entries[at] = entries[bucket->count];
}

/* Returns the first index >= `at` with this tag, or bucket->count if there is none. */
static inline size_t dir_bucket_find_tag(const struct dir_bucket *bucket, uint8_t tag, size_t at)
{
    const uint8_t *hit = memchr(bucket->tags + at, tag, bucket->count - at);
    return hit ? (size_t)(hit - bucket->tags) : bucket->count;
}

/* Returns the index of a dentry that is in the bucket, without dereferencing any dentry. */
static inline size_t dir_bucket_index_of(const struct dir_bucket *bucket, uint8_t tag, const struct dentry *dentry)
{
    size_t at = dir_bucket_find_tag(bucket, tag, 0);
    while (at < bucket->count && dir_bucket_get(bucket, at) != dentry)
        at = dir_bucket_find_tag(bucket, tag, at + 1);
    CHECK(at < bucket->count);
    return at;
}

/* Prefetches all names into the CPU cache, in preparation for hashing them. */
static inline void dir_bucket_prefetch(const struct dir_bucket *bucket)
{
    for (size_t i = 0; i < bucket->count; i++)
        prefetch_line(dir_bucket_get(bucket, i)->name);
}

#endif
