#include "kvcore/persist/recovery/log_reader.h"

#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/persist/aof/segment_reader.h"
#include "kvcore/persist/recovery/log_seek.h"
#include "kvcore/persist/recovery/recovery_files.h"
#include "kvcore/persist/snapshot/snapshot.h"
#include "kvcore/persist/snapshot/snapshot_reader.h"

#include <stdlib.h>

struct log_reader {
    struct disk *disk;
    struct disk_file *file;    /* the segment being read */
    uint64_t offset;           /* file offset of the next frame */
    struct log_end end;        /* the last record that was read */
    uint32_t common_checksum;  /* see log_reader_checksum */
    struct offset_entry entry; /* where log_reader_open starts its search */
    bool is_cached_only;
    /* Used by log_reader_read_parts. */
    size_t whole_bytes_max;         /* larger records are read in parts; 0 for no limit */
    struct log_end large;           /* the large record at `offset` */
    size_t large_bytes, large_read; /* its length (0 if there is none), and how much of it has been read */
};

uint64_t log_reader_index(const struct log_reader *reader) { return reader->end.index; }

uint32_t log_reader_checksum(const struct log_reader *reader) { return reader->common_checksum; }

void log_reader_close(struct log_reader *reader)
{
    if (!reader)
        return;
    disk_close(reader->file);
    free(reader);
}

/* --- reading --- */

void log_reader_set_cached_only(struct log_reader *reader, bool is_cached_only)
{
    reader->is_cached_only = is_cached_only;
}

static int64_t read_at(const struct log_reader *reader, uint64_t offset, void *bytes, size_t length)
{
    return (reader->is_cached_only ? disk_read_cached : disk_read)(reader->file, offset, bytes, length);
}

/* Part of a segment, read into the end of the output buffer. Its records are compacted in place to remove the sync
 * markers. */
struct read_batch {
    char *bytes;
    size_t len, at, kept;
    size_t needed; /* bytes needed for the frame at `at`, as far as known */
};

enum scan_result {
    FOUND_RECORD,
    FOUND_MARKER,
    FOUND_PARTIAL, /* the batch ends inside the frame */
    FOUND_LATER,   /* a record after `until` */
    FOUND_LARGE,   /* a record that will be read in parts */
    FOUND_NOTHING  /* no frame that can follow the last record */
};

static enum scan_result skip_marker(struct read_batch *batch)
{
    size_t length = get_u32(batch->bytes + batch->at + 4);
    if (!segment_is_marker_length(length))
        return FOUND_NOTHING;
    batch->needed = length;
    if (batch->len - batch->at < length)
        return FOUND_PARTIAL;
    batch->at += length;
    return FOUND_MARKER;
}

/* Only the first record of an epoch may skip indexes. */
static bool can_follow(struct log_end position, struct log_end last)
{
    return position.index == last.index + 1 || (position.index > last.index && position.epoch > last.epoch);
}

/* Examines the frame at batch->at. Consumes it only if it is a sync marker, or the complete next record. */
static enum scan_result scan_frame(struct log_reader *reader, struct read_batch *batch, uint64_t until)
{
    char *frame = batch->bytes + batch->at;
    size_t left = batch->len - batch->at, length;
    struct log_end position;

    batch->needed = FRAME_HEADER_BYTES;
    if (left >= FRAME_HEADER_BYTES && frame[8] == FRAME_MARKER)
        return skip_marker(batch);

    /* Only the header is decoded. The replica verifies the checksum. */
    int rc = record_peek(bytes_make(frame, left), &position, &length);
    if (rc == -ENODATA)
        return FOUND_PARTIAL;
    if (rc < 0 || !can_follow(position, reader->end))
        return FOUND_NOTHING;
    if (position.index > until)
        return FOUND_LATER;

    /* This precedes the test for a partial frame, so that a large record is never read into memory as a whole. */
    if (reader->whole_bytes_max && length > reader->whole_bytes_max) {
        reader->large = position;
        reader->large_bytes = length;
        return FOUND_LARGE;
    }
    batch->needed = length;
    if (left < length)
        return FOUND_PARTIAL;

