/* A segment is one file of the log, `log-<20 digits>.aof`, named by the index of its first record. It has a header and
 * then frames, each a record (record.h) or a mark. docs/reference/formats.md has the bytes.
 *
 * MARKS tell a torn tail from damage. After a power loss any part of the unsynced log may be missing. So a bad record
 * with good ones behind it is not damage there, and cutting the log at that place loses no promised change. A bad
 * record in the synced part is damage: the disk has lost data that it had promised to keep. So the writer notes up to
 * which record everything is synced, in a mark before the next records and in the header of each new segment. A bad
 * record is damage if a mark or header behind it, in this segment or a later one, says that it was synced.
 *
 * Recovery finds the marks after a bad record by trying every offset, including those inside stored values. So a mark
 * contains the log's salt (salt.h), which no client knows, and its checksum covers its offset, which invalidates the
 * marks in a stored copy of this very log. Version 1 has no salt: there a crafted value can pass for a mark.
 */
#ifndef KV_PERSIST_AOF_SEGMENT_H
#define KV_PERSIST_AOF_SEGMENT_H

#include "kvcore/base/bytes.h"
#include "kvcore/persist/aof/corruption.h"
#include "kvcore/persist/aof/frame.h"
#include "kvcore/persist/aof/record.h"

enum {
    SEGMENT_VERSION = 2,
    SEGMENT_HEADER_BYTES = 48,
    MARK_UNSALTED_BYTES = FRAME_HEAD_BYTES + 8, /* version 1 */
    MARK_BYTES = MARK_UNSALTED_BYTES + 8,
};

struct segment_header {
    uint64_t epoch;        /* the node's epoch when the segment began */
    uint64_t first_index;  /* index of the first record in the segment */
    uint64_t synced_index; /* index up to which everything was synced when the segment began */
    uint64_t salt;         /* 0: the segment is of version 1 */
};

/* A place between two frames. */
struct log_place {
    uint64_t segment; /* the segment's first index */
    uint64_t offset;
};

void segment_name(uint64_t first_index, char name[LOG_NAME_BYTES]);
/* False: the name is not a segment's. */
bool segment_index_of(const char *name, uint64_t *ret_first_index);

void segment_header_encode(const struct segment_header *header, char out[SEGMENT_HEADER_BYTES]);
/* -ENODATA: the header is incomplete; -EBADMSG; KV_VERSION: the format is newer. */
int segment_header_decode(struct bytes bytes, struct segment_header *ret_header);

/* The length of a mark in a segment with this salt. */
static inline size_t segment_mark_bytes(uint64_t salt) { return salt ? MARK_BYTES : MARK_UNSALTED_BYTES; }
static inline bool segment_is_mark_length(size_t length)
{
    return length == MARK_BYTES || length == MARK_UNSALTED_BYTES;
}

/* Encodes a mark for the place `offset` of its segment. Writes segment_mark_bytes(salt) bytes. */
void segment_mark_encode(uint64_t salt, uint64_t offset, uint64_t synced_index, char *out);

struct segment_frame {
    enum frame_kind kind;
    size_t length;
    struct record record;  /* if it is a record */
    uint64_t synced_index; /* if it is a mark */
    uint64_t salt;         /* if it is a mark; 0: unsalted */
};

/* Reads the frame at the front of `bytes`, which begin at `offset` of the segment. Returns as record_read does. */
int segment_frame_read(struct bytes bytes, uint64_t offset, struct segment_frame *ret_frame);

#endif
