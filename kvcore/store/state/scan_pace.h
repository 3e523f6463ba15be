/* Keeps a SCAN ahead of new keys. No I/O.
 *
 * A new inode gets the highest id of its slot, so it lies ahead of the cursor. An iteration ends only if each call also
 * examines as many inodes as the slot has gained since the previous call. A cursor has no spare bits for that number,
 * so the node remembers the slot's next sequence number for the cursors that it has returned recently.
 *
 * A missing or wrong entry changes only the size of one page. Rejected: skipping the new inodes, because another
 * iteration with the same cursor may have started after they were created; and descending ids, because nodes and
 * proxies of different releases could not tell their cursors apart.
 */
#ifndef KV_STORE_STATE_SCAN_PACE_H
#define KV_STORE_STATE_SCAN_PACE_H

#include <stdint.h>

enum { SCAN_PACE_BITS = 10 };

/* A zeroed struct is empty. */
struct scan_pace {
    struct scan_pace_entry {
        uint64_t cursor, next_sequence;
    } entries[1 << SCAN_PACE_BITS];
};

static inline unsigned scan_pace_index(uint64_t cursor)
{
    return (unsigned)(cursor * 0x9e3779b97f4a7c15ull >> (64 - SCAN_PACE_BITS));
}

/* `next_sequence` is that of the cursor's slot. */
static inline void scan_pace_record(struct scan_pace *pace, uint64_t cursor, uint64_t next_sequence)
{
    pace->entries[scan_pace_index(cursor)] = (struct scan_pace_entry){cursor, next_sequence};
}

/* Returns how many ids the cursor's slot has allocated since the cursor was recorded, or 0 if that is unknown. */
static inline uint64_t scan_pace_extra(const struct scan_pace *pace, uint64_t cursor, uint64_t next_sequence)
{
    const struct scan_pace_entry *entry = &pace->entries[scan_pace_index(cursor)];
    return entry->cursor == cursor && next_sequence > entry->next_sequence ? next_sequence - entry->next_sequence : 0;
}

#endif
