/* Hash slots, the units in which keys are distributed over shards, and sets of slots. */
#ifndef KV_BASE_SLOT_H
#define KV_BASE_SLOT_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"

/* Returns the slot of a key, 0..SLOTS-1: the CRC-16/XMODEM of its first component. If that component has a non-empty
 * hash tag between its first '{' and the next '}', only the tag is hashed, as in Redis Cluster. The root is in slot 0.
 * In a cluster, use slot_map_key_slot, which also knows the spread directories. */
unsigned key_slot(struct bytes key);

/* Returns the slot that a Redis Cluster client computes. It hashes the whole key, and not only the first component. */
unsigned redis_key_slot(struct bytes key);

/* A bitmap of slots. A zeroed struct is the empty set. */
struct slot_set {
    uint64_t words[(SLOTS + 63) / 64];
};

static inline bool slot_set_has(const struct slot_set *set, unsigned slot)
{
    return set->words[slot / 64] >> slot % 64 & 1;
}

static inline void slot_set_add(struct slot_set *set, unsigned slot) { set->words[slot / 64] |= 1ull << slot % 64; }

static inline void slot_set_remove(struct slot_set *set, unsigned slot)
{
    set->words[slot / 64] &= ~(1ull << slot % 64);
}

unsigned slot_set_count(const struct slot_set *set);
/* Return whether `set` has at least one of the slots of `other`, or all of them. */
bool slot_set_has_any(const struct slot_set *set, const struct slot_set *other);
bool slot_set_has_all(const struct slot_set *set, const struct slot_set *other);

/* Finds the first range of consecutive slots at or after `from`. Returns false if there is none. */
bool slot_set_next_range(const struct slot_set *set, unsigned from, unsigned *ret_first, unsigned *ret_last);

#endif
