/* The part of the AOF that runs in the store's thread. aof_sync.c has the background thread's part, and aof_open.c
 * opens and closes the log.
 *
 *    pending   appended but not written: [space for a sync marker | records]
 *    current   the segment being written, at offset `end`
 *    retired   full or abandoned segments that are still open; aof_sync syncs and closes them
 *    next      a file (log-next.tmp) that aof_prepare has created and preallocated for the next segment
 *
 * Rotation blocks only for a rename. The new segment gets its header first and then its name. The old segment is passed
 * to the background thread, which syncs it before any later record counts as synced. A power loss in between may keep
 * the new segment and lose the tail of the old one. Those records were never reported as synced and no marker covers
 * them, so recovery truncates the log there.
 *
 * Crash safety: records count as synced only after the retired segments, the current segment and the directory have
 * been synced, in that order. aof_open removes everything after the recovered end, and syncs the removal before the
 * first append. Otherwise old records could reappear after a power loss.
 *
 * Preallocation: the current segment has blocks allocated up to `alloc_end`, which advances in steps of
 * AOF_ALLOC_STEP_BYTES, usually in the background thread. The file size remains the written length, so that readers see
 * no zeros after the end.
 *
 * Locking: `lock` protects the shared fields and is held for only a few assignments. Only the background thread closes
 * files, so it can safely use a segment that the store's thread has just retired.
 *
 * Rejected: O_DIRECT with padded blocks, because each single record would take a whole block. A thread for the writes,
 * because the handoff costs more than a write(2) to the page cache. A memory-mapped log: it would save a system call
 * for each request (0.5 instead of 2.2 microseconds for 130 bytes), but a full or failing disk would raise SIGBUS
 * instead of returning an error.
 */
#include "kvcore/persist/aof/aof.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/persist/aof/aof_internal.h"
#include "kvcore/persist/aof/segment.h"

#include <stdlib.h>

enum {
    DIRECT_BYTES = 256 << 10, /* records of at least this size are written without copying */
    KEEP_BYTES = 1 << 20,     /* a larger pending buffer is shrunk to this size when it is empty */
};

uint64_t aof_appended(const struct aof *aof) { return atomic_load(&aof->appended); }
uint64_t aof_written(const struct aof *aof) { return atomic_load(&aof->written); }
uint64_t aof_synced(const struct aof *aof) { return atomic_load(&aof->synced); }
int aof_error(const struct aof *aof) { return atomic_load(&aof->error); }
uint64_t aof_bytes(const struct aof *aof) { return atomic_load(&aof->closed_bytes) + atomic_load(&aof->end); }

uint64_t aof_unsynced_bytes(const struct aof *aof)
{
    uint64_t synced = atomic_load(&aof->synced_bytes); /* first, so that it cannot exceed the other */
    return atomic_load(&aof->submitted_bytes) - synced;
}

const struct offset_index *aof_offset_index(const struct aof *aof) { return &aof->offsets; }

uint64_t aof_allocated_bytes(struct aof *aof)
{
    pthread_mutex_lock(&aof->lock);
    uint64_t end = atomic_load(&aof->end), alloc_end = atomic_load(&aof->alloc_end);
    uint64_t bytes =
        atomic_load(&aof->closed_bytes) + (end > alloc_end ? end : alloc_end) + (aof->next ? aof->next_allocated : 0);
    pthread_mutex_unlock(&aof->lock);
    return bytes;
}

uint64_t aof_preallocated_bytes(const struct aof *aof)
{
    uint64_t end = atomic_load(&aof->end), alloc_end = atomic_load(&aof->alloc_end);
    return alloc_end > end ? alloc_end - end : 0;
}

void aof_set_min_free(struct aof *aof, uint64_t bytes) { atomic_store(&aof->min_free, bytes); }

bool aof_can_preallocate(const struct aof *aof, uint64_t bytes)
{
    uint64_t kept = atomic_load(&aof->min_free);
    return kept == 0 || disk_free_bytes(aof->disk) >= kept + bytes;
}

bool aof_is_removed(const struct aof *aof) { return disk_is_removed(aof->current->file); }

int aof_set_error(struct aof *aof, int rc)
{
    int none = 0;
    atomic_compare_exchange_strong(&aof->error, &none, rc);
    return aof_error(aof);
}

/* --- segment list --- */

int aof_grow_segment_list(struct aof *aof)
{
    pthread_mutex_lock(&aof->lock);
    int rc = 0;
    if (aof->segment_count == aof->segment_capacity) {
        size_t capacity = aof->segment_capacity ? 2 * aof->segment_capacity : 16;
        struct segment_info *grown = realloc(aof->segments, capacity * sizeof *grown);
        if (grown) {
            aof->segments = grown;
            aof->segment_capacity = capacity;
        }
        rc = grown ? 0 : -ENOMEM;
    }
    pthread_mutex_unlock(&aof->lock);
    return rc;
}

