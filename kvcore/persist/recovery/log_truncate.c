/* THE STEPS
 *
 *   find_held    the newest good snapshot that stays
 *   find_place   the log behind it, up to the first record that goes
 *   keep         all records from there on, into the file
 *   finish       removes them from the log: whole snapshots and segments, and the end of one segment
 *
 * Only the last one changes the store, and it needs to know nothing but the index in the file's name. So it can be
 * repeated from any point.
 */
#include "kvcore/persist/recovery/log_truncate.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/aof/segment_reader.h"
#include "kvcore/persist/recovery/recovery_files.h"
#include "kvcore/persist/recovery/recovery_plan.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <inttypes.h>
#include <stdio.h>

#define BEGUN "cutting-"
#define DONE  "cut-"

/* --- names -------------------------------------------------------------------------------------------------------- */

static void begun_name(uint64_t index, char name[LOG_NAME_BYTES])
{
    snprintf(name, LOG_NAME_BYTES, BEGUN "%020" PRIu64 ".aof", index);
}

static void done_name(uint64_t index, unsigned nth, char name[LOG_NAME_BYTES])
{
    if (nth == 1)
        snprintf(name, LOG_NAME_BYTES, DONE "%020" PRIu64 ".aof", index);
    else
        snprintf(name, LOG_NAME_BYTES, DONE "%020" PRIu64 "-%u.aof", index, nth);
}

static bool is_begun(const char *name, uint64_t *ret_index)
{
    char again[LOG_NAME_BYTES];
    uint64_t index;
    if (sscanf(name, BEGUN "%" SCNu64 ".aof", &index) != 1)
        return false;
    begun_name(index, again);
    if (strcmp(name, again) != 0)
        return false;
    *ret_index = index;
    return true;
}

bool cut_index_of(const char *name, uint64_t *ret_index)
{
    char again[LOG_NAME_BYTES];
    uint64_t index;
    unsigned nth = 1;
    if (is_begun(name, ret_index))
        return true;
    if (sscanf(name, DONE "%" SCNu64 "-%u.aof", &index, &nth) < 1)
        return false;
    done_name(index, nth, again);
    if (strcmp(name, again) != 0)
        return false;
    *ret_index = index;
    return true;
}

/* --- finding the place -------------------------------------------------------------------------------------------- */

struct cut {
    struct disk *disk;
    struct log_end end;
    struct recovery_files files;
    struct log_end last; /* the last record that stays */
    size_t segment;      /* the first one that goes is in this one of `files` */
};

static int find_held(struct cut *cut)
{
    for (size_t i = cut->files.snapshot_count; i-- > 0;) {
        char name[LOG_NAME_BYTES];
        struct snapshot_info info;
        struct log_corruption damage;
        if (cut->files.snapshots[i] > cut->end.index)
            continue;
        snapshot_name(cut->files.snapshots[i], name);
        int rc = snapshot_check(cut->disk, name, NULL, &info, &damage);
        if (rc < 0 && rc != -EBADMSG)
            return rc;
        struct log_end held = {info.epoch, info.index};
        if (rc == 0 && log_end_reaches(cut->end, held)) {
            cut->last = held;
            return 0;
        }
    }
    return 0;
}

/* 1: the first record that goes is in this segment; 0: none of it does. `last_index`: of the record before. */
static int search_segment(struct cut *cut, uint64_t first_index, uint64_t *last_index)
{
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    struct segment_header header;
    struct segment_frame frame;
    segment_name(first_index, name);
    int rc = segment_reader_open(&reader, cut->disk, name);
    if (rc < 0)
        return rc;
    rc = segment_reader_header(&reader, &header);
    while (rc >= 0 && (rc = segment_reader_next(&reader, &frame)) > 0) {
        const struct record_header *head = &frame.record.head;
        const struct log_end place = {head->epoch, head->index};
        if (frame.kind == FRAME_MARKER)
            continue;
        if (!epoch_can_follow(&frame.record, *last_index))
            rc = -EBADMSG;
        else if (!log_end_reaches(cut->end, place))
            break;
        *last_index = place.index;
        if (place.index > cut->last.index)
            cut->last = place;
    }
    segment_reader_close(&reader);
    return rc;
}

/* 1; 0: no record has to go; -ENODATA: the log does not lead up to the place. */
static int find_place(struct cut *cut)
{
    const struct recovery_files *files = &cut->files;
    size_t at = plan_first_segment(files->segments, files->segment_count, cut->last.index);
    uint64_t last_index = at < files->segment_count ? files->segments[at] - 1 : 0;
    int rc = last_index > cut->last.index ? -ENODATA : 0;
    for (; rc == 0 && at < files->segment_count; at++) {
        cut->segment = at;
        rc = files->segments[at] == last_index + 1 ? search_segment(cut, files->segments[at], &last_index) : -ENODATA;
    }
    if (rc == 0 && files->snapshot_count && files->snapshots[files->snapshot_count - 1] > cut->last.index)
        return -ENODATA; /* a snapshot has more, but not the log */
    return rc == -EBADMSG ? -ENODATA : rc;
}

