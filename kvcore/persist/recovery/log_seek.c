#include "kvcore/persist/recovery/log_seek.h"

#include "kvcore/base/code.h"
#include "kvcore/base/error.h"
#include "kvcore/persist/aof/segment.h"

#include <stdlib.h>

enum {
    WINDOW_BYTES = 128 << 10,
    HEAD_BYTES = 64, /* enough for a mark, and for record_peek */
    AT_LENGTH = 4,   /* in the head of a frame */
};

/* A part of the segment. */
struct window {
    struct disk_file *file;
    uint64_t offset;
    size_t len;
    char bytes[WINDOW_BYTES];
};

static int read_window(struct window *window, uint64_t offset)
{
    int64_t got = disk_read(window->file, offset, window->bytes, WINDOW_BYTES);
    window->offset = offset;
    window->len = got < 0 ? 0 : (size_t)got;
    return got < 0 ? (int)got : 0;
}

static struct bytes bytes_from(const struct window *window, size_t at)
{
    return bytes_make(window->bytes + at, window->len - at);
}

/* Moves *offset to the hint's record, if `end` reaches it and a failing disk has not lost it. */
static int take_hint(struct window *window, const struct offset_entry *hint, struct log_end end, uint64_t *offset)
{
    struct log_end place;
    size_t length;
    if (!hint || !log_end_reaches(end, hint->record))
        return 0;
    int rc = read_window(window, hint->start.offset);
    if (rc == 0 && record_peek(bytes_from(window, 0), &place, &length) == 0 && log_end_equal(place, hint->record))
        *offset = hint->start.offset;
    return rc;
}

/* Moves *offset from a frame to the last record that `end` reaches, while the indexes go up. */
static int skip_records(struct window *window, uint64_t size, struct log_end end, uint64_t *offset)
{
    struct log_end last = {0}, place;
    size_t length;
    for (uint64_t at = *offset; at < size; at += length) {
        bool has_head = at >= window->offset && at + HEAD_BYTES <= window->offset + window->len;
        int rc = has_head ? 0 : read_window(window, at);
        if (rc < 0)
            return rc;
        struct bytes frame = bytes_from(window, (size_t)(at - window->offset));
        length = frame.len >= FRAME_HEADER_BYTES ? get_u32(frame.data + AT_LENGTH) : 0;
        if (segment_is_marker_length(length) && frame.data[FRAME_HEADER_BYTES - 1] == FRAME_MARKER)
            continue;
        if (record_peek(frame, &place, &length) < 0 || place.index <= last.index || !log_end_reaches(end, place))
            break;
        last = place;
        *offset = at;
    }
    return 0;
}

int feed_seek(struct disk_file *segment, uint64_t size, const struct offset_entry *hint, struct log_end end,
              uint64_t *ret_offset)
{
    uint64_t offset = SEGMENT_HEADER_BYTES;
    if (size <= WINDOW_BYTES) { /* the caller reads so much at once */
        *ret_offset = offset;
        return 0;
    }
    struct window *window = malloc(sizeof *window);
    if (!window)
        return -ENOMEM;
    window->file = segment;
    window->offset = window->len = 0;
    int rc = take_hint(window, hint, end, &offset);
    if (rc == 0)
        rc = skip_records(window, size, end, &offset);
    free(window);
    if (rc == 0)
        *ret_offset = offset;
    return rc;
}