void aof_add_segment(struct aof *aof, uint64_t first_index, uint64_t bytes)
{
    CHECK(aof->segment_count < aof->segment_capacity);
    aof->segments[aof->segment_count++] = (struct segment_info){first_index, bytes};
}

/* --- starting a segment --- */

/* A file that will become a segment. */
struct spare_file {
    struct disk_file *file;
    const char *name;
    uint64_t allocated;
};

/* Takes the file that aof_prepare has created, or else creates one. The latter has a different name, because
 * aof_prepare may be creating its own file concurrently. */
static int get_spare(struct aof *aof, struct spare_file *spare)
{
    pthread_mutex_lock(&aof->lock);
    *spare = (struct spare_file){aof->next, AOF_NEXT_NAME, aof->next_allocated};
    pthread_mutex_unlock(&aof->lock);
    if (spare->file)
        return 0;
    *spare = (struct spare_file){.name = AOF_NOW_NAME};
    return disk_open(aof->disk, spare->name, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, &spare->file);
}

/* Lets aof_prepare create the next file. Before the spare has its new name, that would truncate it. */
static void release_spare_name(struct aof *aof, const struct spare_file *spare)
{
    pthread_mutex_lock(&aof->lock);
    if (aof->next == spare->file)
        aof->next = NULL;
    pthread_mutex_unlock(&aof->lock);
}

/* Preallocates space for a new segment. On a full disk, moves the current segment's preallocated space to the new one.
 * Otherwise even requests that shrink the store would be rejected until the next sync. */
static void allocate_spare(struct aof *aof, struct spare_file *spare)
{
    uint64_t end = atomic_load(&aof->end), alloc_end = atomic_load(&aof->alloc_end);
    spare->allocated = AOF_ALLOC_STEP_BYTES;
    int rc = aof_can_preallocate(aof, spare->allocated) ? disk_allocate(spare->file, 0, spare->allocated) : -ENOSPC;
    if (disk_is_full_error(rc) && aof->current && alloc_end > end) {
        spare->allocated = alloc_end - end;
        atomic_store(&aof->alloc_end, end);
        rc = disk_truncate(aof->current->file, end);
        if (rc == 0)
            rc = disk_allocate(spare->file, 0, spare->allocated);
    }
    if (rc < 0)
        spare->allocated = 0;
}

/* Writes the header, then renames the file to the segment's name. */
static int name_segment(struct aof *aof, const struct spare_file *spare, const struct segment_header *header)
{
    char bytes[SEGMENT_HEADER_BYTES], name[LOG_NAME_BYTES];
    segment_header_encode(header, bytes);
    segment_name(header->first_index, name);
    int rc = disk_write(spare->file, 0, bytes, sizeof bytes);
    return rc < 0 ? rc : disk_rename(aof->disk, spare->name, name);
}

/* Makes `segment` the current segment, and retires the previous one. */
static void switch_segment(struct aof *aof, struct open_segment *segment, uint64_t allocated, bool abandon)
{
    pthread_mutex_lock(&aof->lock);
    struct open_segment *old = aof->current;
    uint64_t end = atomic_load(&aof->end);
    /* If the old segment has no records, the new one has replaced it under the same name. */
    bool replaces = old && old->first_index == segment->first_index;
    if (old) {
        old->end = end;
        old->abandoned = abandon;
        old->next = aof->retired;
        aof->retired = old;
    }
    if (old && !replaces) {
        aof->segments[aof->segment_count - 1].bytes = end;
        atomic_fetch_add(&aof->closed_bytes, end);
    }
    if (!replaces)
        aof_add_segment(aof, segment->first_index, 0);
    aof->current = segment;
    aof->names_changed = true;
    atomic_store(&aof->end, SEGMENT_HEADER_BYTES);
    atomic_store(&aof->alloc_end, allocated);
    aof->rotate_at = aof->options.segment_bytes;
    pthread_mutex_unlock(&aof->lock);
}

int aof_begin_segment(struct aof *aof, uint64_t synced_index, bool abandon)
{
    struct segment_header header = {aof->options.epoch, aof_appended(aof) + 1, synced_index, aof->salt};
    struct open_segment *segment = malloc(sizeof *segment);
    struct spare_file spare = {0};
    int rc = segment ? aof_grow_segment_list(aof) : -ENOMEM;
    if (rc == 0)
        rc = get_spare(aof, &spare);
    if (rc == 0 && spare.allocated == 0)
        allocate_spare(aof, &spare);
    if (rc == 0)
        rc = name_segment(aof, &spare, &header);
    release_spare_name(aof, &spare);
    if (rc < 0) {
        disk_close(spare.file);
        free(segment);
        return rc;
    }
    *segment = (struct open_segment){.file = spare.file, .first_index = header.first_index, .salt = header.salt};
    switch_segment(aof, segment, spare.allocated, abandon);
    return 0;
}

