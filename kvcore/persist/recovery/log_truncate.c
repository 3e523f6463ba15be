/* A truncation has four steps:
 *
 *    find_snapshot     finds the newest valid snapshot that is kept
 *    find_divergence   reads the log after it, up to the first divergent record
 *    save_tail         copies all records from there on to the `cutting-` file
 *    finish            removes them: whole snapshots and segments, and the tail of one segment
 *
 * Only the last step modifies the store. It needs nothing but the index in the file's name, so it can be repeated after
 * a crash at any point. log_truncate_after needs no snapshot, and searches only one segment.
 */
#include "kvcore/persist/recovery/log_truncate.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/persist/aof/file_index.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/aof/segment_reader.h"
#include "kvcore/persist/recovery/recovery_files.h"
#include "kvcore/persist/recovery/recovery_plan.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <inttypes.h>
#include <stdio.h>

#define PENDING_PREFIX "cutting-"
#define FINAL_PREFIX   "cut-"

/* --- names -------------------------------------------------------------------------------------------------------- */

static void pending_name(uint64_t index, char name[LOG_NAME_BYTES])
{
    snprintf(name, LOG_NAME_BYTES, PENDING_PREFIX "%020" PRIu64 ".aof", index);
}

static void final_name(uint64_t index, unsigned nth, char name[LOG_NAME_BYTES])
{
    if (nth == 1)
        snprintf(name, LOG_NAME_BYTES, FINAL_PREFIX "%020" PRIu64 ".aof", index);
    else
        snprintf(name, LOG_NAME_BYTES, FINAL_PREFIX "%020" PRIu64 "-%u.aof", index, nth);
}

static bool is_pending_name(const char *name, uint64_t *ret_index)
{
    return file_index_parse(name, pending_name, ret_index);
}

bool log_truncate_index_of(const char *name, uint64_t *ret_index)
{
    char canonical[LOG_NAME_BYTES];
    uint64_t index;
    unsigned nth = 1;
    if (is_pending_name(name, ret_index))
        return true;
    if (sscanf(name, FINAL_PREFIX "%" SCNu64 "-%u.aof", &index, &nth) < 1)
        return false;
    final_name(index, nth, canonical);
    if (strcmp(name, canonical) != 0)
        return false;
    *ret_index = index;
    return true;
}

/* --- finding the divergence --- */

struct truncation {
    struct disk *disk;
    struct log_end end;
    struct recovery_files files;
    struct log_end last;       /* last record that is kept */
    size_t segment;            /* index in `files` of the segment with the first divergent record */
    struct offset_entry entry; /* a record that is kept, before which its segment need not be read; or zeros */
};

/* Reads the header of a segment, and skips to `entry` if that is in the same segment. */
static int start_reading(struct segment_reader *reader, uint64_t first_index, const struct offset_entry *entry)
{
    struct segment_header header;
    int rc = segment_reader_header(reader, &header);
    if (rc >= 0 && entry->start.segment == first_index)
        segment_reader_seek(reader, entry->start.offset);
    return rc;
}

static int find_snapshot(struct truncation *truncation)
{
    for (size_t i = truncation->files.snapshot_count; i-- > 0;) {
        char name[LOG_NAME_BYTES];
        struct snapshot_info info;
        struct log_corruption corruption;
        if (truncation->files.snapshots[i] > truncation->end.index)
            continue;
        snapshot_name(truncation->files.snapshots[i], name);
        int rc = snapshot_check(truncation->disk, name, NULL, &info, &corruption);
        if (rc < 0 && rc != -EBADMSG)
            return rc;
        struct log_end position = {info.epoch, info.index};
        if (rc == 0 && log_end_reaches(truncation->end, position)) {
            truncation->last = position;
            return 0;
        }
    }
    return 0;
}

/* Returns 1 if the first divergent record is in this segment, and otherwise 0. *last_index tracks the preceding
 * record. */
static int search_segment(struct truncation *truncation, uint64_t first_index, uint64_t *last_index)
{
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    struct segment_frame frame;
    segment_name(first_index, name);
    int rc = segment_reader_open(&reader, truncation->disk, name);
    if (rc < 0)
        return rc;
    rc = start_reading(&reader, first_index, &truncation->entry);
    while (rc >= 0 && (rc = segment_reader_next(&reader, &frame)) > 0) {
        const struct record_header *head = &frame.record.header;
        const struct log_end position = {head->epoch, head->index};
        if (frame.kind == FRAME_MARKER)
            continue;
        if (!epoch_can_follow(&frame.record, *last_index))
            rc = -EBADMSG;
        else if (!log_end_reaches(truncation->end, position))
            break;
        *last_index = position.index;
        if (position.index > truncation->last.index)
            truncation->last = position;
    }
    segment_reader_close(&reader);
    return rc;
}

