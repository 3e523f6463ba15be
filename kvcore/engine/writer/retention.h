/* Removes the snapshots and log segments that newer snapshots have made obsolete. */
#ifndef KV_ENGINE_WRITER_RETENTION_H
#define KV_ENGINE_WRITER_RETENTION_H

#include "kvcore/persist/aof/aof.h"

/* The number and total size of the snapshots on disk. */
struct snapshot_files {
    size_t count;
    uint64_t bytes;
};

/* Counts the snapshots without removing any. Returns -errno or -ENOMEM on failure. */
int retention_scan(struct disk *disk, struct snapshot_files *ret_files);

/* Removes all snapshots except the `keep` newest, and the log segments that none of those needs. If `aof` is NULL, the
 * log is left alone. Sets *ret_files to the remaining snapshots.
 *
 * The order is safe against a power loss at any moment. The directory is synced first. Then the segments are removed,
 * oldest first, and the snapshots last, because a snapshot is usable without its log but not the reverse.
 */
int retention_prune(struct disk *disk, struct aof *aof, size_t keep, struct snapshot_files *ret_files);

#endif