/* --- reserving, appending and writing --- */

int aof_reserve(struct aof *aof, uint64_t bytes)
{
    if (aof_error(aof) < 0 || aof->space_error < 0)
        return aof_error(aof) < 0 ? aof_error(aof) : aof->space_error;
    uint64_t have = atomic_load(&aof->alloc_end);
    uint64_t need = atomic_load(&aof->end) + aof->pending.len + bytes;
    if (need <= have)
        return 0;
    /* Allocate one step more than needed, or only what is needed if the disk is too full for that. */
    uint64_t from = have > atomic_load(&aof->end) ? have : atomic_load(&aof->end), to = need + AOF_ALLOC_STEP_BYTES;
    int rc = aof_can_preallocate(aof, to - from) ? disk_allocate(aof->current->file, from, to - from) : -ENOSPC;
    if (disk_is_full_error(rc)) {
        to = need;
        rc = disk_allocate(aof->current->file, from, to - from);
    }
    if (rc == 0)
        atomic_store(&aof->alloc_end, to);
    return rc;
}

void aof_release_space(struct aof *aof, uint64_t kept_bytes)
{
    uint64_t end = atomic_load(&aof->end);
    kept_bytes += aof->pending.len;
    if (aof_preallocated_bytes(aof) <= kept_bytes || disk_truncate(aof->current->file, end) < 0)
        return;
    int rc = disk_allocate(aof->current->file, end, kept_bytes);
    atomic_store(&aof->alloc_end, rc < 0 ? end : end + kept_bytes);
}

static int write_around_gap(struct disk_file *file, uint64_t offset, struct bytes bytes, const struct record_gap *gap)
{
    size_t gap_end = gap->offset + gap->value.len;
    int rc = disk_write(file, offset, bytes.data, gap->offset);
    if (rc == 0)
        rc = disk_write(file, offset + gap->offset, gap->value.data, gap->value.len);
    return rc < 0 || gap_end == bytes.len
               ? rc
               : disk_write(file, offset + gap_end, bytes.data + gap_end, bytes.len - gap_end);
}

/* Writes at the end of the current segment. `gap` may be NULL. */
static int write_bytes(struct aof *aof, struct bytes bytes, const struct record_gap *gap)
{
    uint64_t end = atomic_load(&aof->end);
    atomic_store(&aof->submitted_bytes, aof->written_bytes + bytes.len);
    int rc = gap ? write_around_gap(aof->current->file, end, bytes, gap)
                 : disk_write(aof->current->file, end, bytes.data, bytes.len);
    aof->space_error = disk_is_full_error(rc) ? rc : 0;
    if (rc < 0)
        return disk_is_full_error(rc) ? rc : aof_set_error(aof, rc);
    pthread_mutex_lock(&aof->lock);
    atomic_store(&aof->end, end + bytes.len);
    aof->written_bytes += bytes.len;
    atomic_store(&aof->written, aof_appended(aof));
    pthread_mutex_unlock(&aof->lock);
    return 0;
}

/* Adds the first of `records` to the offset index. They have just been written at the end of the current segment. */
static void add_offset_entry(struct aof *aof, struct bytes records)
{
    struct offset_entry entry = {.start = {aof->current->first_index, atomic_load(&aof->end) - records.len}};
    size_t length;
    if (record_peek(records, &entry.record, &length) == 0)
        offset_index_add(&aof->offsets, entry);
}

static void clear_pending(struct aof *aof)
{
    aof->pending.len = MARKER_BYTES;
    if (aof->pending.capacity <= KEEP_BYTES)
        return;
    char *smaller = realloc(aof->pending.data, KEEP_BYTES);
    if (!smaller)
        return;
    aof->pending.data = smaller;
    aof->pending.capacity = KEEP_BYTES;
}

/* Rotates if the current segment is full. If rotation fails, for example on a full disk, the current segment stays in
 * use and rotation is retried later. */
static void rotate_if_full(struct aof *aof)
{
    uint64_t end = atomic_load(&aof->end);
    if (end < aof->rotate_at)
        return;
    if (aof->current->first_index > aof_appended(aof) || aof_begin_segment(aof, aof_synced(aof), false) < 0)
        aof->rotate_at = end + aof->options.segment_bytes / 8;
}

