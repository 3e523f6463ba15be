#include "kvcore/persist/recovery/full_sync.h"

#include "kvcore/base/error.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/recovery/recovery_files.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <inttypes.h>
#include <stdio.h>
#include <stdlib.h>

#define TIMELINE_NAME "timeline" /* kvcore/engine/anchor.h: the clock of the store that was here before */

enum { PIECE_BYTES = 1 << 20 };

void copy_name(uint64_t index, char name[LOG_NAME_BYTES])
{
    snprintf(name, LOG_NAME_BYTES, "copy-%020" PRIu64 ".rdb", index);
}

bool copy_index_of(const char *name, uint64_t *ret_index)
{
    uint64_t index;
    char again[LOG_NAME_BYTES];
    if (sscanf(name, "copy-%" SCNu64 ".rdb", &index) != 1)
        return false;
    copy_name(index, again);
    if (strcmp(name, again) != 0)
        return false;
    *ret_index = index;
    return true;
}

/* --- at the primary ---------------------------------------------------------------------------------------------- */

/* 1; 0: the snapshot is damaged; -ENOENT: it has just been removed, as there is a newer one. */
static int try_source(struct disk *disk, uint64_t index, struct copy_source *source)
{
    char name[LOG_NAME_BYTES];
    struct snapshot_info info;
    struct log_corruption damage;
    snapshot_name(index, name);
    int rc = disk_open(disk, name, DISK_STREAM, &source->file);
    if (rc == 0)
        rc = snapshot_check(disk, name, NULL, &info, &damage);
    if (rc == 0)
        rc = disk_size(source->file, &source->bytes);
    if (rc == 0) {
        source->end = (struct log_end){info.epoch, info.index};
        return 1;
    }
    copy_source_close(source);
    return rc == -EBADMSG ? 0 : rc;
}

/* A snapshot without any change is left out, since no log can be fed behind it (log_reader.h). */
static int find_source(struct disk *disk, struct copy_source *source)
{
    struct recovery_files files;
    int rc = recovery_files_list(disk, false, true, &files);
    if (rc < 0)
        return rc;
    for (size_t i = files.snapshot_count; rc == 0 && i-- > 0;)
        if (files.snapshots[i])
            rc = try_source(disk, files.snapshots[i], source);
    recovery_files_close(&files);
    return rc;
}

int copy_source_open(struct disk *disk, struct copy_source *ret_source)
{
    enum { TRIES = 3 };
    struct copy_source source;
    int rc = -ENOENT;
    for (int i = 0; rc == -ENOENT && i < TRIES; i++) {
        source = (struct copy_source){0};
        rc = find_source(disk, &source);
    }
    if (rc <= 0)
        return rc < 0 ? rc : -ENOENT;
    *ret_source = source;
    return 0;
}

int64_t copy_source_read(struct copy_source *source, uint64_t offset, void *into, size_t bytes)
{
    return disk_read(source->file, offset, into, bytes);
}

void copy_source_close(struct copy_source *source)
{
    disk_close(source->file);
    *source = (struct copy_source){0};
}

/* --- at the replica: receiving ------------------------------------------------------------------------------------ */

/* The bytes are gathered into long aligned pieces, since the writes bypass the page cache (DISK_STREAM). */
struct copy_target {
    struct disk *disk;
    struct disk_file *file;
    uint64_t index, bytes;
    uint64_t offset; /* in the file, of what is gathered */
    size_t filled;
    char *gathered;
    struct snapshot_checker *checker;
    char name[LOG_NAME_BYTES], tmp_name[LOG_NAME_BYTES + 4];
    bool ended; /* the copy is complete */
};

enum { NAMES_MAX = 16 };

struct names {
    char names[NAMES_MAX][LOG_NAME_BYTES];
    size_t count;
};

static void note_copy(const char *name, void *user)
{
    struct names *found = user;
    uint64_t index;
    if (found->count < NAMES_MAX && copy_index_of(name, &index))
        strcpy(found->names[found->count++], name);
}

/* Removes all complete copies but `kept`, which may be "". */
static int remove_copies(struct disk *disk, const char *kept)
{
    struct names found = {0};
    int rc = disk_list(disk, note_copy, &found);
    for (size_t i = 0; rc == 0 && i < found.count; i++)
        if (strcmp(found.names[i], kept) != 0)
            rc = disk_remove(disk, found.names[i]);
    return rc;
}

int copy_begin(struct disk *disk, uint64_t index, uint64_t bytes, struct copy_target **ret_target)
{
    struct copy_target *target = calloc(1, sizeof *target);
    if (!target)
        return -ENOMEM;
    *target = (struct copy_target){.disk = disk, .index = index, .bytes = bytes};
    copy_name(index, target->name);
    snprintf(target->tmp_name, sizeof target->tmp_name, "%s.tmp", target->name);
    target->gathered = aligned_alloc(DISK_STREAM_BYTES, PIECE_BYTES);
    target->checker = snapshot_checker_new();
    int rc = target->gathered && target->checker ? remove_copies(disk, "") : -ENOMEM;
    if (rc == 0)
        rc = disk_room(disk) < bytes ? -ENOSPC : 0;
    if (rc == 0)
        rc = disk_open(disk, target->tmp_name, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE | DISK_STREAM, &target->file);
    if (rc == 0)
        rc = disk_allocate(target->file, 0, bytes);
    if (rc < 0) {
        copy_drop(target);
        return rc;
    }
    *ret_target = target;
    return 0;
}

