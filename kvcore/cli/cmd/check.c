#include "kvcore/cli/cmd/check.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/aof/segment_reader.h"
#include "kvcore/persist/recovery/full_sync.h"
#include "kvcore/persist/recovery/log_truncate.h"
#include "kvcore/persist/recovery/recovery_files.h"
#include "kvcore/persist/recovery/recovery_plan.h"
#include "kvcore/persist/recovery/recovery_replay.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <fcntl.h>
#include <inttypes.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

/* --- segments --- */

static int mark_corrupt(struct check_file *file, const char *text)
{
    file->damage.offset = file->valid_bytes;
    snprintf(file->damage.text, sizeof file->damage.text, "%s", text);
    return -EBADMSG;
}

static int check_record(const struct record *record, struct check_file *file)
{
    struct effect effect;
    size_t at = 0;
    int rc;
    /* Records truncated from a repaired log may have gaps between them. */
    bool follows =
        file->kind == CHECK_CUT ? record->header.index > file->last_index : epoch_can_follow(record, file->last_index);
    if (!follows)
        return mark_corrupt(file, "a record is out of order");
    while ((rc = record_next(record, &at, &effect)) > 0)
        continue;
    if (rc < 0)
        return mark_corrupt(file, "an effect is malformed");
    file->last_index = record->header.index;
    file->count++;
    if (record->header.epoch > file->epoch)
        file->epoch = record->header.epoch;
    return 0;
}

static int check_frames(struct segment_reader *reader, struct log_progress *progress, struct check_file *file)
{
    struct segment_frame frame;
    int rc;
    while ((rc = segment_reader_next(reader, &frame)) > 0) {
        rc = frame.kind == FRAME_RECORD ? check_record(&frame.record, file) : 0;
        if (rc < 0)
            return rc;
        file->valid_bytes = segment_reader_offset(reader);
        if (file->count % 4096 == 0)
            progress->on_progress(progress, file->valid_bytes, file->bytes);
    }
    if (rc == -ENODATA)
        return mark_corrupt(file, "the file ends in the middle of a record");
    return rc == -EBADMSG ? mark_corrupt(file, "a record is invalid") : rc;
}

/* Decides whether a segment is torn or corrupt, by examining the data after the first invalid frame. */
static int classify_bad_segment(struct disk *disk, uint64_t index, struct check_file *file)
{
    struct log_tail beyond;
    const struct replay replay = {.disk = disk, .end = file->valid_bytes};
    int rc = replay_scan_tail(&replay, &index, 1, &beyond);
    if (rc < 0)
        return rc;
    file->damage.valid_after = beyond.records;
    file->is_torn = beyond.synced_index <= file->last_index;
    return file->is_torn ? 0 : -EBADMSG;
}

static int check_segment(struct disk *disk, const char *name, uint64_t index, struct log_progress *progress,
                         struct check_file *file)
{
    struct segment_reader reader;
    struct segment_header header = {0};
    int rc = segment_reader_open(&reader, disk, name);
    if (rc < 0)
        return rc;
    file->bytes = reader.size;
    rc = segment_reader_header(&reader, &header);
    if (rc == -ENODATA || rc == -EBADMSG || (rc == 0 && header.first_index != index)) {
        header.first_index = index;
        rc = mark_corrupt(file, "the header is corrupt or belongs to another segment");
    }
    file->first_index = header.first_index;
    file->last_index = header.first_index - 1;
    file->epoch = header.epoch;
    if (rc == 0) {
        file->valid_bytes = segment_reader_offset(&reader);
        rc = check_frames(&reader, progress, file);
    }
    segment_reader_close(&reader);
    return rc == -EBADMSG && file->kind == CHECK_SEGMENT ? classify_bad_segment(disk, index, file) : rc;
}

/* --- other files --- */

static int check_snapshot(struct disk *disk, const char *name, struct log_progress *progress, struct check_file *file)
{
    struct snapshot_info info;
    int rc = snapshot_check(disk, name, progress, &info, &file->damage);
    if (rc < 0)
        return rc;
    file->bytes = info.bytes;
    file->epoch = info.epoch;
    file->last_index = info.index;
    file->count = info.inodes;
    return 0;
}

static int check_nodeconf(struct disk *disk, struct check_file *file)
{
    struct nodeconf conf;
    struct errmsg errmsg;
    int rc = nodeconf_load(disk, &conf, &errmsg);
    if (rc == -EBADMSG)
        mark_corrupt(file, "its contents are invalid");
    if (rc < 0)
        return rc;
    file->bytes = NODECONF_BYTES;
    file->node_id = conf.node_id;
    file->epoch = conf.promised_epoch;
    return 0;
}

int check_file(struct disk *disk, const char *name, struct log_progress *progress, struct check_file *ret_file)
{
    uint64_t index;
    *ret_file = (struct check_file){0};
    snprintf(ret_file->damage.file, sizeof ret_file->damage.file, "%.*s", LOG_NAME_BYTES - 1, name);
    if (segment_index_of(name, &index)) {
        ret_file->kind = CHECK_SEGMENT;
        return check_segment(disk, name, index, progress, ret_file);
    }
    if (log_truncate_index_of(name, &index)) {
        ret_file->kind = CHECK_CUT;
        return check_segment(disk, name, index, progress, ret_file);
    }
    if (snapshot_index_of(name, &index) || full_sync_index_of(name, &index)) {
        ret_file->kind = snapshot_index_of(name, &index) ? CHECK_SNAPSHOT : CHECK_FULL_SYNC;
        return check_snapshot(disk, name, progress, ret_file);
    }
    if (strcmp(name, NODECONF_NAME) != 0)
        return 0;
    ret_file->kind = CHECK_NODECONF;
    return check_nodeconf(disk, ret_file);
}

