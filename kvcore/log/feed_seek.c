#include "kvcore/log/feed_seek.h"

#include "kvcore/base/code.h"
#include "kvcore/base/error.h"
#include "kvcore/log/segment.h"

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

/* Is there a mark at `at`, and behind it a record that `end` reaches? */
static bool is_start(const struct window *window, size_t at, struct log_end end)
{
    struct segment_frame frame;
    struct log_end place;
    size_t length;
    return window->len - at > MARK_BYTES && record_peek(bytes_from(window, at + MARK_BYTES), &place, &length) == 0 &&
           log_end_reaches(end, place) && segment_frame_read(bytes_from(window, at), window->offset + at, &frame) == 0;
}

/* The offset of the last such mark in the window. 0: there is none. */
static uint64_t last_start_in(const struct window *window, struct log_end end)
{
    static const char mark[] = {MARK_BYTES, 0, 0, 0, FRAME_MARK}; /* its length and kind */
    const char *stop = window->bytes + window->len, *found;
    uint64_t offset = 0;
    for (const char *from = window->bytes + AT_LENGTH;
         from < stop && (found = memmem(from, (size_t)(stop - from), mark, sizeof mark)); from = found + 1) {
        size_t at = (size_t)(found - window->bytes) - AT_LENGTH;
        if (is_start(window, at, end))
            offset = window->offset + at;
    }
    return offset;
}

/* The windows overlap, so that each mark is in one of them together with the head behind it. */
static int find_start(struct window *window, uint64_t size, struct log_end end, uint64_t *ret_offset)
{
    uint64_t offset = 0;
    for (uint64_t to = size; !offset && to > WINDOW_BYTES; to -= WINDOW_BYTES - 2 * HEAD_BYTES) {
        int rc = read_window(window, to - WINDOW_BYTES);
        if (rc < 0)
            return rc;
        offset = last_start_in(window, end);
    }
    *ret_offset = offset ? offset : SEGMENT_HEADER_BYTES;
    return 0;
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
        length = MARK_BYTES;
        if (frame.len >= FRAME_HEAD_BYTES && frame.data[FRAME_HEAD_BYTES - 1] == FRAME_MARK &&
            get_u32(frame.data + AT_LENGTH) == MARK_BYTES)
            continue;
        if (record_peek(frame, &place, &length) < 0 || place.index <= last.index || !log_end_reaches(end, place))
            break;
        last = place;
        *offset = at;
    }
    return 0;
}

int feed_seek(struct disk_file *segment, uint64_t size, struct log_end end, uint64_t *ret_offset)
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
    int rc = find_start(window, size, end, &offset);
    if (rc == 0)
        rc = skip_records(window, size, end, &offset);
    free(window);
    if (rc == 0)
        *ret_offset = offset;
    return rc;
}
