/* Finds and removes the snapshots and log segments that newer snapshots have made unneeded. */
#ifndef KV_ENGINE_WRITER_RETENTION_H
#define KV_ENGINE_WRITER_RETENTION_H

#include "kvcore/persist/aof/aof.h"

/* The snapshots on the disk. */
struct snapshot_files {
    size_t count;
    uint64_t bytes;
};

/* -errno, -ENOMEM. */
int old_files_look(struct disk *disk, struct snapshot_files *ret_files);

/* Removes all snapshots but the `keep` newest, and the log segments that none of these needs (`aof`; NULL: the log
 * stays). The order is safe if power is lost at any moment. First the names of the files that stay are synced. Then the
 * log goes, the oldest segment first, and then the snapshots, since a snapshot is of use without its log, but not the
 * other way round. *ret_files tells which snapshots are left. */
int old_files_remove(struct disk *disk, struct aof *aof, size_t keep, struct snapshot_files *ret_files);

#endif
