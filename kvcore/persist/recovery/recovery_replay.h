/* Replays the segments of a log into a tree, as far as they can be read. */
#ifndef KV_PERSIST_RECOVERY_RECOVERY_REPLAY_H
#define KV_PERSIST_RECOVERY_RECOVERY_REPLAY_H

#include "kvcore/persist/recovery/recovery.h"

struct replay {
    /* arguments */
    struct disk *disk;
    struct tree *tree;             /* NULL: only check the records, effect by effect */
    uint64_t held;                 /* the tree has all records up to this index */
    struct log_progress *progress; /* may be NULL */
    uint64_t done_bytes, total_bytes;
    struct recovery_target *target; /* may be NULL */

    /* results */
    uint64_t index;       /* index of the last record in the tree */
    uint64_t last_epoch;  /* epoch of that record */
    uint64_t epoch;       /* the highest epoch */
    int64_t time_ns;      /* time of the last record */
    uint64_t records;     /* number of records applied */
    size_t segment;       /* the segment that was read last: its place in the list, ... */
    uint64_t first_index; /* ... its first index, ... */
    uint64_t end;         /* ... the offset behind its last good frame, ... */
    uint64_t size;        /* ... and the file's size */
    uint64_t next_index;
    struct log_offset synced; /* by the marks, everything before this place is on disk */
    struct log_offset marked; /* place of the last mark, behind record `marked_index` */
    uint64_t marked_index;
    struct offset_index hints;

    bool stopped; /* replay has stopped before the end of all segments; then: */
    uint64_t bad_index;
    char text[160]; /* why it has stopped */
};

/* Reads the segments (sorted first indexes) from `from` on. 0: up to the end, or until it `stopped`. -EBADMSG: an
 * intact record does not fit the tree (`text`). KV_VERSION, -errno, -ENOMEM: for the file `segment`. */
int replay_run(struct replay *replay, const uint64_t *segments, size_t from, size_t count);

/* What lies behind the place where replay has stopped. */
struct beyond {
    uint64_t records;      /* number of intact records */
    uint64_t synced_index; /* highest synced index that a mark or header names */
    uint64_t bytes;        /* from the stop to the end of the last segment */
};

/* -errno, -ENOMEM. */
int replay_look_beyond(const struct replay *replay, const uint64_t *segments, size_t count, struct beyond *ret_beyond);

#endif