int copy_write(struct copy_target *target, struct bytes bytes)
{
    if (bytes.len > target->bytes - target->offset - target->filled)
        return -EBADMSG;
    int checked = snapshot_checker_put(target->checker, bytes);
    if (checked < 0)
        return checked;
    while (bytes.len) {
        size_t part = PIECE_BYTES - target->filled;
        part = part < bytes.len ? part : bytes.len;
        memcpy(target->gathered + target->filled, bytes.data, part);
        target->filled += part;
        bytes = bytes_make(bytes.data + part, bytes.len - part);
        if (target->filled < PIECE_BYTES)
            break;
        int rc = disk_write(target->file, target->offset, target->gathered, PIECE_BYTES);
        if (rc < 0)
            return rc;
        target->offset += PIECE_BYTES;
        target->filled = 0;
    }
    return 0;
}

/* Writes what is gathered, padded with zeros to a whole piece, and cuts the padding off again. */
static int write_end(struct copy_target *target)
{
    size_t whole = (target->filled + DISK_STREAM_BYTES - 1) & ~(size_t)(DISK_STREAM_BYTES - 1);
    memset(target->gathered + target->filled, 0, whole - target->filled);
    int rc = whole ? disk_write(target->file, target->offset, target->gathered, whole) : 0;
    if (rc == 0)
        rc = disk_truncate(target->file, target->bytes);
    return rc < 0 ? rc : disk_sync(target->file);
}

static int finish(struct copy_target *target)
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

int copy_end(struct copy_target *target)
{
    int rc = finish(target);
    target->ended = rc == 0;
    copy_drop(target);
    return rc;
}

void copy_drop(struct copy_target *target)
{
    if (!target)
        return;
    disk_close(target->file);
    if (target->file && !target->ended) {
        (void)disk_remove(target->disk, target->tmp_name);
        (void)disk_remove(target->disk, target->name);
    }
    snapshot_checker_free(target->checker);
    free(target->gathered);
    free(target);
}

/* --- at the replica: installing ----------------------------------------------------------------------------------- */

static int remove_file(struct disk *disk, const char *name)
{
    int rc = disk_remove(disk, name);
    return rc == -ENOENT ? 0 : rc;
}

static int remove_store(struct disk *disk)
{
    struct recovery_files files;
    char name[LOG_NAME_BYTES];
    int rc = recovery_files_list(disk, true, true, &files);
    if (rc < 0)
        return rc;
    for (size_t i = 0; rc == 0 && i < files.segment_count; i++) {
        segment_name(files.segments[i], name);
        rc = remove_file(disk, name);
    }
    for (size_t i = 0; rc == 0 && i < files.snapshot_count; i++) {
        snapshot_name(files.snapshots[i], name);
        rc = remove_file(disk, name);
    }
    recovery_files_close(&files);
    return rc < 0 ? rc : remove_file(disk, TIMELINE_NAME);
}

/* Syncs all names of the directory as well. */
static int settle_nodeconf(struct disk *disk, const struct nodeconf *old)
{
    const struct nodeconf conf = {
        .node_id = old->node_id, .promised_epoch = old->promised_epoch, .installed = true, .is_copy = old->is_copy};
    return old->node_id ? nodeconf_save(disk, &conf) : disk_sync_names(disk);
}

/* The old files are gone for good before the copy gets its name, so that none of them is taken for a part of the new
 * store. */
static int install(struct disk *disk, const char *copy, uint64_t index, const struct nodeconf *conf)
{
    char name[LOG_NAME_BYTES];
    snapshot_name(index, name);
    int rc = remove_copies(disk, copy);
    if (rc == 0)
        rc = remove_store(disk);
    if (rc == 0)
        rc = settle_nodeconf(disk, conf);
    if (rc == 0)
        rc = disk_rename(disk, copy, name);
    return rc < 0 ? rc : disk_sync_names(disk);
}

int copy_install(struct disk *disk, struct errmsg *errmsg)
{
    struct names found = {0};
    struct nodeconf conf = {0};
    uint64_t index;
    int rc = disk_list(disk, note_copy, &found);
    if (rc == 0 && found.count == 0)
        return 0;
    if (rc == 0) {
        rc = nodeconf_load(disk, &conf, errmsg);
        if (rc < 0 && rc != -ENOENT)
            return rc;
        (void)copy_index_of(found.names[0], &index);
        rc = install(disk, found.names[0], index, &conf);
    }
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot replace the store by the copy of its primary: %s; start it again",
                               error_text(rc))
                  : rc;
}
