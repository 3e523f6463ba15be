#include "kvcore/persist/recovery/recovery_replay.h"

#include "kvcore/base/error.h"
#include "kvcore/base/varint.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/persist/aof/salt.h"
#include "kvcore/persist/aof/segment_reader.h"
#include "kvcore/tree/mutate/apply.h"

#include <inttypes.h>
#include <stdarg.h>
#include <stdio.h>

/* Records why replay stops where record `bad_index` was expected. Returns 1. */
static int __attribute__((format(printf, 3, 4)))
stop(struct replay *replay, uint64_t bad_index, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    vsnprintf(replay->text, sizeof replay->text, format, args);
    va_end(args);
    replay->stopped = true;
    replay->bad_index = bad_index;
    return 1;
}

static int fail_inconsistent(struct replay *replay, const struct record *record, int rc)
{
    snprintf(replay->text, sizeof replay->text,
             "record %" PRIu64 " has a valid checksum, but is inconsistent with the preceding data: %s",
             record->header.index, rc == -EBADMSG ? "an effect is invalid" : error_text(rc));
    return rc == -ENOMEM ? rc : -EBADMSG;
}

/* Applies the effects, or only decodes them if there is no tree. */
static int apply_effects(struct tree *tree, const struct record *record)
{
    struct effect effect;
    size_t at = 0;
    int rc;
    while ((rc = record_next(record, &at, &effect)) > 0 && (rc = tree ? tree_apply(tree, &effect) : 0) == 0)
        continue;
    return rc;
}

static int apply(struct replay *replay, const struct record *record)
{
    struct recovery_target *target = replay->target;
    int rc =
        target && target->apply ? target->apply(target, replay->tree, record) : apply_effects(replay->tree, record);
    if (rc < 0)
        return fail_inconsistent(replay, record, rc);
    replay->index = record->header.index;
    replay->last_epoch = record->header.epoch;
    replay->time_ns = record->header.time_ns;
    replay->records++;
    return 0;
}

/* Replays one record. Returns 0 to continue, 1 if replay stops here, or a negative error. */
static int replay_record(struct replay *replay, const struct record *record)
{
    if (!epoch_can_follow(record, replay->next_index - 1))
        return stop(replay, replay->next_index, "found record %" PRIu64 " where %" PRIu64 " was expected",
                    record->header.index, replay->next_index);
    replay->next_index = record->header.index + 1;
    if (record->header.epoch > replay->epoch)
        replay->epoch = record->header.epoch;
    return record->header.index > replay->snapshot_index ? apply(replay, record) : 0;
}

/* Handles a marker or header at replay->end that reports all records up to synced_index as synced. Record offsets are
 * not remembered, so unless that record is the last one, only the log up to the previous marker counts as synced. A
 * marker proves that the records before it are synced, but not that the marker itself is. */
static void update_synced(struct replay *replay, uint64_t synced_index)
{
    struct log_offset here = {replay->first_index, replay->end};
    uint64_t last_index = replay->next_index - 1;
    if (synced_index < replay->marker_index)
        return;
    replay->synced = synced_index >= last_index ? here : replay->marker;
    replay->marker = here;
    replay->marker_index = last_index;
}

/* Adds the record that starts at replay->end to the offset index. */
static void add_offset_entry(struct replay *replay, const struct record_header *head)
{
    offset_index_add(&replay->offsets,
                     (struct offset_entry){{head->epoch, head->index}, {replay->first_index, replay->end}});
}

static void report_progress(struct replay *replay, const struct segment_reader *reader, uint64_t *reported)
{
    enum { STEP_BYTES = 1 << 20 };
    uint64_t at = segment_reader_offset(reader);
    if (!replay->progress || (at - *reported < STEP_BYTES && at < reader->size))
        return;
    *reported = at;
    replay->progress->on_progress(replay->progress, replay->done_bytes + at, replay->total_bytes);
}

