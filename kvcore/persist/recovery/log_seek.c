#include "kvcore/persist/recovery/log_seek.h"

#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"
#include "kvcore/persist/aof/segment.h"

#include <stdlib.h>

enum {
    WINDOW_BYTES = 128 << 10,
    PEEK_BYTES = 64, /* enough for a sync marker, and for record_peek */
    AT_LENGTH = 4,   /* offset of the length in a frame header */
};

/* The buffered part of the segment. */
struct seek_window {
    struct disk_file *file;
    uint64_t offset;
    size_t len;
    char bytes[WINDOW_BYTES];
};

static int read_window(struct seek_window *window, uint64_t offset)
{
    int64_t got = disk_read(window->file, offset, window->bytes, WINDOW_BYTES);
    window->offset = offset;
    window->len = got < 0 ? 0 : (size_t)got;
    return got < 0 ? (int)got : 0;
}

static struct bytes bytes_from(const struct seek_window *window, size_t at)
{
    return bytes_make(window->bytes + at, window->len - at);
}

/* Moves *offset to the entry's record, if `end` reaches that record and a failing disk has not lost it. */
static int seek_to_entry(struct seek_window *window, const struct offset_entry *entry, struct log_end end,
                         uint64_t *offset)
{
    struct log_end position;
    size_t length;
    if (!entry || !log_end_reaches(end, entry->record))
        return 0;
    int rc = read_window(window, entry->start.offset);
    if (rc == 0 && record_peek(bytes_from(window, 0), &position, &length) == 0 &&
        log_end_equal(position, entry->record))
        *offset = entry->start.offset;
    return rc;
}

/* Advances *offset from a frame to the last record that `end` reaches. Stops if the indexes do not increase. */
static int skip_records(struct seek_window *window, uint64_t size, struct log_end end, uint64_t *offset)
{
    struct log_end last = {0}, position;
    size_t length;

    for (uint64_t at = *offset; at < size; at += length) {
        bool has_header = at >= window->offset && at + PEEK_BYTES <= window->offset + window->len;
        int rc = has_header ? 0 : read_window(window, at);
        if (rc < 0)
            return rc;

        struct bytes frame = bytes_from(window, (size_t)(at - window->offset));
        length = frame.len >= FRAME_HEADER_BYTES ? get_u32(frame.data + AT_LENGTH) : 0;
        if (segment_is_marker_length(length) && frame.data[FRAME_HEADER_BYTES - 1] == FRAME_MARKER)
            continue;

        /* No checksum is verified here, so an implausible header only ends the scan. The caller reads on from *offset,
         * and finds the corruption. */
        if (record_peek(frame, &position, &length) < 0 || position.index <= last.index ||
            !log_end_reaches(end, position))
            break;
        last = position;
        *offset = at;
    }
    return 0;
}

int log_seek(struct disk_file *segment, uint64_t size, const struct offset_entry *entry, struct log_end end,
             uint64_t *ret_offset)
{
    uint64_t offset = SEGMENT_HEADER_BYTES;
    if (size <= WINDOW_BYTES) { /* the caller's first read covers such a small file anyway */
        *ret_offset = offset;
        return 0;
    }
    struct seek_window *window = malloc(sizeof *window);
    if (!window)
        return -ENOMEM;
    window->file = segment;
    window->offset = window->len = 0;
    int rc = seek_to_entry(window, entry, end, &offset);
    if (rc == 0)
        rc = skip_records(window, size, end, &offset);
    free(window);
    if (rc == 0)
        *ret_offset = offset;
    return rc;
}
