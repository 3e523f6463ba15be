/* The snapshots and segments of a data directory. */
#ifndef KV_PERSIST_RECOVERY_RECOVERY_FILES_H
#define KV_PERSIST_RECOVERY_RECOVERY_FILES_H

#include "kvcore/os/disk.h"

/* All lists are sorted. A zeroed struct is empty. */
struct recovery_files {
    uint64_t *snapshots; /* indexes of the snapshots */
    uint64_t *segments;  /* first indexes of the segments */
    uint64_t *sizes;     /* sizes of the segments */
    size_t snapshot_count, segment_count;
    uint64_t segment_bytes; /* size of all segments together */
};

/* -errno, -ENOMEM. */
int recovery_files_list(struct disk *disk, bool segments, bool snapshots, struct recovery_files *ret_files);
void recovery_files_close(struct recovery_files *files);

#endif