/* --- keeping the records ------------------------------------------------------------------------------------------ */

struct kept {
    struct disk_file *file;
    uint64_t offset;
    struct buf pending;
};

static int write_pending(struct kept *kept)
{
    int rc = disk_write(kept->file, kept->offset, kept->pending.data, kept->pending.len);
    kept->offset += kept->pending.len;
    kept->pending.len = 0;
    return rc;
}

/* Adds those records of a segment that go, up to its end or the first damage. */
static int keep_segment(const struct cut *cut, uint64_t first_index, struct kept *kept)
{
    enum { PENDING_BYTES = 1 << 20 };
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    struct segment_header header;
    struct segment_frame frame;
    segment_name(first_index, name);
    int rc = segment_reader_open(&reader, cut->disk, name), written = 0;
    if (rc < 0)
        return rc;
    rc = segment_reader_header(&reader, &header);
    while (rc >= 0 && written == 0 && (rc = segment_reader_next(&reader, &frame)) > 0) {
        const struct bytes bytes = segment_reader_bytes(&reader, &frame);
        if (frame.kind == FRAME_MARKER || frame.record.head.index <= cut->last.index)
            continue;
        written = buf_append(&kept->pending, bytes.data, bytes.len);
        if (written == 0 && kept->pending.len >= PENDING_BYTES)
            written = write_pending(kept);
    }
    segment_reader_close(&reader);
    return written < 0 ? written : rc == -EBADMSG || rc == -ENODATA ? 0 : rc;
}

static int keep_all(const struct cut *cut, struct kept *kept)
{
    const struct segment_header header = {.epoch = cut->end.epoch, .first_index = cut->last.index + 1};
    char bytes[SEGMENT_HEADER_BYTES];
    segment_header_encode(&header, bytes);
    int rc = buf_append(&kept->pending, bytes, sizeof bytes);
    for (size_t i = cut->segment; rc == 0 && i < cut->files.segment_count; i++)
        rc = keep_segment(cut, cut->files.segments[i], kept);
    if (rc == 0)
        rc = write_pending(kept);
    return rc < 0 ? rc : disk_sync(kept->file);
}

static int keep(const struct cut *cut)
{
    char name[LOG_NAME_BYTES], tmp_name[LOG_NAME_BYTES + 4];
    struct kept kept = {0};
    begun_name(cut->last.index + 1, name);
    snprintf(tmp_name, sizeof tmp_name, "%s.tmp", name);
    int rc = disk_open(cut->disk, tmp_name, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, &kept.file);
    if (rc < 0)
        return rc;
    rc = keep_all(cut, &kept);
    disk_close(kept.file);
    buf_close(&kept.pending);
    if (rc == 0)
        rc = disk_rename(cut->disk, tmp_name, name);
    else
        (void)disk_remove(cut->disk, tmp_name);
    return rc < 0 ? rc : disk_sync_names(cut->disk);
}

/* --- cutting ------------------------------------------------------------------------------------------------------ */

static int remove_file(struct disk *disk, const char *name)
{
    int rc = disk_remove(disk, name);
    return rc == -ENOENT ? 0 : rc;
}

/* Finds the end of the records before `index`. 0: nothing follows there. What follows may be damaged, since a loss of
 * power may have interrupted the cut. */
static int find_end(struct segment_reader *reader, uint64_t index, uint64_t *ret_end)
{
    struct segment_header header;
    struct segment_frame frame;
    uint64_t last_index = 0;
    int rc = segment_reader_header(reader, &header);
    *ret_end = 0;
    while (rc >= 0 && (rc = segment_reader_next(reader, &frame)) > 0) {
        if (frame.kind == FRAME_MARKER)
            continue;
        if (frame.record.head.index >= index) {
            *ret_end = segment_reader_offset(reader) - frame.length;
            return 0;
        }
        last_index = frame.record.head.index;
    }
    if (rc != -EBADMSG && rc != -ENODATA)
        return rc;
    if (last_index + 1 == index)
        *ret_end = segment_reader_offset(reader);
    return 0;
}