/* Returns 1 if there is a divergent record, 0 if there is none, and -ENODATA if the log has a gap before it. */
static int find_divergence(struct truncation *truncation)
{
    const struct recovery_files *files = &truncation->files;
    size_t at = recovery_plan_first_segment(files->segments, files->segment_count, truncation->last.index);
    uint64_t last_index = at < files->segment_count ? files->segments[at] - 1 : 0;
    int rc = last_index > truncation->last.index ? -ENODATA : 0;
    for (; rc == 0 && at < files->segment_count; at++) {
        truncation->segment = at;
        rc = files->segments[at] == last_index + 1 ? search_segment(truncation, files->segments[at], &last_index)
                                                   : -ENODATA;
    }
    if (rc == 0 && files->snapshot_count && files->snapshots[files->snapshot_count - 1] > truncation->last.index)
        return -ENODATA; /* a snapshot has later records that the log lacks */
    return rc == -EBADMSG ? -ENODATA : rc;
}

/* Finds the record after truncation->last. Returns -ENODATA if it is missing, or the log before it is corrupt. */
static int find_successor(struct truncation *truncation)
{
    const struct recovery_files *files = &truncation->files;
    const struct offset_entry *entry = &truncation->entry;
    truncation->segment = recovery_plan_first_segment(files->segments, files->segment_count, truncation->end.index);
    if (truncation->segment >= files->segment_count)
        return -ENODATA;
    uint64_t first_index = files->segments[truncation->segment];
    uint64_t last_index = (entry->start.segment == first_index ? entry->record.index : first_index) - 1;
    int rc = search_segment(truncation, first_index, &last_index);
    if (rc < 0 && rc != -EBADMSG)
        return rc;
    return rc > 0 && last_index == truncation->end.index ? 0 : -ENODATA;
}

/* --- saving the tail --- */

struct tail_file {
    struct disk_file *file;
    uint64_t offset;
    struct buf pending;
};

static int write_pending(struct tail_file *tail)
{
    int rc = disk_write(tail->file, tail->offset, tail->pending.data, tail->pending.len);
    tail->offset += tail->pending.len;
    tail->pending.len = 0;
    return rc;
}

/* Copies a segment's divergent records, up to its end or the first corruption. */
static int save_segment(const struct truncation *truncation, uint64_t first_index, struct tail_file *tail)
{
    enum { PENDING_BYTES = 1 << 20 };
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    struct segment_frame frame;

    segment_name(first_index, name);
    int rc = segment_reader_open(&reader, truncation->disk, name);
    if (rc < 0)
        return rc;

    int write_rc = 0;
    rc = start_reading(&reader, first_index, &truncation->entry);
    while (rc >= 0 && write_rc == 0 && (rc = segment_reader_next(&reader, &frame)) > 0) {
        /* A sync marker is valid only at its own offset (segment.h), so it is not copied. */
        const struct bytes bytes = segment_reader_bytes(&reader, &frame);
        if (frame.kind == FRAME_MARKER || frame.record.header.index <= truncation->last.index)
            continue;
        write_rc = buf_append(&tail->pending, bytes.data, bytes.len);
        if (write_rc == 0 && tail->pending.len >= PENDING_BYTES)
            write_rc = write_pending(tail);
    }
    segment_reader_close(&reader);
    if (write_rc < 0)
        return write_rc;

    /* These records are being discarded, so corruption among them must not prevent the truncation. */
    bool is_corrupt = rc == -EBADMSG || rc == -ENODATA;
    return is_corrupt ? 0 : rc;
}

static int save_records(const struct truncation *truncation, struct tail_file *tail)
{
    const struct segment_header header = {.epoch = truncation->end.epoch, .first_index = truncation->last.index + 1};
    char bytes[SEGMENT_HEADER_BYTES];
    segment_header_encode(&header, bytes);
    int rc = buf_append(&tail->pending, bytes, sizeof bytes);
    for (size_t i = truncation->segment; rc == 0 && i < truncation->files.segment_count; i++)
        rc = save_segment(truncation, truncation->files.segments[i], tail);
    if (rc == 0)
        rc = write_pending(tail);
    return rc < 0 ? rc : disk_sync(tail->file);
}

