/* A sparse in-memory index from recent log records to their file offsets, used to find a replica's position without
 * reading a whole segment.
 *
 * The AOF adds entries as it writes (aof.c), and recovery rebuilds the index from the records that it replays, so no
 * entry outlives its record in a truncation or a full sync.
 *
 * Rejected: scanning the segment for a marker or record, because a stored value can imitate either, including the
 * checksum.
 */
#ifndef KV_PERSIST_AOF_OFFSET_INDEX_H
#define KV_PERSIST_AOF_OFFSET_INDEX_H

#include "kvcore/persist/aof/log_end.h"
#include "kvcore/persist/aof/segment.h"

enum { OFFSET_INDEX_ENTRIES = 256, OFFSET_INDEX_STEP_BYTES = 256 << 10 };

/* All zeros if there is no entry. */
struct offset_entry {
    struct log_end record;
    struct log_offset start; /* where the record starts */
};

/* A ring buffer of entries. A zeroed struct is empty. */
struct offset_index {
    struct offset_entry ring[OFFSET_INDEX_ENTRIES];
    uint64_t added;
};

/* Adds an entry; calls must be in log order. Keeps the first entry of each segment, and then one for every
 * OFFSET_INDEX_STEP_BYTES. */
void offset_index_add(struct offset_index *offsets, struct offset_entry entry);

/* Returns the newest entry whose record can be in both logs, or zeros. `offsets` may be NULL. */
struct offset_entry offset_index_find(const struct offset_index *offsets, struct log_end theirs, struct log_end ours);

#endif