/* Ends a segment before the record `index`. */
static int end_segment(struct disk *disk, uint64_t first_index, uint64_t index)
{
    char name[LOG_NAME_BYTES];
    struct segment_reader reader;
    struct disk_file *file;
    uint64_t end;
    segment_name(first_index, name);
    int rc = segment_reader_open(&reader, disk, name);
    if (rc < 0)
        return rc;
    rc = find_end(&reader, index, &end);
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

/* Removes everything from the record `index` on. *ret_segment: the first index of the last segment; 0: there is none.
 * */
static int cut_files(struct disk *disk, uint64_t index, uint64_t *ret_segment)
{
    struct recovery_files files;
    char name[LOG_NAME_BYTES];
    int rc = recovery_files_list(disk, true, true, &files);
    if (rc < 0)
        return rc;
    *ret_segment = 0;
    for (size_t i = files.snapshot_count; rc == 0 && i-- > 0 && files.snapshots[i] >= index;) {
        snapshot_name(files.snapshots[i], name);
        rc = remove_file(disk, name);
    }
    for (size_t i = files.segment_count; rc == 0 && i-- > 0 && *ret_segment == 0;) {
        if (files.segments[i] < index) {
            *ret_segment = files.segments[i];
            break;
        }
        segment_name(files.segments[i], name);
        rc = remove_file(disk, name);
    }
    recovery_files_close(&files);
    return rc == 0 && *ret_segment ? end_segment(disk, *ret_segment, index) : rc;
}

/* node.conf must not ask for what has gone. */
static int settle_nodeconf(struct disk *disk, struct nodeconf *conf, uint64_t index, uint64_t segment)
{
    conf->last_segment = conf->last_segment < segment ? conf->last_segment : segment;
    conf->last_index = conf->last_index < index ? conf->last_index : index - 1;
    return conf->node_id ? nodeconf_save(disk, conf) : disk_sync_names(disk);
}

static int name_kept(struct disk *disk, uint64_t index, char name[LOG_NAME_BYTES])
{
    char begun[LOG_NAME_BYTES];
    struct disk_file *file;
    int rc = 0;
    begun_name(index, begun);
    for (unsigned nth = 1; rc == 0; nth++) {
        done_name(index, nth, name);
        rc = disk_open(disk, name, 0, &file);
        if (rc == 0)
            disk_close(file);
    }
    rc = rc == -ENOENT ? disk_rename(disk, begun, name) : rc;
    return rc < 0 ? rc : disk_sync_names(disk);
}

/* 1: a record in the file of the cut has effects, or the file is damaged; 0: the records only tell of sessions and
 * epochs. */
static int has_changes(struct disk *disk, const char *name)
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

/* Gives the file of the cut its last name, or removes it if it has no change. */
static int settle_kept(struct disk *disk, uint64_t index)
{
    char name[LOG_NAME_BYTES];
    begun_name(index, name);
    int rc = has_changes(disk, name);
    if (rc < 0)
        return rc;
    if (rc == 0) {
        rc = remove_file(disk, name);
        return rc < 0 ? rc : disk_sync_names(disk);
    }
    rc = name_kept(disk, index, name);
    if (rc == 0)
        log_warning("the changes from index %" PRIu64 " on are given up, since the shard never had them for certain: "
                    "%s in the data directory keeps them, and `kv check` shows them",
                    index, name);
    return rc;
}

static int finish(struct disk *disk, uint64_t index, struct errmsg *errmsg)
{
    struct nodeconf conf = {0};
    uint64_t segment;
    int rc = nodeconf_load(disk, &conf, errmsg);
    if (rc < 0 && rc != -ENOENT)
        return rc;
    rc = cut_files(disk, index, &segment);
    if (rc == 0)
        rc = settle_nodeconf(disk, &conf, index, segment);
    if (rc == 0)
        rc = settle_kept(disk, index);
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot cut the log before record %" PRIu64 ": %s; start it again", index,
                               error_text(rc))
                  : rc;
}

static void note_begun(const char *name, void *user) { (void)is_begun(name, user); }

int cut_finish(struct disk *disk, struct errmsg *errmsg)
{
    uint64_t index = 0;
    int rc = disk_list(disk, note_begun, &index);
    if (rc < 0)
        errmsg_set(errmsg, rc, "cannot read the data directory: %s", error_text(rc));
    return rc < 0 || index == 0 ? rc : finish(disk, index, errmsg);
}

int log_cut(struct disk *disk, struct log_end end, struct errmsg *errmsg)
{
    struct cut cut = {.disk = disk, .end = end};
    int rc = cut_finish(disk, errmsg);
    if (rc < 0)
        return rc;
    rc = recovery_files_list(disk, true, true, &cut.files);
    if (rc == 0)
        rc = find_held(&cut);
    if (rc == 0)
        rc = find_place(&cut);
    bool goes = rc > 0;
    if (goes)
        rc = keep(&cut);
    recovery_files_close(&cut.files);
    if (rc == 0 && goes)
        return finish(disk, cut.last.index + 1, errmsg);
    if (rc == -ENODATA)
        errmsg_set(errmsg, rc, "what is on disk does not lead up to record %" PRIu64 ": the store needs a whole copy",
                   end.index);
    else if (rc < 0)
        errmsg_set(errmsg, rc, "cannot keep the records that are to be cut off the log: %s", error_text(rc));
    return rc;
}