    /* Close the gap that skipped markers have left. */
    if (batch->kept < batch->at)
        memmove(batch->bytes + batch->kept, frame, length);
    batch->kept += length;
    batch->at += length;
    reader->end = position;
    return FOUND_RECORD;
}

/* Reads `bytes` more of the segment, and appends the complete records among them. Returns why it stopped: FOUND_RECORD
 * at max_bytes or `until`, FOUND_PARTIAL if the next read needs *ret_needed bytes, FOUND_NOTHING at the end of the
 * segment, FOUND_LATER or FOUND_LARGE. Returns -errno or -ENOMEM on failure. */
static int read_batch(struct log_reader *reader, uint64_t until, size_t bytes, size_t max_bytes, struct buf *out,
                      size_t *ret_needed)
{
    int rc = buf_reserve(out, bytes);
    if (rc < 0)
        return rc;
    int64_t got = read_at(reader, reader->offset, out->data + out->len, bytes);
    if (got < 0)
        return (int)got;
    struct read_batch batch = {.bytes = out->data + out->len, .len = (size_t)got};
    enum scan_result found;
    do
        found = scan_frame(reader, &batch, until);
    while (found == FOUND_MARKER || (found == FOUND_RECORD && batch.kept < max_bytes && reader->end.index < until));
    reader->offset += batch.at;
    out->len += batch.kept;
    *ret_needed = found == FOUND_PARTIAL ? batch.needed : 0;
    return found == FOUND_PARTIAL && batch.len < bytes ? FOUND_NOTHING : (int)found;
}

/* Opens the segment that starts with the next record. This may reopen the current name, because an empty segment can be
 * replaced by a new file of the same name. */
static int open_next(struct log_reader *reader)
{
    char name[LOG_NAME_BYTES];
    struct disk_file *file;
    segment_name(reader->end.index + 1, name);
    int rc = disk_open(reader->disk, name, 0, &file);
    if (rc < 0)
        return rc == -ENOENT ? -ENODATA : rc;
    disk_close(reader->file);
    reader->file = file;
    reader->offset = SEGMENT_HEADER_BYTES;
    return 0;
}

/* Returns the size of the next read. A large frame is read in one call. Returns 0 if its length exceeds the file and is
 * therefore corrupt. */
static int64_t next_read_bytes(const struct log_reader *reader, size_t needed, size_t wanted)
{
    enum { BATCH_BYTES_MIN = 64 << 10, BATCH_BYTES_MAX = 1 << 20 };
    uint64_t size;
    if (needed <= BATCH_BYTES_MIN)
        return wanted < BATCH_BYTES_MIN   ? BATCH_BYTES_MIN
               : wanted < BATCH_BYTES_MAX ? (int64_t)wanted
                                          : BATCH_BYTES_MAX;
    int rc = disk_size(reader->file, &size);
    return rc < 0 ? rc : reader->offset + needed <= size ? (int64_t)needed : 0;
}

