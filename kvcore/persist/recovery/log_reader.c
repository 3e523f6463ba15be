#include "kvcore/persist/recovery/log_reader.h"

#include "kvcore/base/code.h"
#include "kvcore/base/error.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/persist/aof/segment_reader.h"
#include "kvcore/persist/recovery/log_seek.h"
#include "kvcore/persist/recovery/recovery_files.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/persist/snapshot/snapshot_reader.h"

#include <stdlib.h>

struct feed {
    struct disk *disk;
    struct disk_file *file;   /* a segment */
    uint64_t offset;          /* of the next frame in it */
    struct log_end end;       /* the last record that was read */
    struct offset_entry hint; /* for feed_open */
    /* For feed_read_parts: */
    size_t whole_bytes_max;          /* a longer record is read in parts; 0: none is */
    struct log_end large;            /* the large record at `offset` */
    size_t large_bytes, large_taken; /* its length, 0 if there is none; how much of it has been read */
};

uint64_t feed_index(const struct feed *feed) { return feed->end.index; }

void feed_close(struct feed *feed)
{
    if (!feed)
        return;
    disk_close(feed->file);
    free(feed);
}

/* --- reading on --------------------------------------------------------------------------------------------------- */

/* A piece of the segment, read to the end of a buffer. Its records are kept, and move up where marks stood in between.
 * */
struct piece {
    char *bytes;
    size_t len, at, kept;
    size_t needed; /* length of the frame at `at`, as far as is known */
};

enum found {
    FOUND_RECORD,
    FOUND_MARK,
    FOUND_PART,   /* the piece ends within the frame */
    FOUND_LATER,  /* a record that is not wanted yet */
    FOUND_LARGE,  /* a record that will be read in parts */
    FOUND_NOTHING /* no frame that could follow */
};

static enum found take_mark(struct piece *piece)
{
    size_t length = get_u32(piece->bytes + piece->at + 4);
    if (!segment_is_marker_length(length))
        return FOUND_NOTHING;
    piece->needed = length;
    if (piece->len - piece->at < length)
        return FOUND_PART;
    piece->at += length;
    return FOUND_MARK;
}

/* Only the first record of an epoch may leave out indexes. */
static bool may_follow(struct log_end place, struct log_end last)
{
    return place.index == last.index + 1 || (place.index > last.index && place.epoch > last.epoch);
}

static enum found take_frame(struct feed *feed, struct piece *piece, uint64_t until)
{
    char *frame = piece->bytes + piece->at;
    size_t left = piece->len - piece->at, length;
    struct log_end place;
    piece->needed = FRAME_HEADER_BYTES;
    if (left >= FRAME_HEADER_BYTES && frame[8] == FRAME_MARKER)
        return take_mark(piece);
    int rc = record_peek(bytes_make(frame, left), &place, &length);
    if (rc == -ENODATA)
        return FOUND_PART;
    if (rc < 0 || !may_follow(place, feed->end))
        return FOUND_NOTHING;
    if (place.index > until)
        return FOUND_LATER;
    if (feed->whole_bytes_max && length > feed->whole_bytes_max) {
        feed->large = place;
        feed->large_bytes = length;
        return FOUND_LARGE;
    }
    piece->needed = length;
    if (left < length)
        return FOUND_PART;
    if (piece->kept < piece->at)
        memmove(piece->bytes + piece->kept, frame, length);
    piece->kept += length;
    piece->at += length;
    feed->end = place;
    return FOUND_RECORD;
}

/* Reads `bytes` more of the segment, and appends the whole records among them. Returns what has ended that:
 * FOUND_RECORD if there are max_bytes, FOUND_PART if a piece of *ret_needed bytes has to be read next, FOUND_NOTHING at
 * the segment's end. -errno, -ENOMEM. */
