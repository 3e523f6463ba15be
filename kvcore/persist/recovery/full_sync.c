#include "kvcore/persist/recovery/full_sync.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/file_index.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/recovery/recovery_files.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define TIMELINE_NAME "timeline" /* the old store's clock checkpoint (kvcore/engine/clock_checkpoint.h) */

enum { BUFFER_BYTES = 1 << 20 };

static void full_sync_name(uint64_t index, char name[LOG_NAME_BYTES])
{
    snprintf(name, LOG_NAME_BYTES, "copy-%020" PRIu64 ".rdb", index);
}

bool full_sync_index_of(const char *name, uint64_t *ret_index)
{
    return file_index_parse(name, full_sync_name, ret_index);
}

/* --- at the primary ---------------------------------------------------------------------------------------------- */

/* Returns 1 if the snapshot is valid, 0 if it is corrupt, and -ENOENT if a newer snapshot has just replaced it. */
static int try_source(struct disk *disk, uint64_t index, struct full_sync_source *source)
{
    char name[LOG_NAME_BYTES];
    struct snapshot_info info;
    struct log_corruption corruption;
    snapshot_name(index, name);
    int rc = disk_open(disk, name, DISK_STREAM, &source->file);
    if (rc == 0)
        rc = snapshot_check(disk, name, NULL, &info, &corruption);
    if (rc == 0)
        rc = disk_size(source->file, &source->bytes);
    if (rc == 0) {
        source->end = (struct log_end){info.epoch, info.index};
        return 1;
    }
    full_sync_source_close(source);
    return rc == -EBADMSG ? 0 : rc;
}

/* Skips a snapshot of index 0, because a log reader cannot continue from there (log_reader.h). */
static int find_source(struct disk *disk, struct full_sync_source *source)
{
    struct file_index_list snapshots = {.index_of = snapshot_index_of};
    int rc = file_index_list(disk, &snapshots, 1);
    for (size_t i = snapshots.count; rc == 0 && i-- > 0;)
        if (snapshots.indexes[i])
            rc = try_source(disk, snapshots.indexes[i], source);
    free(snapshots.indexes);
    return rc;
}

int full_sync_source_open(struct disk *disk, struct full_sync_source *ret_source)
{
    enum { TRIES = 3 };
    struct full_sync_source source;
    int rc = -ENOENT;
    for (int i = 0; rc == -ENOENT && i < TRIES; i++) {
        source = (struct full_sync_source){0};
        rc = find_source(disk, &source);
    }
    if (rc <= 0)
        return rc < 0 ? rc : -ENOENT;
    *ret_source = source;
    return 0;
}

int64_t full_sync_source_read(struct full_sync_source *source, uint64_t offset, void *into, size_t bytes)
{
    return disk_read(source->file, offset, into, bytes);
}

void full_sync_source_close(struct full_sync_source *source)
{
    disk_close(source->file);
    *source = (struct full_sync_source){0};
}

/* --- at the replica: receiving ------------------------------------------------------------------------------------ */

/* Data is buffered into large aligned writes, because the writes bypass the page cache (DISK_STREAM). */
struct full_sync_target {
    struct disk *disk;
    struct disk_file *file;
    uint64_t index, bytes;
    uint64_t offset; /* file offset at which `buffer` will be written */
    size_t filled;
    char *buffer;
    struct snapshot_checker *checker;
    char name[LOG_NAME_BYTES], tmp_name[LOG_NAME_BYTES + 4];
    bool is_complete;
};

enum { NAMES_MAX = 16 };

struct copy_names {
    char names[NAMES_MAX][LOG_NAME_BYTES];
    size_t count;
};

static void collect_copy(const char *name, void *user)
{
    struct copy_names *found = user;
    uint64_t index;
    if (found->count < NAMES_MAX && full_sync_index_of(name, &index))
        strcpy(found->names[found->count++], name);
}

/* Removes all completely received snapshots except `kept`, which may be "". */
static int remove_copies(struct disk *disk, const char *kept)
{
    struct copy_names found = {0};
    int rc = disk_list(disk, collect_copy, &found);
    for (size_t i = 0; rc == 0 && i < found.count; i++)
        if (strcmp(found.names[i], kept) != 0)
            rc = disk_remove(disk, found.names[i]);
    return rc;
}

int full_sync_begin(struct disk *disk, uint64_t index, uint64_t bytes, struct full_sync_target **ret_target)
{
    struct full_sync_target *target = calloc(1, sizeof *target);
    if (!target)
        return -ENOMEM;
    *target = (struct full_sync_target){.disk = disk, .index = index, .bytes = bytes};
    full_sync_name(index, target->name);
    snprintf(target->tmp_name, sizeof target->tmp_name, "%s.tmp", target->name);
    target->buffer = aligned_alloc(DISK_STREAM_BYTES, BUFFER_BYTES);
    target->checker = snapshot_checker_new();
    int rc = target->buffer && target->checker ? remove_copies(disk, "") : -ENOMEM;
    if (rc == 0)
        rc = disk_free_bytes(disk) < bytes ? -ENOSPC : 0;
    if (rc == 0)
        rc = disk_open(disk, target->tmp_name, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE | DISK_STREAM, &target->file);
    if (rc == 0)
        rc = disk_allocate(target->file, 0, bytes);
    if (rc < 0) {
        full_sync_abort(target);
        return rc;
    }
    *ret_target = target;
    return 0;
}

