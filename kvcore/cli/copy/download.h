/* Downloads a snapshot of each shard into a temporary file, with the operation `dump` (kvcore/engine/writer/dumps.h).
 *
 * A snapshot is in id order and an archive in tree order, so the data must be stored before it is converted. A slow
 * reader of the archive therefore costs the nodes nothing. If a snapshot is lost, all shards start again.
 */
#ifndef KV_CLI_COPY_DOWNLOAD_H
#define KV_CLI_COPY_DOWNLOAD_H

#include "kvcore/cli/copy/copy.h"

struct download_shard {
    uint32_t number;
    struct slot_map *map; /* the shard's own map when its snapshot started; NULL outside a cluster */
    struct slot_set owned;
    int64_t expiry_now_ns, wall_offset_ns; /* its expiry clock at that time (expiry_clock.h) */
    uint64_t offset;                       /* bytes received */
    struct buf metadata;
    bool is_complete;
};

/* The payload of a BLOCK_INODES in the file. */
struct download_block {
    uint64_t offset;
    uint32_t length;
    uint32_t shard; /* index into download.shards */
};

struct download {
    struct download_shard *shards; /* exactly one of them owns each slot */
    uint32_t shard_count;
    struct buf blocks; /* array of struct download_block */
    char *data;        /* the mapped file */
    uint64_t size;
};

enum { DOWNLOAD_UNAVAILABLE = -1, DOWNLOAD_HAS_BUCKET = -2 };

/* Fills a zeroed struct, which must be closed in any case. The temporary file is in $TMPDIR, else beside `file`, which
 * may be NULL, else in /var/tmp. Returns an exit code, after a message if that is not EXIT_OK. Returns
 * DOWNLOAD_UNAVAILABLE and sets `errmsg` if the store works but this client cannot get its snapshots. Returns
 * DOWNLOAD_HAS_BUCKET if no client can, because files are in a bucket. */
int download_run(struct download *download, struct copy *copy, const char *file, struct errmsg *errmsg);
void download_close(struct download *download);

#endif