int log_reader_read(struct log_reader *reader, uint64_t until, size_t max_bytes, struct buf *out, uint64_t *ret_index)
{
    const size_t start = out->len;
    size_t needed = 0;           /* the length of a frame that the last batch has only in part */
    bool is_new_segment = false; /* this call has opened the segment, and has read no record from it */
    int rc = 0;

    while (rc >= 0 && reader->end.index < until) {
        /* The first record is read whatever max_bytes is, so that the caller always makes progress. */
        size_t done_bytes = out->len - start;
        if (done_bytes && done_bytes >= max_bytes)
            break;

        /* The first batch is small, because usually little is new. */
        size_t wanted = max_bytes > done_bytes ? max_bytes - done_bytes : 1;
        int64_t bytes = next_read_bytes(reader, needed, done_bytes ? wanted : 0);
        if (bytes > 0)
            rc = read_batch(reader, until, (size_t)bytes, wanted, out, &needed);
        else
            rc = bytes < 0 ? (int)bytes : FOUND_NOTHING;
        if (rc == FOUND_LATER || rc == FOUND_LARGE)
            break;
        if (out->len - start > done_bytes)
            is_new_segment = false;

        /* The next record has been written, but is not in this segment, so it must start another one. If that one lacks
         * it too, the log has a gap, and open_next would open the same file forever. */
        if (rc == FOUND_NOTHING) {
            rc = is_new_segment ? -ENODATA : open_next(reader);
            is_new_segment = true;
            needed = 0;
        }
    }

    /* The reader has advanced past the records in `out`, so an error must not discard them. If the error persists, the
     * next call returns it. */
    bool has_records = out->len > start;
    if (rc < 0 && !has_records)
        return rc;
    *ret_index = has_records ? reader->end.index : 0;
    return 0;
}

static int read_part(struct log_reader *reader, size_t max_bytes, struct buf *out)
{
    size_t left = reader->large_bytes - reader->large_read, bytes = left < max_bytes ? left : max_bytes;
    int rc = buf_reserve(out, bytes);
    int64_t got = rc < 0 ? rc : read_at(reader, reader->offset + reader->large_read, out->data + out->len, bytes);
    if (got < 0 || (size_t)got < bytes)
        return got < 0 ? (int)got : -ENODATA;
    out->len += bytes;
    reader->large_read += bytes;
    if (reader->large_read == reader->large_bytes) {
        reader->offset += reader->large_bytes;
        reader->end = reader->large;
        reader->large_bytes = reader->large_read = 0;
    }
    return 0;
}

int log_reader_read_parts(struct log_reader *reader, uint64_t until, size_t max_bytes, struct buf *out,
                          int64_t *ret_offset)
{
    uint64_t index = 0;
    reader->whole_bytes_max = max_bytes;
    int rc = reader->large_bytes ? 0 : log_reader_read(reader, until, max_bytes, out, &index);
    bool is_part = rc == 0 && index == 0 && reader->large_bytes;
    int64_t offset = is_part ? (int64_t)reader->large_read : LOG_READER_WHOLE;
    if (is_part)
        rc = read_part(reader, max_bytes, out);
    if (rc == 0)
        *ret_offset = offset;
    return rc;
}

/* --- finding the common record --- */

/* Reads and verifies the next record without consuming it. Returns 1 and sets *ret_record, which borrows from
 * `scratch`, or returns 0 if there is no next record yet. Returns -ENODATA if the log has a gap here, and -EBADMSG if
 * it is corrupt. */
static int peek_next(struct log_reader *reader, uint64_t written, struct buf *scratch, struct record *ret_record)
{
    struct log_end end = reader->end;
    uint64_t index;
    scratch->len = 0;
    int rc = log_reader_read(reader, written, 1, scratch, &index);
    if (rc < 0 || index == 0)
        return rc;
    reader->end = end;
    reader->offset -= scratch->len;
    rc = record_read(buf_bytes(scratch), ret_record);
    if (rc < 0)
        return -EBADMSG;
    return epoch_can_follow(ret_record, end.index) ? 1 : -EBADMSG;
}

/* Seeks to the last record that can be in both logs, so that the earlier records need not be verified. */
static int seek_segment(struct segment_reader *segment, const struct offset_entry *entry, struct log_end theirs,
                        struct log_end ours)
{
    const struct log_end end = {theirs.epoch, theirs.index < ours.index ? theirs.index : ours.index};
    uint64_t offset;
    int rc = log_seek(segment->file, segment->size, entry, end, &offset);
    if (rc == 0 && offset > segment_reader_offset(segment))
        segment_reader_seek(segment, offset);
    return rc;
}

/* Searches a segment for the last record that a log ending at `theirs` can contain, and positions the reader after it.
 * Returns 1 if found, 0 if the segment has none, and -EBADMSG if corruption prevents a result. */