static int save_tail(const struct truncation *truncation)
{
    char name[LOG_NAME_BYTES], tmp_name[LOG_NAME_BYTES + 4];
    struct tail_file tail = {0};
    pending_name(truncation->last.index + 1, name);
    snprintf(tmp_name, sizeof tmp_name, "%s.tmp", name);
    int rc = disk_open(truncation->disk, tmp_name, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, &tail.file);
    if (rc < 0)
        return rc;
    rc = save_records(truncation, &tail);
    disk_close(tail.file);
    buf_close(&tail.pending);
    if (rc == 0)
        rc = disk_rename(truncation->disk, tmp_name, name);
    else
        (void)disk_remove(truncation->disk, tmp_name);
    return rc < 0 ? rc : disk_sync_names(truncation->disk);
}

/* --- truncating --- */

/* Sets *ret_end to the offset after the last record before `index`, or to 0 if nothing follows that record. What
 * follows may be corrupt, because a power loss may have interrupted an earlier attempt. */
static int find_end(struct segment_reader *reader, uint64_t first_index, uint64_t index,
                    const struct offset_entry *entry, uint64_t *ret_end)
{
    struct segment_frame frame;
    uint64_t last_index = 0;
    int rc = start_reading(reader, first_index, entry);
    *ret_end = 0;
    while (rc >= 0 && (rc = segment_reader_next(reader, &frame)) > 0) {
        if (frame.kind == FRAME_MARKER)
            continue;
        if (frame.record.header.index >= index) {
            *ret_end = segment_reader_offset(reader) - frame.length;
            return 0;
        }
        last_index = frame.record.header.index;
    }
    if (rc != -EBADMSG && rc != -ENODATA)
        return rc;
    if (last_index + 1 == index)
        *ret_end = segment_reader_offset(reader);
    return 0;
}

/* Truncates a segment before the record `index`. */
static int truncate_segment(struct disk *disk, uint64_t first_index, uint64_t index, const struct offset_entry *entry)
{
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    struct disk_file *file;
    uint64_t end;
    segment_name(first_index, name);
    int rc = segment_reader_open(&reader, disk, name);
    if (rc < 0)
        return rc;
    rc = find_end(&reader, first_index, index, entry, &end);
    segment_reader_close(&reader);
    if (rc < 0 || end == 0)
        return rc;
    rc = disk_open(disk, name, DISK_WRITE, &file);
    if (rc < 0)
        return rc;
    rc = disk_truncate(file, end);
    if (rc == 0)
        rc = disk_sync(file);
    disk_close(file);
    return rc;
}

/* Removes all records from `index` on. Sets *ret_segment to the first index of the last remaining segment, or to 0. */
static int truncate_files(struct disk *disk, uint64_t index, const struct offset_entry *entry, uint64_t *ret_segment)
{
    struct recovery_files files;
    char name[LOG_NAME_BYTES];
    int rc = recovery_files_list(disk, &files);
    if (rc < 0)
        return rc;
    *ret_segment = 0;

    /* A snapshot from `index` on includes divergent records, and a start would load them again. */
    for (size_t i = files.snapshot_count; rc == 0 && i-- > 0 && files.snapshots[i] >= index;) {
        snapshot_name(files.snapshots[i], name);
        rc = disk_remove_if_exists(disk, name);
    }

    /* A segment is named after its first record. Only the last one that starts before `index` can have both records to
     * keep and records to remove. */
    for (size_t i = files.segment_count; rc == 0 && i-- > 0 && *ret_segment == 0;) {
        if (files.segments[i] < index) {
            *ret_segment = files.segments[i];
            break;
        }
        segment_name(files.segments[i], name);
        rc = disk_remove_if_exists(disk, name);
    }
    recovery_files_close(&files);

    return rc == 0 && *ret_segment ? truncate_segment(disk, *ret_segment, index, entry) : rc;
}

/* Updates node.conf, so that it refers to no removed segment or record. */
static int update_nodeconf(struct disk *disk, struct nodeconf *conf, uint64_t index, uint64_t segment)
{
    conf->last_segment = conf->last_segment < segment ? conf->last_segment : segment;
    conf->last_index = conf->last_index < index ? conf->last_index : index - 1;
    return conf->node_id ? nodeconf_save(disk, conf) : disk_sync_names(disk);
}

static int rename_tail(struct disk *disk, uint64_t index, char name[LOG_NAME_BYTES])
{
    char pending[LOG_NAME_BYTES];
    struct disk_file *file;
    int rc = 0;
    pending_name(index, pending);
    for (unsigned nth = 1; rc == 0; nth++) {
        final_name(index, nth, name);
        rc = disk_open(disk, name, 0, &file);
        if (rc == 0)
            disk_close(file);
    }
    rc = rc == -ENOENT ? disk_rename(disk, pending, name) : rc;
    return rc < 0 ? rc : disk_sync_names(disk);
}

