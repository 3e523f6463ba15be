/* The records and hash chains of the lease table, shared by leases.c and leases_invariants.c. */
#ifndef KV_COHERENCE_LEASES_INTERNAL_H
#define KV_COHERENCE_LEASES_INTERNAL_H

#include "kvcore/base/hash_set.h"
#include "kvcore/coherence/leases.h"

#include <assert.h>

enum { SLAB_RECORDS = 1024 };

/* One holder's leases on one inode and its entries. The record is in an LRU list while it has leases, and then
 * in its holder's list of ended records. */
struct lease_record {
    uint64_t inode;
    struct hash_set *names; /* hashes of the leased entries, if the inode is a directory */
    uint32_t holder;
    uint32_t next;         /* next record in the inode chain or the free list */
    uint32_t previous;     /* in the inode chain; the first record points to the last */
    uint32_t pair_next;    /* next record in the pair chain */
    uint32_t newer, older; /* links in the LRU list or the list of ended records */
    uint32_t holder_next, holder_previous;
    uint64_t recall_seq : 48; /* sequence number of this record's last recall */
    bool attributes : 1;
    bool ended : 1;
    bool is_dir : 1;             /* has had entry leases */
    bool is_pending_entry : 1;   /* has no leases; `inode` is the entry_key of a pending entry */
    bool omits_times : 1;        /* the attribute lease is a permission lease */
    bool is_traversal : 1;       /* the current or last attribute lease is a traversal lease */
    bool was_recalled_fully : 1; /* an unacknowledged recall covers more than an entry or a traversal lease's times */
    bool is_subscription : 1;    /* the current or last attribute lease is only a subscription */
    bool is_linker : 1;          /* see leases_mark_linker */
};

/* The first records of two hash chains. */
struct lease_bucket {
    uint32_t by_inode; /* the inode chain has all holders of an inode, with the linkers first */
    uint32_t by_pair;  /* the pair chain is hashed by inode and holder, so it stays short if many share an inode */
};

static_assert(sizeof(struct lease_record) + sizeof(struct lease_bucket) <= 64, "the memory for one lease");

static inline struct lease_record *at(const struct leases *leases, uint32_t index)
{
    return &leases->slabs[index / SLAB_RECORDS][index % SLAB_RECORDS];
}

static inline uint64_t mix(uint64_t id)
{
    id = (id ^ id >> 32) * 0x9e3779b97f4a7c15ull;
    return id ^ id >> 32;
}

static inline struct lease_bucket *bucket_of(const struct leases *leases, uint64_t key)
{
    uint32_t bucket = (uint32_t)mix(key) & (leases->bucket_count - 1);
    return &leases->buckets[bucket < leases->buckets_used ? bucket : bucket - leases->bucket_count / 2];
}

static inline uint32_t *inode_chain(const struct leases *leases, uint64_t inode)
{
    return &bucket_of(leases, inode)->by_inode;
}

static inline uint32_t *pair_chain(const struct leases *leases, uint64_t inode, uint32_t holder)
{
    return &bucket_of(leases, inode + holder * 0x9e3779b97f4a7c15ull)->by_pair;
}

static inline uint32_t record_find(const struct leases *leases, const struct lease_holder *holder, uint64_t inode)
{
    uint32_t index = *pair_chain(leases, inode, holder->index);
    while (index && (at(leases, index)->inode != inode || at(leases, index)->holder != holder->index))
        index = at(leases, index)->pair_next;
    return index;
}

static inline int count_leases(const struct lease_record *record)
{
    return record->attributes + (record->names ? (int)record->names->count : 0);
}

#endif
