/* Recovery makes a tree from a data directory, and reports what it has found.
 *
 *   newest good snapshot ─> the log behind it, record by record ─> where to go on
 *
 * A torn end (records that nothing says were synced) is cut off and reported. If a snapshot is damaged, recovery uses
 * the older one, provided that the log between them is complete. It stops at any other damage, at a gap between
 * segments, or at a newer format. Then a sentence names the file, the offset, what lies behind it, and the command to
 * run. Nothing is dropped silently, and nothing on disk is changed before everything has been read.
 */
#ifndef KV_PERSIST_RECOVERY_RECOVERY_H
#define KV_PERSIST_RECOVERY_RECOVERY_H

#include "kvcore/base/errmsg.h"
#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/corruption.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/aof/offset_index.h"
#include "kvcore/persist/aof/record.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/tree/tree.h"

struct recovery_options {
    bool log;                    /* read the log; false for a store that keeps only snapshots */
    bool snapshots;              /* read the snapshots */
    uint64_t log_index;          /* a segment must begin at this record or later (nodeconf.h); 0: there may be none */
    struct initial_state origin; /* the tree's origin, if there is no snapshot */
};

/* Lets the owner recover state beside the tree. */
struct recovery_target {
    /* Called first, with the notes that the owner had put into the snapshot. May be NULL. */
    void (*take_notes)(struct recovery_target *target, struct bytes notes);
    /* Applies a record to the tree and to the owner's state. -EBADMSG: the record does not fit; -ENOMEM. */
    int (*apply)(struct recovery_target *target, struct tree *tree, const struct record *record);
};

struct recovery {
    struct tree *tree;             /* now belongs to the caller */
    uint64_t epoch;                /* the highest that a record, a segment or the snapshot names */
    uint64_t index;                /* index of the last change; 0: there was none */
    uint64_t last_epoch;           /* epoch of the record `index`: with it, the end of the log (log_end.h) */
    int64_t time_ns;               /* time of the last change */
    char segment[LOG_NAME_BYTES];  /* segment in which the log continues (aof_open); "": a new one */
    uint64_t segment_bytes;        /* offset behind the last good record in that segment */
    struct log_offset synced;      /* everything before this place is known to be on disk */
    struct offset_index hints;     /* where records of the log begin */
    char snapshot[LOG_NAME_BYTES]; /* the snapshot that was loaded; "": none */
    uint64_t records;              /* number of records replayed from the log */
    uint64_t torn_bytes;           /* number of bytes cut from the end of `segment` */
    char report[512];              /* what the user should know: a torn end, a skipped snapshot, ...; "": nothing */
};

/* Blocks until recovery is done. Uses only its arguments, so it may run in any thread. `progress` may be NULL. `target`
 * may be NULL: then only the tree is recovered. Negative with a sentence in `errmsg`: -EBADMSG (damage), KV_VERSION,
 * -errno, -ENOMEM. */
int recovery_run(struct disk *disk, const struct recovery_options *options, struct log_progress *progress,
                 struct recovery_target *target, struct recovery *ret_recovery, struct errmsg *errmsg);

#endif