static int read_piece(struct feed *feed, uint64_t until, size_t bytes, size_t max_bytes, struct buf *out,
                      size_t *ret_needed)
{
    int rc = buf_reserve(out, bytes);
    if (rc < 0)
        return rc;
    int64_t got = disk_read(feed->file, feed->offset, out->data + out->len, bytes);
    if (got < 0)
        return (int)got;
    struct piece piece = {.bytes = out->data + out->len, .len = (size_t)got};
    enum found found;
    do
        found = take_frame(feed, &piece, until);
    while (found == FOUND_MARK || (found == FOUND_RECORD && piece.kept < max_bytes && feed->end.index < until));
    feed->offset += piece.at;
    out->len += piece.kept;
    *ret_needed = found == FOUND_PART ? piece.needed : 0;
    return found == FOUND_PART && piece.len < bytes ? FOUND_NOTHING : (int)found;
}

/* A segment that had no record may have been replaced by another one of its name, so that is opened anew as well. */
static int open_next(struct feed *feed)
{
    char name[LOG_NAME_BYTES];
    struct disk_file *file;
    segment_name(feed->end.index + 1, name);
    int rc = disk_open(feed->disk, name, 0, &file);
    if (rc < 0)
        return rc == -ENOENT ? -ENODATA : rc;
    disk_close(feed->file);
    feed->file = file;
    feed->offset = SEGMENT_HEADER_BYTES;
    return 0;
}

/* How much to read next. A long frame is read at once, unless its length goes beyond the file, and so is wrong. 0: that
 * is the case. */
static int64_t next_piece(const struct feed *feed, size_t needed, size_t wanted)
{
    enum { LEAST_BYTES = 64 << 10, MOST_BYTES = 1 << 20 };
    uint64_t size;
    if (needed <= LEAST_BYTES)
        return wanted < LEAST_BYTES ? LEAST_BYTES : wanted < MOST_BYTES ? (int64_t)wanted : MOST_BYTES;
    int rc = disk_size(feed->file, &size);
    return rc < 0 ? rc : feed->offset + needed <= size ? (int64_t)needed : 0;
}

int feed_read(struct feed *feed, uint64_t until, size_t max_bytes, struct buf *out, uint64_t *ret_index)
{
    size_t start = out->len, needed = 0;
    bool is_next = false; /* the segment has just been opened */
    int rc = 0;
    while (rc >= 0 && feed->end.index < until && (out->len == start || out->len - start < max_bytes)) {
        size_t had = out->len, wanted = max_bytes > had - start ? max_bytes - (had - start) : 1;
        int64_t bytes = next_piece(feed, needed, had > start ? wanted : 0); /* mostly there is little */
        if (bytes > 0)
            rc = read_piece(feed, until, (size_t)bytes, wanted, out, &needed);
        else
            rc = bytes < 0 ? (int)bytes : FOUND_NOTHING;
        if (rc == FOUND_LATER || rc == FOUND_LARGE)
            break;
        is_next = is_next && out->len == had;
        if (rc == FOUND_NOTHING) {
            rc = is_next ? -ENODATA : open_next(feed);
            is_next = true;
            needed = 0;
        }
    }
    if (rc < 0 && out->len == start)
        return rc;
    *ret_index = out->len > start ? feed->end.index : 0;
    return 0;
}

static int read_part(struct feed *feed, size_t max_bytes, struct buf *out)
{
    size_t left = feed->large_bytes - feed->large_taken, bytes = left < max_bytes ? left : max_bytes;
    int rc = buf_reserve(out, bytes);
    int64_t got = rc < 0 ? rc : disk_read(feed->file, feed->offset + feed->large_taken, out->data + out->len, bytes);
    if (got < 0 || (size_t)got < bytes)
        return got < 0 ? (int)got : -ENODATA;
    out->len += bytes;
    feed->large_taken += bytes;
    if (feed->large_taken == feed->large_bytes) {
        feed->offset += feed->large_bytes;
        feed->end = feed->large;
        feed->large_bytes = feed->large_taken = 0;
    }
    return 0;
}

int feed_read_parts(struct feed *feed, uint64_t until, size_t max_bytes, struct buf *out, int64_t *ret_offset)
{
    uint64_t index = 0;
    feed->whole_bytes_max = max_bytes;
    int rc = feed->large_bytes ? 0 : feed_read(feed, until, max_bytes, out, &index);
    bool is_part = rc == 0 && index == 0 && feed->large_bytes;
    int64_t offset = is_part ? (int64_t)feed->large_taken : FEED_WHOLE;
    if (is_part)
        rc = read_part(feed, max_bytes, out);
    if (rc == 0)
        *ret_offset = offset;
    return rc;
}

