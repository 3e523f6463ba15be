/* A small file that is replaced as a whole: a magic, the format's version, the content, a CRC (docs/reference/formats.md). */
#ifndef KV_SENTINEL_PAXOS_PAXOS_FILE_H
#define KV_SENTINEL_PAXOS_PAXOS_FILE_H

#include "kvcore/base/buf.h"
#include "kvcore/os/disk.h"

/* After 0 the content survives a power loss. After an error the file is whole, with the old content or the new. */
int paxos_file_save(struct disk *disk, const char *name, struct bytes content);

/* Replaces what `content` holds. -ENOENT; -EBADMSG: damaged; -ENOTSUP: written by a newer kvfs. */
int paxos_file_load(struct disk *disk, const char *name, struct buf *content);

#endif
