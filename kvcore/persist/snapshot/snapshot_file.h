/* Writes the file of a snapshot. Only the writer's thread uses it.
 *
 * Blocks are gathered into long aligned pieces, each a multiple of DISK_STREAM_BYTES, so that the writes can bypass the
 * page cache (DISK_STREAM). THE ORDER that makes a crash safe: `.tmp` is written, cut to its length and synced; then it
 * is renamed; then the names are synced. Only then does the snapshot count as taken.
 */
#ifndef KV_PERSIST_SNAPSHOT_SNAPSHOT_FILE_H
#define KV_PERSIST_SNAPSHOT_SNAPSHOT_FILE_H

#include "kvcore/os/disk.h"
#include "kvcore/persist/snapshot/block_queue.h"

#include <stdatomic.h>

struct snapshot_file {
    struct disk *disk;
    struct disk_file *file; /* NULL: not open */
    bool made;              /* the `.tmp` exists */
    uint32_t seed, number;  /* for the next block */
    void *memory;
    char *gathered; /* an aligned buffer in `memory` */
    size_t filled;
    uint64_t offset;                 /* offset in the file at which to write `gathered` */
    atomic_uint_least64_t allocated; /* room reserved on the disk */
    uint64_t bytes_max;              /* no room is reserved ahead past this length */
    char name[LOG_NAME_BYTES], tmp_name[LOG_NAME_BYTES + 4];
};

/* Called by the store's thread, since this allocates from its memory. Gathers the header, and opens no file yet. Room
 * on the disk will be reserved ahead, but not past bytes_max, so that others can count on the rest. -ENOMEM. */
int snapshot_file_init(struct snapshot_file *file, struct disk *disk, struct mem *mem,
                       const struct snapshot_header *header, uint64_t bytes_max);
void snapshot_file_close(struct snapshot_file *file, struct mem *mem);

/* Adds a block, which is written now or with later ones. -errno. */
int snapshot_file_put(struct snapshot_file *file, const struct block *block);
/* Call it after the last block. 0: the snapshot is safely on disk under its name. */
int snapshot_file_finish(struct snapshot_file *file);
/* Removes the unfinished file, if there is one. */
void snapshot_file_abandon(struct snapshot_file *file);

#endif
