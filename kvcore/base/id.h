/* Inode ids. An id combines the hash slot in which the inode was created with a sequence number within that slot. Ids
 * are never reused.
 *
 *    63            50 49        36 35                 0
 *   [ sequence, high | slot       | sequence, low      ]
 *
 * Applications see the id as the inode number, and some store it in a double, as JavaScript does. The slot is therefore
 * placed below the rarely used high bits of the sequence: ids stay below 2^53 until a slot has allocated 2^39 sequence
 * numbers. An earlier layout had the slot above bit 50. Such ids decode to a sequence of 2^36 or more, so they match no
 * inode.
 */
#ifndef KV_BASE_ID_H
#define KV_BASE_ID_H

#include <stdint.h>

#define ROOT_ID 1u /* slot 0, sequence 1 */

enum { ID_SLOT_BITS = 14, ID_LOW_BITS = 36, ID_SEQUENCE_BITS = 64 - ID_SLOT_BITS };

#define ID_LOW_MASK     ((1ull << ID_LOW_BITS) - 1)
#define ID_SEQUENCE_MAX ((1ull << ID_SEQUENCE_BITS) - 1)

static inline uint64_t id_make(unsigned slot, uint64_t sequence)
{
    return sequence >> ID_LOW_BITS << (ID_LOW_BITS + ID_SLOT_BITS) | (uint64_t)slot << ID_LOW_BITS |
           (sequence & ID_LOW_MASK);
}

static inline unsigned id_slot(uint64_t id) { return (unsigned)(id >> ID_LOW_BITS) & ((1u << ID_SLOT_BITS) - 1); }

static inline uint64_t id_sequence(uint64_t id)
{
    return id >> (ID_LOW_BITS + ID_SLOT_BITS) << ID_LOW_BITS | (id & ID_LOW_MASK);
}

#endif