/* --- where to begin ----------------------------------------------------------------------------------------------- */

/* Reads the record that follows, and goes back to its start. 1 and *ret_record, which borrows from `scratch`; 0:
 * nothing follows yet; -ENODATA: the log does not go on here; -EBADMSG: it is damaged. */
static int look_ahead(struct feed *feed, uint64_t written, struct buf *scratch, struct record *ret_record)
{
    struct log_end end = feed->end;
    uint64_t index;
    scratch->len = 0;
    int rc = feed_read(feed, written, 1, scratch, &index);
    if (rc < 0 || index == 0)
        return rc;
    feed->end = end;
    feed->offset -= scratch->len;
    rc = record_read(buf_bytes(scratch), ret_record);
    if (rc < 0)
        return -EBADMSG;
    return epoch_can_follow(ret_record, end.index) ? 1 : -EBADMSG;
}

/* Moves the reader ahead to the last record that both logs may have, so that those before it are not checked. */
static int skip_ahead(struct segment_reader *reader, const struct offset_entry *hint, struct log_end theirs,
                      struct log_end ours)
{
    const struct log_end end = {theirs.epoch, theirs.index < ours.index ? theirs.index : ours.index};
    uint64_t offset;
    int rc = feed_seek(reader->file, reader->size, hint, end, &offset);
    if (rc == 0 && offset > segment_reader_offset(reader)) {
        reader->offset = offset;
        reader->at = reader->window.len = 0;
    }
    return rc;
}

/* Searches a segment for the last record that a log which ends at `theirs` may have, and leaves the feed behind it. 1;
 * 0: the segment has none; -EBADMSG: that cannot be told, because the segment is damaged. */
static int search_segment(struct feed *feed, uint64_t first_index, struct log_end theirs, struct log_end ours)
{
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    struct segment_header header;
    struct segment_frame frame;
    bool found = false;
    segment_name(first_index, name);
    int rc = segment_reader_open(&reader, feed->disk, name);
    if (rc < 0)
        return rc;
    rc = segment_reader_header(&reader, &header);
    if (rc >= 0)
        rc = skip_ahead(&reader, feed->hint.start.segment == first_index ? &feed->hint : NULL, theirs, ours);
    while (rc >= 0 && !(found && feed->end.index == ours.index) && (rc = segment_reader_next(&reader, &frame)) > 0) {
        if (frame.kind == FRAME_MARKER)
            continue;
        struct log_end place = {frame.record.head.epoch, frame.record.head.index};
        if (!log_end_reaches(theirs, place))
            break;
        found = true;
        feed->end = place;
        feed->offset = segment_reader_offset(&reader);
    }
    if (rc >= 0 && found) {
        disk_close(feed->file);
        feed->file = reader.file;
        reader.file = NULL;
    }
    segment_reader_close(&reader);
    return rc == -ENODATA ? -EBADMSG : rc < 0 ? rc : found;
}

/* Is the first record of the segment behind `theirs` of the same epoch, but not its first? Then that record follows. */
static int follows_in_epoch(struct feed *feed, struct log_end theirs, struct log_end ours, struct buf *scratch)
{
    struct record record = {0};
    uint64_t before;
    feed->end = theirs;
    int rc = open_next(feed);
    if (rc == 0)
        rc = look_ahead(feed, ours.index, scratch, &record);
    return rc <= 0 ? rc : record.head.epoch == theirs.epoch && !epoch_is_first_record(&record, &before);
}

