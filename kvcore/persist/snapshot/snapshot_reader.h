/* Reads a snapshot file block by block. Checks each block before it is returned, and reports damage.
 *
 * Memory: two blocks. The kernel reads ahead (DISK_STREAM).
 */
#ifndef KV_PERSIST_SNAPSHOT_SNAPSHOT_READER_H
#define KV_PERSIST_SNAPSHOT_SNAPSHOT_READER_H

#include "kvcore/os/disk.h"
#include "kvcore/persist/snapshot/snapshot_format.h"

struct snapshot_reader {
    struct disk_file *file;
    struct snapshot_header header;
    struct log_corruption *damage;
    uint64_t size;    /* of the file */
    uint64_t offset;  /* offset in the file of the start of `buffer` */
    uint64_t current; /* offset of the block returned last */
    char *buffer;
    size_t at, filled;
    uint32_t seed, number;
    bool begun, ended; /* the header was read, the last block was returned */
};

/* Opens a snapshot and reads its header. -EBADMSG and *ret_damage, which the reader uses until it is closed;
 * KV_VERSION; -errno, -ENOMEM. */
int snapshot_reader_open(struct snapshot_reader *reader, struct disk *disk, const char *name,
                         struct log_corruption *ret_damage);
void snapshot_reader_close(struct snapshot_reader *reader);

/* Instead of snapshot_reader_open, for a snapshot that comes piece by piece. -ENOMEM. */
int snapshot_reader_begin(struct snapshot_reader *reader, struct log_corruption *ret_damage);
/* Takes bytes from the front of these. Returns how many: none only if snapshot_reader_look would return 1. */
size_t snapshot_reader_put(struct snapshot_reader *reader, struct bytes bytes);
/* 1: call snapshot_reader_next, which has a whole block, or damage to tell; 0: put more first. Errors of the header as
 * from snapshot_reader_open. */
int snapshot_reader_look(struct snapshot_reader *reader);

/* The next block. 1 and its payload, borrowed until the next call; 0: the final block was returned before, and the file
 * ends behind it. -EBADMSG and the damage; -errno. */
int snapshot_reader_next(struct snapshot_reader *reader, struct block_head *ret_head, struct bytes *ret_payload);

/* Reports that the block returned last is invalid although its checksum is right. Returns -EBADMSG. */
int snapshot_reader_refuse(struct snapshot_reader *reader, const char *why);

#endif
