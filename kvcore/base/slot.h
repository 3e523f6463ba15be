/* Slots: the units in which keys are spread over nodes, and sets of them. Pure. */
#ifndef KV_BASE_SLOT_H
#define KV_BASE_SLOT_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/limits.h"

/* The slot of a key, 0..SLOTS-1: CRC-16/XMODEM of its first component. If that has a non-empty part between its first
 * '{' and the next '}', only this part counts (Redis cluster specification, "hash tags"). The root is in slot 0. */
unsigned key_slot(struct bytes key);

/* Zeroed: empty. */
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

/* The first run of slots from `from` on. False: there is none. */
bool slot_set_next_range(const struct slot_set *set, unsigned from, unsigned *ret_first, unsigned *ret_last);

#endif