static bool is_at_end(const struct replay *replay)
{
    return replay->end_index && replay->index + 1 >= replay->end_index;
}

static int read_frames(struct replay *replay, struct segment_reader *reader)
{
    struct segment_frame frame;
    uint64_t reported = 0;
    int rc;
    while ((rc = segment_reader_next(reader, &frame)) > 0) {
        rc = frame.kind == FRAME_RECORD ? replay_record(replay, &frame.record) : 0;
        if (rc != 0)
            return rc;
        if (frame.kind == FRAME_MARKER)
            update_synced(replay, frame.synced_index);
        else
            add_offset_entry(replay, &frame.record.header);
        replay->end = segment_reader_offset(reader);
        report_progress(replay, reader, &reported);
        if (is_at_end(replay))
            return 0;
    }
    if (rc == -ENODATA)
        return stop(replay, replay->next_index, "the file ends inside a record");
    if (rc == -EBADMSG)
        return stop(replay, replay->next_index, "the record is invalid");
    return rc;
}

/* Reads the segment's header, and checks that it matches the file name. */
static int check_header(struct replay *replay, struct segment_reader *reader, uint64_t first_index)
{
    struct segment_header header;
    int rc = segment_reader_header(reader, &header);
    if (rc == -ENODATA || rc == -EBADMSG)
        return stop(replay, first_index, rc == -ENODATA ? "the file ends inside its header" : "its header is invalid");
    if (rc < 0)
        return rc;
    if (header.first_index != first_index)
        return stop(replay, first_index, "its header belongs to the segment that starts at record %" PRIu64,
                    header.first_index);
    if (header.epoch > replay->epoch)
        replay->epoch = header.epoch;
    update_synced(replay, header.synced_index);
    replay->end = segment_reader_offset(reader);
    return 0;
}

static int replay_segment(struct replay *replay, uint64_t first_index)
{
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    segment_name(first_index, name);
    int rc = segment_reader_open(&reader, replay->disk, name);
    if (rc < 0)
        return rc;
    replay->first_index = first_index;
    replay->end = 0;
    rc = check_header(replay, &reader, first_index);
    if (rc == 0)
        rc = read_frames(replay, &reader);
    replay->done_bytes += reader.size;
    segment_reader_close(&reader);
    return rc;
}

/* Checks that a segment continues the previous one or, if it is the first, that it starts early enough. */
static int check_order(struct replay *replay, uint64_t first_index, bool is_first)
{
    if (is_first && first_index <= replay->snapshot_index + 1) {
        replay->next_index = first_index;
        replay->synced = replay->marker = (struct log_offset){first_index, 0};
        replay->marker_index = first_index - 1;
        return 0;
    }
    if (first_index == replay->next_index)
        return 0;
    if (first_index < replay->next_index)
        return stop(replay, replay->next_index,
                    "it should start at record %" PRIu64 ", not at %" PRIu64 ", which is in another segment",
                    replay->next_index, first_index);
    return stop(replay, replay->next_index, "records %" PRIu64 " to %" PRIu64 " before it are missing",
                replay->next_index, first_index - 1);
}

int replay_run(struct replay *replay, const uint64_t *segments, size_t from, size_t count)
{
    replay->index = replay->snapshot_index;
    replay->next_index = replay->snapshot_index + 1;
    for (size_t i = from; i < count && !is_at_end(replay); i++) {
        int rc = check_order(replay, segments[i], i == from);
        replay->segment = i;
        if (rc == 0)
            rc = replay_segment(replay, segments[i]);
        else
            replay->end = 0;
        if (rc != 0)
            return rc < 0 ? rc : 0;
    }
    return 0;
}

/* A scan of the log after an invalid frame. Frame boundaries are unknown there, so every offset is tried. Sync markers
 * are short and cheap to verify. Records are only counted, and a budget limits the bytes that are checksummed, because
 * a value can contain any number of fake headers of long records. */