int aof_write_pending(struct aof *aof)
{
    uint64_t synced = aof_synced(aof);
    size_t from = MARKER_BYTES;
    if (synced > aof->marker_index) {
        from -= segment_marker_bytes(aof->current->salt);
        segment_marker_encode(aof->current->salt, atomic_load(&aof->end), synced, aof->pending.data + from);
    }
    if (aof->pending.len == from)
        return 0;
    int rc = write_bytes(aof, bytes_make(aof->pending.data + from, aof->pending.len - from), NULL);
    /* only a marker was pending, which can be written later */
    if (disk_is_full_error(rc) && aof->pending.len == MARKER_BYTES) {
        aof->space_error = 0;
        return 0;
    }
    if (rc < 0)
        return rc;
    add_offset_entry(aof, bytes_make(aof->pending.data + MARKER_BYTES, aof->pending.len - MARKER_BYTES));
    aof->marker_index = synced;
    clear_pending(aof);
    return 0;
}

int aof_write(struct aof *aof)
{
    int rc = aof_error(aof);
    if (rc == 0)
        rc = aof_write_pending(aof);
    if (rc == 0)
        rotate_if_full(aof);
    return rc;
}

int aof_append_direct(struct aof *aof, uint64_t index, struct bytes record, const struct record_gap *gap)
{
    CHECK(index == aof_appended(aof) + 1);
    int rc = aof_write(aof);
    if (rc < 0)
        return rc;
    atomic_store(&aof->appended, index);
    rc = write_bytes(aof, record, gap);
    if (rc < 0)
        atomic_store(&aof->appended, index - 1);
    else
        add_offset_entry(aof, record);
    return rc;
}

int aof_append(struct aof *aof, uint64_t index, struct bytes record)
{
    CHECK(index == aof_appended(aof) + 1);
    if (record.len >= DIRECT_BYTES && aof_append_direct(aof, index, record, NULL) == 0)
        return 0;
    int rc = aof_error(aof);
    if (rc == 0)
        rc = record.data ? buf_append(&aof->pending, record.data, record.len) : -ENOMEM;
    if (rc < 0)
        rc = aof_set_error(aof, rc);
    atomic_store(&aof->appended, index);
    return rc;
}

/* Removes any partial data that a failed write has left after the end, because different records may be written there
 * next. */
static void truncate_tail(struct aof *aof)
{
    uint64_t end = atomic_load(&aof->end);
    if (disk_truncate(aof->current->file, end) == 0)
        atomic_store(&aof->alloc_end, end);
}

int aof_write_records(struct aof *aof, const struct log_end *last, struct bytes records)
{
    uint64_t before = aof_appended(aof);
    CHECK(last->index > before);

    /* Write the earlier records first, so that a failure below can clear the pending buffer without losing them. */
    int rc = aof_reserve(aof, records.len);
    if (rc == 0)
        rc = aof_write_pending(aof);
    bool is_direct = records.len >= DIRECT_BYTES;
    if (rc == 0 && !is_direct)
        rc = buf_append(&aof->pending, records.data, records.len);
    if (rc < 0)
        return disk_is_full_error(rc) ? -ENOSPC : rc;

    /* write_bytes publishes the appended index as written, so that index must be set first. */
    atomic_store(&aof->appended, last->index);
    rc = is_direct ? write_bytes(aof, records, NULL) : aof_write_pending(aof);
    if (rc == 0 && is_direct)
        add_offset_entry(aof, records);

    /* None of the records may stay in the log, and so no write is left to retry. */
    if (rc < 0) {
        atomic_store(&aof->appended, before);
        clear_pending(aof);
        truncate_tail(aof);
        aof->space_error = 0;
        return disk_is_full_error(rc) ? -ENOSPC : rc;
    }

    /* A new segment's header gets this epoch, so set it before the rotation. */
    aof->options.epoch = last->epoch;
    rotate_if_full(aof);
    return 0;
}

int aof_repair(struct aof *aof)
{
    uint64_t appended = aof_appended(aof);
    int rc = aof_begin_segment(aof, appended, true);
    if (rc < 0)
        return rc;
    pthread_mutex_lock(&aof->lock);
    aof->generation++;
    for (struct open_segment *segment = aof->retired; segment; segment = segment->next)
        segment->abandoned = true;
    atomic_store(&aof->written, appended);
    atomic_store(&aof->synced, appended);
    atomic_store(&aof->error, 0);
    pthread_mutex_unlock(&aof->lock);
    aof->marker_index = appended; /* the new segment's header records this index */
    aof->space_error = 0;
    clear_pending(aof);
    return 0;
}

int aof_rotate(struct aof *aof)
{
    int rc = aof_error(aof);
    if (rc == 0)
        rc = aof_write_pending(aof);
    if (rc < 0 || aof->current->first_index > aof_appended(aof)) /* an empty segment needs no rotation */
        return rc;
    return aof_begin_segment(aof, aof_synced(aof), false);
}
