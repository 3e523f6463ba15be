/* Where some of the log's newest records begin, so that a replica's place is found without reading a whole segment.
 * The table is in memory only. The log's writer adds to it (aof.c), and recovery makes it anew from the records that it
 * replays, so no entry outlives a cut or a copy.
 *
 * Rejected: searching the segment for a mark or a record. A value may hold any bytes, with checksums that fit.
 */
#ifndef KV_PERSIST_AOF_OFFSET_INDEX_H
#define KV_PERSIST_AOF_OFFSET_INDEX_H

#include "kvcore/persist/aof/log_end.h"
#include "kvcore/persist/aof/segment.h"

enum { LOG_HINTS_MAX = 256, LOG_HINT_STEP_BYTES = 256 << 10 };

/* Zeros: no hint. */
struct log_hint {
    struct log_end record;
    struct log_place start; /* of that record */
};

/* A ring. Zeros: empty. */
struct log_hints {
    struct log_hint ring[LOG_HINTS_MAX];
    uint64_t added;
};

/* Takes hints in the order of the log. Keeps the first of each segment, and then one in LOG_HINT_STEP_BYTES. */
void log_hints_note(struct log_hints *hints, struct log_hint hint);

/* The last hint whose record both logs may have. `hints` may be NULL. */
struct log_hint log_hints_pick(const struct log_hints *hints, struct log_end theirs, struct log_end ours);

#endif