/* Returns 1 if a record in the file has effects or the file is corrupt, and 0 if the records concern only sessions and
 * epochs. */
static int has_effects(struct disk *disk, const char *name)
{
    struct segment_reader reader;
    struct segment_header header;
    struct segment_frame frame;
    int rc = segment_reader_open(&reader, disk, name);
    if (rc < 0)
        return rc;
    rc = segment_reader_header(&reader, &header);
    while (rc >= 0 && (rc = segment_reader_next(&reader, &frame)) > 0)
        if (frame.kind != FRAME_MARKER && frame.record.effect_count > 0)
            break;
    segment_reader_close(&reader);
    return rc > 0 || rc == -EBADMSG || rc == -ENODATA ? 1 : rc;
}

/* Renames the `cutting-` file to its final name, or removes it if no record has effects. */
static int finalize_tail(struct disk *disk, uint64_t index)
{
    char name[LOG_NAME_BYTES];
    pending_name(index, name);
    int rc = has_effects(disk, name);
    if (rc < 0)
        return rc;
    if (rc == 0) {
        rc = disk_remove_if_exists(disk, name);
        return rc < 0 ? rc : disk_sync_names(disk);
    }
    rc = rename_tail(disk, index, name);
    if (rc == 0)
        log_warning("the writes from index %" PRIu64
                    " on were truncated from the log, because the current primary lacks them: they are saved in %s in "
                    "the data directory, and `kv check` shows them",
                    index, name);
    return rc;
}

static int finish(struct disk *disk, uint64_t index, const struct offset_entry *entry, struct errmsg *errmsg)
{
    struct nodeconf conf = {0};
    uint64_t segment;
    int rc = nodeconf_load(disk, &conf, errmsg);
    if (rc < 0 && rc != -ENOENT)
        return rc;
    rc = truncate_files(disk, index, entry, &segment);
    if (rc == 0)
        rc = update_nodeconf(disk, &conf, index, segment);
    if (rc == 0)
        rc = finalize_tail(disk, index);
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot truncate the log before record %" PRIu64 ": %s; restart the node",
                               index, error_text(rc))
                  : rc;
}

static void collect_pending(const char *name, void *user) { (void)is_pending_name(name, user); }

int log_truncate_resume(struct disk *disk, struct errmsg *errmsg)
{
    uint64_t index = 0;
    int rc = disk_list(disk, collect_pending, &index);
    if (rc < 0)
        errmsg_set(errmsg, rc, "cannot read the data directory: %s", error_text(rc));
    return rc < 0 || index == 0 ? rc : finish(disk, index, &(struct offset_entry){0}, errmsg);
}

int log_truncate(struct disk *disk, struct log_end end, struct errmsg *errmsg)
{
    struct truncation truncation = {.disk = disk, .end = end};
    int rc = log_truncate_resume(disk, errmsg);
    if (rc < 0)
        return rc;
    rc = recovery_files_list(disk, &truncation.files);
    if (rc == 0)
        rc = find_snapshot(&truncation);
    if (rc == 0)
        rc = find_divergence(&truncation);
    bool diverges = rc > 0;
    if (diverges)
        rc = save_tail(&truncation);
    recovery_files_close(&truncation.files);
    if (rc == 0 && diverges)
        return finish(disk, truncation.last.index + 1, &truncation.entry, errmsg);
    if (rc == -ENODATA)
        errmsg_set(errmsg, rc, "the files on disk do not reach record %" PRIu64 ": the store needs a full sync",
                   end.index);
    else if (rc < 0)
        errmsg_set(errmsg, rc, "cannot save the records that must be truncated from the log: %s", error_text(rc));
    return rc;
}

int log_truncate_after(struct disk *disk, struct log_end last, const struct offset_entry *entry, struct errmsg *errmsg)
{
    struct truncation truncation = {.disk = disk, .end = last, .last = last, .entry = *entry};
    int rc = recovery_files_list(disk, &truncation.files);
    if (rc == 0)
        rc = find_successor(&truncation);
    if (rc == 0)
        rc = save_tail(&truncation);
    recovery_files_close(&truncation.files);
    if (rc < 0)
        return errmsg_set(errmsg, rc, "cannot save the records after record %" PRIu64 ": %s", last.index,
                          error_text(rc));
    return finish(disk, last.index + 1, entry, errmsg);
}
