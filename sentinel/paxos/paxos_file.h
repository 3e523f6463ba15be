/* Small checksummed files that are replaced atomically. Each has a magic number, a format version, a CRC and the
 * content (docs/reference/formats.md).
 */
#ifndef KV_SENTINEL_PAXOS_PAXOS_FILE_H
#define KV_SENTINEL_PAXOS_PAXOS_FILE_H

#include "kvcore/base/buf.h"
#include "kvcore/os/disk.h"

/* Replaces the file. On success the content survives a power loss. After an error the file is intact, with either the
 * old or the new content. */
int paxos_file_save(struct disk *disk, const char *name, struct bytes content);

/* Reads the file into `content`, replacing the buffer's data. Returns -ENOENT if the file is missing, -EBADMSG if it is
 * corrupt, and -ENOTSUP if a newer kvfs wrote it. */
int paxos_file_load(struct disk *disk, const char *name, struct buf *content);

#endif