/* --- repair --- */

static int copy_bytes(struct disk_file *from, struct disk_file *to, uint64_t length)
{
    enum { COPY_CHUNK_BYTES = 1 << 20 };
    char *chunk = malloc(COPY_CHUNK_BYTES);
    int64_t got = chunk ? 1 : -ENOMEM;
    int rc = 0;
    for (uint64_t at = 0; rc == 0 && got > 0 && at < length; at += (uint64_t)got) {
        got = disk_read(from, at, chunk, length - at < COPY_CHUNK_BYTES ? length - at : COPY_CHUNK_BYTES);
        rc = got > 0 ? disk_write(to, at, chunk, (size_t)got) : 0;
    }
    free(chunk);
    rc = got < 0 ? (int)got : rc;
    return rc < 0 ? rc : disk_sync(to);
}

int check_copy(struct disk *from, const char *name, struct disk *to, const char *to_name, uint64_t length)
{
    struct disk_file *source, *target;
    int rc = disk_open(from, name, 0, &source);
    if (rc < 0)
        return rc;
    rc = disk_open(to, to_name, DISK_WRITE | DISK_CREATE | DISK_EXCLUSIVE, &target);
    if (rc == 0) {
        rc = copy_bytes(source, target, length);
        disk_close(target);
    }
    disk_close(source);
    return rc;
}

/* Finds the newest valid snapshot. *ret_index is 0 if there is none. */
static int find_snapshot(struct disk *disk, const struct recovery_files *files, uint64_t *ret_index, bool *ret_found)
{
    *ret_index = 0;
    *ret_found = false;
    for (size_t i = files->snapshot_count; i-- > 0;) {
        char name[LOG_NAME_BYTES];
        struct snapshot_info info;
        struct log_corruption damage;
        snapshot_name(files->snapshots[i], name);
        int rc = snapshot_check(disk, name, NULL, &info, &damage);
        if (rc == 0) {
            *ret_index = info.index;
            *ret_found = true;
            return 0;
        }
        if (rc != -EBADMSG)
            return rc;
    }
    return 0;
}

static int copy_log(struct disk *from, struct disk *to, const struct recovery_files *files, struct replay *replay)
{
    size_t first = recovery_plan_first_segment(files->segments, files->segment_count, replay->snapshot_index);
    int rc = replay_run(replay, files->segments, first, files->segment_count);
    if (rc < 0 && rc != -EBADMSG)
        return rc;
    rc = 0;
    for (size_t i = first; rc == 0 && i < files->segment_count && i <= replay->segment; i++) {
        char name[LOG_NAME_BYTES];
        uint64_t length = i < replay->segment ? files->sizes[i] : replay->end;
        segment_name(files->segments[i], name);
        if (length >= SEGMENT_HEADER_BYTES)
            rc = check_copy(from, name, to, name, length);
    }
    return rc;
}

/* A corrupt node.conf is skipped: the first start creates a new one. */
static int copy_nodeconf(struct disk *from, struct disk *to)
{
    struct nodeconf conf;
    struct errmsg errmsg;
    int rc = nodeconf_load(from, &conf, &errmsg);
    if (rc == -ENOENT || rc == -EBADMSG)
        return 0;
    conf.last_segment = 0; /* the next start sets this again */
    conf.clean_shutdown = false;
    conf.boot_id = 0;
    return rc < 0 ? rc : nodeconf_save(to, &conf);
}

static void on_file_name(const char *name, void *user)
{
    uint64_t index;
    if (full_sync_index_of(name, &index))
        strcpy(user, name);
}

int check_find_full_sync(struct disk *disk, char name[LOG_NAME_BYTES]) { return disk_list(disk, on_file_name, name); }

/* Copies the newest valid snapshot and the log after it. */
static int copy_store(struct disk *from, struct disk *to, const struct recovery_files *files)
{
    struct replay replay = {.disk = from};
    bool has_snapshot;
    int rc = find_snapshot(from, files, &replay.snapshot_index, &has_snapshot);
    if (rc < 0)
        return rc;
    if (!has_snapshot && (files->segment_count == 0 || files->segments[0] > 1))
        return -ENODATA;
    if (has_snapshot) {
        char name[LOG_NAME_BYTES];
        snapshot_name(replay.snapshot_index, name);
        rc = check_copy(from, name, to, name, UINT64_MAX);
    }
    return rc < 0 ? rc : copy_log(from, to, files, &replay);
}

int check_repair(struct disk *from, struct disk *to)
{
    struct recovery_files files = {0};
    char copy[LOG_NAME_BYTES] = "";
    int rc = recovery_files_list(from, &files);
    if (rc == 0)
        rc = check_find_full_sync(from, copy);
    if (rc == 0)
        rc = copy[0] ? check_copy(from, copy, to, copy, UINT64_MAX) : copy_store(from, to, &files);
    recovery_files_close(&files);
    if (rc == 0)
        rc = copy_nodeconf(from, to);
    return rc < 0 ? rc : disk_sync_names(to);
}