static int search_segment(struct log_reader *reader, uint64_t first_index, struct log_end theirs, struct log_end ours)
{
    char name[LOG_NAME_BYTES];
    struct segment_reader segment;
    struct segment_header header;
    struct segment_frame frame;
    bool found = false;

    segment_name(first_index, name);
    int rc = segment_reader_open(&segment, reader->disk, name);
    if (rc < 0)
        return rc;
    rc = segment_reader_header(&segment, &header);
    if (rc >= 0)
        rc = seek_segment(&segment, reader->entry.start.segment == first_index ? &reader->entry : NULL, theirs, ours);

    /* Stop at our last written record: the store's thread may be appending after it, so the next frame may be
     * incomplete. */
    while (rc >= 0 && !(found && reader->end.index == ours.index) && (rc = segment_reader_next(&segment, &frame)) > 0) {
        if (frame.kind == FRAME_MARKER)
            continue;
        struct log_end position = {frame.record.header.epoch, frame.record.header.index};
        if (!log_end_reaches(theirs, position))
            break;

        found = true;
        reader->end = position;
        reader->offset = segment_reader_offset(&segment);
        reader->common_checksum = get_u32(segment_reader_bytes(&segment, &frame).data);
    }

    /* The reader takes the open file, so it can continue even if the segment is removed meanwhile. */
    if (rc >= 0 && found) {
        disk_close(reader->file);
        reader->file = segment.file;
        segment.file = NULL;
    }
    segment_reader_close(&segment);

    /* The scan has not passed the written records, so a file that ends inside a frame is corrupt. */
    return rc == -ENODATA ? -EBADMSG : rc < 0 ? rc : found;
}

/* Returns 1 if a segment starts directly after `theirs` with a record that continues the same epoch, which proves that
 * the logs match. */
static int continues_epoch(struct log_reader *reader, struct log_end theirs, struct log_end ours, struct buf *scratch)
{
    struct record record = {0};
    uint64_t before;
    reader->end = theirs;
    int rc = open_next(reader);
    if (rc == 0)
        rc = peek_next(reader, ours.index, scratch, &record);
    return rc <= 0 ? rc : record.header.epoch == theirs.epoch && !epoch_is_first_record(&record, &before);
}

/* Positions the reader after the last record that both logs are certain to have. Returns 1, or 0 if there is none. */
static int search_segments(struct log_reader *reader, const struct recovery_files *files, struct log_end theirs,
                           struct log_end ours, struct buf *scratch)
{
    struct record record = {0};
    int rc = 0;
    for (size_t i = files->segment_count; rc == 0 && i-- > 0;)
        if (files->segments[i] <= theirs.index && files->segments[i] <= ours.index)
            rc = search_segment(reader, files->segments[i], theirs, ours);
    if (rc <= 0)
        return rc;
    rc = peek_next(reader, ours.index, scratch, &record);
    /* Only a log with a later epoch may make a replica truncate. */
    return rc < 0 ? rc : log_end_equal(reader->end, theirs) || theirs.epoch < ours.epoch;
}

/* Reads the position of a snapshot's last record. */
static int snapshot_end_of(struct disk *disk, uint64_t index, struct log_end *ret_end)
{
    char name[LOG_NAME_BYTES];
    struct snapshot_reader reader;
    struct log_corruption corruption = {0};
    snapshot_name(index, name);
    int rc = snapshot_reader_open(&reader, disk, name, &corruption);
    if (rc < 0)
        return rc;
    *ret_end = (struct log_end){reader.header.epoch, reader.header.index};
    snapshot_reader_close(&reader);
    return 0;
}

/* Handles a common record that precedes the oldest segment, and that only a snapshot can identify. Positions the reader
 * after the newest snapshot that the replica's log can contain, if the logs are certain to share no later record.
 * Returns 1 if so, 0 if not, and a negative error if the snapshot or the log after it is missing or unreadable. */