int full_sync_write(struct full_sync_target *target, struct bytes bytes)
{
    if (bytes.len > target->bytes - target->offset - target->filled)
        return -EBADMSG;
    int checked = snapshot_checker_put(target->checker, bytes);
    if (checked < 0)
        return checked;
    while (bytes.len) {
        size_t part = BUFFER_BYTES - target->filled;
        part = part < bytes.len ? part : bytes.len;
        memcpy(target->buffer + target->filled, bytes.data, part);
        target->filled += part;
        bytes = bytes_make(bytes.data + part, bytes.len - part);
        if (target->filled < BUFFER_BYTES)
            break;
        int rc = disk_write(target->file, target->offset, target->buffer, BUFFER_BYTES);
        if (rc < 0)
            return rc;
        target->offset += BUFFER_BYTES;
        target->filled = 0;
    }
    return 0;
}

/* Writes the remaining bytes, padded with zeros to the alignment, then truncates the padding and syncs the file. */
static int write_end(struct full_sync_target *target)
{
    size_t padded = (target->filled + DISK_STREAM_BYTES - 1) & ~(size_t)(DISK_STREAM_BYTES - 1);
    memset(target->buffer + target->filled, 0, padded - target->filled);
    int rc = padded ? disk_write(target->file, target->offset, target->buffer, padded) : 0;
    if (rc == 0)
        rc = disk_truncate(target->file, target->bytes);
    return rc < 0 ? rc : disk_sync(target->file);
}

static int finish(struct full_sync_target *target)
{
    struct snapshot_info info;
    int rc = snapshot_checker_end(target->checker, &info);
    if (rc == 0 && (info.index != target->index || target->offset + target->filled != target->bytes))
        rc = -EBADMSG;
    if (rc == 0)
        rc = write_end(target);
    if (rc == 0)
        rc = disk_rename(target->disk, target->tmp_name, target->name);
    if (rc == 0)
        rc = disk_sync_names(target->disk);
    return rc;
}

int full_sync_end(struct full_sync_target *target)
{
    int rc = finish(target);
    target->is_complete = rc == 0;
    full_sync_abort(target);
    return rc;
}

void full_sync_abort(struct full_sync_target *target)
{
    if (!target)
        return;
    disk_close(target->file);
    if (target->file && !target->is_complete) {
        (void)disk_remove(target->disk, target->tmp_name);
        (void)disk_remove(target->disk, target->name);
    }
    snapshot_checker_free(target->checker);
    free(target->buffer);
    free(target);
}

/* --- at the replica: installing ----------------------------------------------------------------------------------- */

static int remove_store(struct disk *disk)
{
    struct recovery_files files;
    char name[LOG_NAME_BYTES];
    int rc = recovery_files_list(disk, &files);
    if (rc < 0)
        return rc;
    for (size_t i = 0; rc == 0 && i < files.segment_count; i++) {
        segment_name(files.segments[i], name);
        rc = disk_remove_if_exists(disk, name);
    }
    for (size_t i = 0; rc == 0 && i < files.snapshot_count; i++) {
        snapshot_name(files.snapshots[i], name);
        rc = disk_remove_if_exists(disk, name);
    }
    recovery_files_close(&files);
    return rc < 0 ? rc : disk_remove_if_exists(disk, TIMELINE_NAME);
}

/* Also syncs the directory. */
static int reset_nodeconf(struct disk *disk, const struct nodeconf *old)
{
    const struct nodeconf conf = {
        .node_id = old->node_id, .promised_epoch = old->promised_epoch, .installed = true, .is_copy = old->is_copy};
    return old->node_id ? nodeconf_save(disk, &conf) : disk_sync_names(disk);
}

/* The removal of the old files is synced before the snapshot gets its final name, so that recovery cannot mistake them
 * for part of the new store. */
static int install(struct disk *disk, const char *copy, uint64_t index, const struct nodeconf *conf)
{
    char name[LOG_NAME_BYTES];
    snapshot_name(index, name);
    int rc = remove_copies(disk, copy);
    if (rc == 0)
        rc = remove_store(disk);
    if (rc == 0)
        rc = reset_nodeconf(disk, conf);
    if (rc == 0)
        rc = disk_rename(disk, copy, name);
    return rc < 0 ? rc : disk_sync_names(disk);
}

int full_sync_install(struct disk *disk, struct errmsg *errmsg)
{
    struct copy_names found = {0};
    struct nodeconf conf = {0};
    uint64_t index;
    int rc = disk_list(disk, collect_copy, &found);
    if (rc == 0 && found.count == 0)
        return 0;
    if (rc == 0) {
        rc = nodeconf_load(disk, &conf, errmsg);
        if (rc < 0 && rc != -ENOENT)
            return rc;
        (void)full_sync_index_of(found.names[0], &index);
        rc = install(disk, found.names[0], index, &conf);
    }
    return rc < 0 ? errmsg_set(errmsg, rc,
                               "cannot install the snapshot from the primary's full sync: %s; restart the node",
                               error_text(rc))
                  : rc;
}
