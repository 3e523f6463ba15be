/* Reads a segment from its beginning, frame by frame, in large pieces. */
#ifndef KV_PERSIST_AOF_SEGMENT_READER_H
#define KV_PERSIST_AOF_SEGMENT_READER_H

#include "kvcore/os/disk.h"
#include "kvcore/persist/aof/segment.h"

/* A zeroed reader is closed. */
struct segment_reader {
    struct disk_file *file;
    uint64_t size;
    struct buf window; /* a part of the file, from `offset` on */
    uint64_t offset;
    size_t at; /* position of the next frame in the window */
};

/* -errno, -ENOMEM. */
int segment_reader_open(struct segment_reader *reader, struct disk *disk, const char *name);
void segment_reader_close(struct segment_reader *reader);

/* Must be called first. Errors as from segment_header_decode; -errno, -ENOMEM. */
int segment_reader_header(struct segment_reader *reader, struct segment_header *ret_header);

/* Reads the next frame. 1 and *ret_frame, borrowed until the next call; 0: the end of the file; -ENODATA: the file ends
 * within the frame; -EBADMSG: not a valid frame; -errno, -ENOMEM. */
int segment_reader_next(struct segment_reader *reader, struct segment_frame *ret_frame);

/* Offset of the next frame, or of the one that could not be read. */
static inline uint64_t segment_reader_offset(const struct segment_reader *reader)
{
    return reader->offset + reader->at;
}

/* The bytes of the frame that was returned last. */
static inline struct bytes segment_reader_bytes(const struct segment_reader *reader, const struct segment_frame *frame)
{
    return bytes_make(reader->window.data + reader->at - frame->length, frame->length);
}

#endif