/* Leaves the feed behind the last record that both logs have, if that is certain. 1; 0: there is none. */
static int search(struct feed *feed, const struct recovery_files *files, struct log_end theirs, struct log_end ours,
                  struct buf *scratch)
{
    struct record record = {0};
    int rc = 0;
    for (size_t i = files->segment_count; rc == 0 && i-- > 0;)
        if (files->segments[i] <= theirs.index && files->segments[i] <= ours.index)
            rc = search_segment(feed, files->segments[i], theirs, ours);
    if (rc <= 0)
        return rc;
    rc = look_ahead(feed, ours.index, scratch, &record);
    /* Only a log with a later epoch may have others cut. */
    return rc < 0 ? rc : log_end_equal(feed->end, theirs) || theirs.epoch < ours.epoch;
}

/* The last record in a snapshot. */
static int snapshot_end_of(struct disk *disk, uint64_t index, struct log_end *ret_end)
{
    char name[LOG_NAME_BYTES];
    struct snapshot_reader reader;
    struct log_corruption damage = {0};
    snapshot_name(index, name);
    int rc = snapshot_reader_open(&reader, disk, name, &damage);
    if (rc < 0)
        return rc;
    *ret_end = (struct log_end){reader.header.epoch, reader.header.index};
    snapshot_reader_close(&reader);
    return 0;
}

/* The segments say nothing of the record before the first one. A snapshot that ends there does. Leaves the feed behind
 * the newest one that the replica can have as well, if it certainly has no more than that. 1; 0. */
static int search_snapshots(struct feed *feed, const struct recovery_files *files, struct log_end theirs,
                            struct log_end ours, struct buf *scratch)
{
    struct log_end end = {0};
    struct record record = {0};
    int rc = 0;
    for (size_t i = files->snapshot_count; rc == 0 && end.index == 0 && i-- > 0;)
        if (files->snapshots[i] <= theirs.index) {
            rc = snapshot_end_of(feed->disk, files->snapshots[i], &end);
            end = log_end_reaches(theirs, end) ? end : (struct log_end){0};
        }
    if (rc < 0 || end.index == 0)
        return rc;
    feed->end = end;
    rc = open_next(feed);
    if (rc == 0)
        rc = look_ahead(feed, ours.index, scratch, &record);
    if (rc < 0 || log_end_equal(end, theirs))
        return rc < 0 ? rc : 1;
    const struct log_end next = {record.head.epoch, record.head.index};
    return rc > 0 && !log_end_reaches(theirs, next) && theirs.epoch < ours.epoch;
}

/* A segment that is gone or damaged, or does not go on, proves nothing. */
static int proven(int rc) { return rc == -ENOENT || rc == -ENODATA || rc == -EBADMSG ? 0 : rc; }

/* Leaves the feed behind the last record that both logs have. 1; 0: that cannot be told. */
static int find_common(struct feed *feed, struct log_end theirs, struct log_end ours)
{
    struct recovery_files files = {0};
    struct buf scratch = {0};
    int rc = recovery_files_list(feed->disk, true, true, &files);
    if (rc == 0)
        rc = proven(follows_in_epoch(feed, theirs, ours, &scratch));
    if (rc == 0)
        rc = proven(search(feed, &files, theirs, ours, &scratch));
    if (rc == 0)
        rc = proven(search_snapshots(feed, &files, theirs, ours, &scratch));
    recovery_files_close(&files);
    buf_close(&scratch);
    return rc;
}

int feed_open(struct disk *disk, struct log_end theirs, struct log_end ours, const struct offset_entry *hint,
              struct feed **ret_feed, enum feed_start *ret_start, struct log_end *ret_common)
{
    if (theirs.epoch > ours.epoch || (theirs.epoch == ours.epoch && theirs.index > ours.index))
        return -ESTALE;
    struct feed *feed = calloc(1, sizeof *feed);
    if (!feed)
        return -ENOMEM;
    feed->disk = disk;
    if (hint)
        feed->hint = *hint;
    int rc = theirs.index ? find_common(feed, theirs, ours) : 0;
    if (rc > 0 && log_end_equal(feed->end, theirs)) {
        *ret_feed = feed;
        *ret_start = FEED_GOES_ON;
        return 0;
    }
    if (rc > 0)
        *ret_common = feed->end;
    if (rc >= 0)
        *ret_start = rc > 0 ? FEED_CUTS : FEED_COPIES;
    feed_close(feed);
    return rc < 0 ? rc : 0;
}