struct tail_scan {
    struct bytes bytes;
    uint64_t offset; /* file offset of the first byte */
    uint64_t budget;
    /* 0 if unknown or in version 1; every marker then counts, so that synced records are never truncated */
    uint64_t salt;
    struct log_tail *tail;
};

/* If a valid frame starts at `at`, adds it to scan->tail and returns its length. Returns 0 if there is none, and for a
 * record that exceeds the remaining budget. */
static size_t try_frame(struct tail_scan *scan, size_t at)
{
    struct bytes rest = bytes_make(scan->bytes.data + at, scan->bytes.len - at);
    struct segment_frame frame;

    /* Only records are charged to the budget. Markers decide between torn and corrupt, so none may be skipped. */
    if (rest.data[8] == FRAME_RECORD) {
        uint32_t length = get_u32(rest.data + 4);
        if (length > rest.len || length > scan->budget)
            return 0;
        scan->budget -= length;
    } else if (rest.data[8] != FRAME_MARKER) {
        return 0;
    }

    if (segment_frame_read(rest, scan->offset + at, &frame) < 0)
        return 0;
    /* A stored value can imitate a marker, but no client knows the salt. */
    if (frame.kind == FRAME_MARKER && scan->salt && frame.salt != scan->salt)
        return 0;

    if (frame.kind == FRAME_RECORD)
        scan->tail->records++;
    else if (frame.synced_index > scan->tail->synced_index)
        scan->tail->synced_index = frame.synced_index;
    return frame.length;
}

static void scan_frames(struct tail_scan *scan)
{
    for (size_t at = 0; at + FRAME_HEADER_BYTES <= scan->bytes.len;) {
        size_t length = try_frame(scan, at);
        at += length ? length : 1;
    }
}

/* Adds a segment's bytes, valid records and highest synced index to *tail, from `offset` to the end of the file.
 * Invalid data is no error here. Returns -errno or -ENOMEM on failure. */
static int scan_segment(struct disk *disk, uint64_t first_index, uint64_t offset, struct log_tail *tail)
{
    enum { BUDGET_FACTOR = 64 };
    char name[LOG_NAME_BYTES];
    struct disk_file *file;
    struct segment_header header;
    struct buf bytes = {0};
    uint64_t size = 0;

    segment_name(first_index, name);
    int rc = disk_open(disk, name, 0, &file);
    if (rc < 0)
        return rc;
    rc = disk_size(file, &size);
    if (rc == 0 && size > offset)
        rc = buf_reserve(&bytes, size - offset);
    if (rc == 0 && size > offset) {
        int64_t got = disk_read(file, offset, bytes.data, size - offset);
        rc = got < 0 ? (int)got : 0;
        bytes.len = got < 0 ? 0 : (size_t)got;
    }
    disk_close(file);

    /* Like a marker, a segment's header shows how far the log had been synced. */
    if (rc == 0 && offset == 0 && segment_header_decode(buf_bytes(&bytes), &header) == 0 &&
        header.synced_index > tail->synced_index)
        tail->synced_index = header.synced_index;

    tail->bytes += bytes.len;
    struct tail_scan scan = {buf_bytes(&bytes), offset, BUDGET_FACTOR * (uint64_t)bytes.len, .tail = tail};
    if (rc == 0)
        rc = salt_find(disk, first_index, &scan.salt);
    if (rc == 0)
        scan_frames(&scan);
    buf_close(&bytes);
    return rc;
}

int replay_scan_tail(const struct replay *replay, const uint64_t *segments, size_t count, struct log_tail *ret_tail)
{
    struct log_tail tail = {0};
    for (size_t i = replay->segment; i < count; i++) {
        int rc = scan_segment(replay->disk, segments[i], i == replay->segment ? replay->end : 0, &tail);
        if (rc < 0)
            return rc;
    }
    *ret_tail = tail;
    return 0;
}