static int search_snapshots(struct log_reader *reader, const struct recovery_files *files, struct log_end theirs,
                            struct log_end ours, struct buf *scratch)
{
    struct log_end end = {0};
    struct record record = {0};
    int rc = 0;

    /* A snapshot's name has only its index. The epoch is in its header. */
    for (size_t i = files->snapshot_count; rc == 0 && end.index == 0 && i-- > 0;)
        if (files->snapshots[i] <= theirs.index) {
            rc = snapshot_end_of(reader->disk, files->snapshots[i], &end);
            end = log_end_reaches(theirs, end) ? end : (struct log_end){0};
        }
    if (rc < 0 || end.index == 0)
        return rc;

    /* The snapshot is of use only if a segment continues directly after it. */
    reader->end = end;
    reader->common_checksum = 0;
    rc = open_next(reader);
    if (rc == 0)
        rc = peek_next(reader, ours.index, scratch, &record);
    if (rc < 0)
        return rc;
    if (log_end_equal(end, theirs))
        return 1;

    /* The replica has later records. They have diverged only if it cannot have our next record, and only a log with a
     * later epoch may make it truncate them. */
    const struct log_end next = {record.header.epoch, record.header.index};
    bool has_diverged = rc > 0 && !log_end_reaches(theirs, next);
    return has_diverged && theirs.epoch < ours.epoch;
}

/* A missing, corrupt or discontinuous segment proves nothing, and counts as "not found". So does one that
 * is still unreadable in a retry, because the replica would otherwise reconnect without end. */
static int ignore_unusable(int rc, bool is_retry)
{
    return rc == -ENOENT || rc == -ENODATA || rc == -EBADMSG || (rc == -EIO && is_retry) ? 0 : rc;
}

/* Positions the reader after the last record that both logs have. Returns 1, or 0 if that record cannot be
 * determined. */
static int find_common(struct log_reader *reader, struct log_end theirs, struct log_end ours, bool is_retry)
{
    struct recovery_files files = {0};
    struct buf scratch = {0};
    int rc = recovery_files_list(reader->disk, &files);
    if (rc == 0)
        rc = ignore_unusable(continues_epoch(reader, theirs, ours, &scratch), is_retry);
    if (rc == 0)
        rc = ignore_unusable(search_segments(reader, &files, theirs, ours, &scratch), is_retry);
    if (rc == 0)
        rc = ignore_unusable(search_snapshots(reader, &files, theirs, ours, &scratch), is_retry);
    recovery_files_close(&files);
    buf_close(&scratch);
    return rc;
}

int log_reader_open(struct disk *disk, struct log_end theirs, struct log_end ours, const struct offset_entry *entry,
                    struct log_reader **ret_reader, enum catchup *ret_catchup, struct log_end *ret_common)
{
    /* Only a log with a later epoch may make a replica discard records, whether by truncation or by a full sync. */
    bool is_replica_ahead = theirs.epoch > ours.epoch || (theirs.epoch == ours.epoch && theirs.index > ours.index);
    if (is_replica_ahead)
        return -ESTALE;

    struct log_reader *reader = calloc(1, sizeof *reader);
    if (!reader)
        return -ENOMEM;
    reader->disk = disk;
    if (entry)
        reader->entry = *entry;

    /* An empty replica needs a full sync, because the log lacks the store's initial state. */
    int rc = theirs.index ? find_common(reader, theirs, ours, false) : 0;
    if (rc == -EIO) /* a transient error must not cause a full sync */
        rc = find_common(reader, theirs, ours, true);

    bool has_common = rc > 0;
    if (has_common && log_end_equal(reader->end, theirs)) {
        *ret_reader = reader;
        *ret_catchup = CATCHUP_CONTINUE;
        return 0;
    }

    if (has_common)
        *ret_common = reader->end;
    if (rc >= 0)
        *ret_catchup = has_common ? CATCHUP_TRUNCATE : CATCHUP_FULL_SYNC;
    log_reader_close(reader);
    return rc < 0 ? rc : 0;
}
