/* THE DATA
 *
 *   pending            appended, not written: [room for a mark | records]
 *   current            the segment that is written to, at `end`
 *   retired segments   full or abandoned ones whose files are still open: to be synced and closed by aof_sync
 *   next               a file without a name of its own yet (log-next.tmp), made and allocated ahead by aof_prepare
 *
 * This file has the functions of the store's thread, aof_sync.c those of the other thread; aof_open.c opens and closes
 * the log.
 *
 * ROTATION waits only for a rename. The new segment gets its header, then its name. The old segment is passed to the
 * other thread, which syncs it before any later record counts as synced. A power loss in between may leave the new
 * segment and take records from the end of the old one; none of them had been called synced, and no mark covers them,
 * so recovery cuts the log there.
 *
 * THE ORDER that makes a crash safe: sync retired segments, sync the current one, sync the names; only then the records
 * count as synced. aof_open removes everything behind the end that recovery has found, and syncs that removal, before
 * it appends the first record there. Otherwise old records could come back after a power loss.
 *
 * ROOM. The current segment has blocks allocated up to `room_end`, extended by AOF_ROOM_STEP_BYTES, mostly by the other
 * thread before it is needed. The file's size is the written length, so that no zeros are read behind the end.
 *
 * The lock guards the data that both threads use, and is held for a few assignments at a time. Only the other thread
 * closes files, so it may still use a segment that the store's thread has just retired.
 *
 * Rejected: O_DIRECT with padded blocks, since single records would take a whole block each; a thread for the writes
 * too, since passing them to a thread costs more than a write(2) into the page cache; and a log mapped into memory.
 * That would save each change its system call (130 bytes would take 0.5 instead of 2.2 microseconds), but a full or
 * failing disk would be a SIGBUS, where a write returns an error.
 */
#include "kvcore/persist/aof/aof.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/persist/aof/aof_internal.h"
#include "kvcore/persist/aof/segment.h"

#include <stdlib.h>

enum {
    DIRECT_BYTES = 256 << 10, /* a record of at least this size is not copied */
    KEEP_BYTES = 1 << 20,     /* a larger buffer for pending records is freed once it is empty */
};

static bool is_no_room(int rc) { return rc == -ENOSPC || rc == -EDQUOT; }

uint64_t aof_appended(const struct aof *aof) { return atomic_load(&aof->appended); }
uint64_t aof_written(const struct aof *aof) { return atomic_load(&aof->written); }
uint64_t aof_synced(const struct aof *aof) { return atomic_load(&aof->synced); }
int aof_error(const struct aof *aof) { return atomic_load(&aof->error); }
uint64_t aof_bytes(const struct aof *aof) { return atomic_load(&aof->closed_bytes) + atomic_load(&aof->end); }

const struct log_hints *aof_hints(const struct aof *aof) { return &aof->hints; }

uint64_t aof_taken_bytes(struct aof *aof)
{
    pthread_mutex_lock(&aof->lock);
    uint64_t end = atomic_load(&aof->end), room_end = atomic_load(&aof->room_end);
    uint64_t bytes =
        atomic_load(&aof->closed_bytes) + (end > room_end ? end : room_end) + (aof->next ? aof->next_room : 0);
    pthread_mutex_unlock(&aof->lock);
    return bytes;
}

uint64_t aof_ahead_bytes(const struct aof *aof)
{
    uint64_t end = atomic_load(&aof->end), room_end = atomic_load(&aof->room_end);
    return room_end > end ? room_end - end : 0;
}

void aof_keep_free(struct aof *aof, uint64_t bytes) { atomic_store(&aof->kept_free, bytes); }

bool aof_may_take_ahead(const struct aof *aof, uint64_t bytes)
{
    uint64_t kept = atomic_load(&aof->kept_free);
    return kept == 0 || disk_room(aof->disk) >= kept + bytes;
}

int aof_set_broken(struct aof *aof, int rc)
{
    int none = 0;
    atomic_compare_exchange_strong(&aof->error, &none, rc);
    return aof_error(aof);
}

/* --- the list of segments --- */

int aof_reserve_known(struct aof *aof)
{
    pthread_mutex_lock(&aof->lock);
    int rc = 0;
    if (aof->known_count == aof->known_capacity) {
        size_t capacity = aof->known_capacity ? 2 * aof->known_capacity : 16;
        struct known *known = realloc(aof->known, capacity * sizeof *known);
        if (known) {
            aof->known = known;
            aof->known_capacity = capacity;
        }
        rc = known ? 0 : -ENOMEM;
    }
    pthread_mutex_unlock(&aof->lock);
    return rc;
}

void aof_know(struct aof *aof, uint64_t first_index, uint64_t bytes)
{
    CHECK(aof->known_count < aof->known_capacity);
    aof->known[aof->known_count++] = (struct known){first_index, bytes};
}

/* --- beginning a segment --- */

/* A file that will become a segment. */
struct blank {
    struct disk_file *file;
    const char *name;
    uint64_t room;
};

/* Takes the file that aof_prepare has made, or makes one now. The latter has another name, since aof_prepare may be
 * making its file at this moment. */
static int take_blank(struct aof *aof, struct blank *blank)
{
    pthread_mutex_lock(&aof->lock);
    *blank = (struct blank){aof->next, AOF_NEXT_NAME, aof->next_room};
    aof->next = NULL;
    pthread_mutex_unlock(&aof->lock);
    if (blank->file)
        return 0;
    *blank = (struct blank){.name = AOF_NOW_NAME};
    return disk_open(aof->disk, blank->name, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, &blank->file);
}

/* Reserves room for a new segment that has none yet. On a full disk it takes over the room that the current segment has
 * reserved. Otherwise even requests that make the store smaller would be refused until the next sync. */
static void take_room(struct aof *aof, struct blank *blank)
{
    uint64_t end = atomic_load(&aof->end), room_end = atomic_load(&aof->room_end);
    blank->room = AOF_ROOM_STEP_BYTES;
    int rc = aof_may_take_ahead(aof, blank->room) ? disk_allocate(blank->file, 0, blank->room) : -ENOSPC;
    if (is_no_room(rc) && aof->current && room_end > end) {
        blank->room = room_end - end;
        atomic_store(&aof->room_end, end);
        rc = disk_truncate(aof->current->file, end);
        if (rc == 0)
            rc = disk_allocate(blank->file, 0, blank->room);
    }
    if (rc < 0)
        blank->room = 0;
}

/* Writes the header, then renames the file to the segment's name. */
static int name_segment(struct aof *aof, const struct blank *blank, const struct segment_header *header)
{
    char bytes[SEGMENT_HEADER_BYTES], name[LOG_NAME_BYTES];
    segment_header_encode(header, bytes);
    segment_name(header->first_index, name);
    int rc = disk_write(blank->file, 0, bytes, sizeof bytes);
    return rc < 0 ? rc : disk_rename(aof->disk, blank->name, name);
}

/* Makes `part` the current segment. */
static void change_current(struct aof *aof, struct part *part, uint64_t room, bool abandon)
{
    pthread_mutex_lock(&aof->lock);
    struct part *old = aof->current;
    uint64_t end = atomic_load(&aof->end);
    /* The old segment has no record, and the new one takes its name. */
    bool again = old && old->first_index == part->first_index;
    if (old) {
        old->end = end;
        old->abandoned = abandon;
        old->next = aof->retired;
        aof->retired = old;
    }
    if (old && !again) {
        aof->known[aof->known_count - 1].bytes = end;
        atomic_fetch_add(&aof->closed_bytes, end);
    }
    if (!again)
        aof_know(aof, part->first_index, 0);
    aof->current = part;
    aof->names_changed = true;
    atomic_store(&aof->end, SEGMENT_HEADER_BYTES);
    atomic_store(&aof->room_end, room);
    aof->rotate_at = aof->options.segment_bytes;
    pthread_mutex_unlock(&aof->lock);
}

int aof_begin_segment(struct aof *aof, uint64_t synced_index, bool abandon)
{
    struct segment_header header = {aof->options.epoch, aof_appended(aof) + 1, synced_index, aof->salt};
    struct part *part = malloc(sizeof *part);
    struct blank blank = {0};
    int rc = part ? aof_reserve_known(aof) : -ENOMEM;
    if (rc == 0)
        rc = take_blank(aof, &blank);
    if (rc == 0 && blank.room == 0)
        take_room(aof, &blank);
    if (rc == 0)
        rc = name_segment(aof, &blank, &header);
    if (rc < 0) {
        disk_close(blank.file);
        free(part);
        return rc;
    }
    *part = (struct part){.file = blank.file, .first_index = header.first_index, .salt = header.salt};
    change_current(aof, part, blank.room, abandon);
    return 0;
}

/* --- room, appending, writing: for the store's thread --- */

int aof_room(struct aof *aof, uint64_t bytes)
{
    if (aof_error(aof) < 0 || aof->stuck < 0)
        return aof_error(aof) < 0 ? aof_error(aof) : aof->stuck;
    uint64_t have = atomic_load(&aof->room_end);
    uint64_t need = atomic_load(&aof->end) + aof->pending.len + bytes;
    if (need <= have)
        return 0;
    /* Reserve a step more than needed; if the disk has no room for that, only what is needed now. */
    uint64_t from = have > atomic_load(&aof->end) ? have : atomic_load(&aof->end), to = need + AOF_ROOM_STEP_BYTES;
    int rc = aof_may_take_ahead(aof, to - from) ? disk_allocate(aof->current->file, from, to - from) : -ENOSPC;
    if (is_no_room(rc)) {
        to = need;
        rc = disk_allocate(aof->current->file, from, to - from);
    }
    if (rc == 0)
        atomic_store(&aof->room_end, to);
    return rc;
}

void aof_give_back(struct aof *aof, uint64_t kept_bytes)
{
    uint64_t end = atomic_load(&aof->end);
    if (aof_ahead_bytes(aof) <= kept_bytes || disk_truncate(aof->current->file, end) < 0)
        return;
    int rc = disk_allocate(aof->current->file, end, kept_bytes);
    atomic_store(&aof->room_end, rc < 0 ? end : end + kept_bytes);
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
    int rc = gap ? write_around_gap(aof->current->file, end, bytes, gap)
                 : disk_write(aof->current->file, end, bytes.data, bytes.len);
    aof->stuck = is_no_room(rc) ? rc : 0;
    if (rc < 0)
        return is_no_room(rc) ? rc : aof_set_broken(aof, rc);
    pthread_mutex_lock(&aof->lock);
    atomic_store(&aof->end, end + bytes.len);
    atomic_store(&aof->written, aof_appended(aof));
    pthread_mutex_unlock(&aof->lock);
    return 0;
}

/* `records` have just been written, and end the current segment. */
static void note_hint(struct aof *aof, struct bytes records)
{
    struct log_hint hint = {.start = {aof->current->first_index, atomic_load(&aof->end) - records.len}};
    size_t length;
    if (record_peek(records, &hint.record, &length) == 0)
        log_hints_note(&aof->hints, hint);
}

static void empty_pending(struct aof *aof)
{
    aof->pending.len = MARK_BYTES;
    if (aof->pending.capacity <= KEEP_BYTES)
        return;
    char *smaller = realloc(aof->pending.data, KEEP_BYTES);
    if (!smaller)
        return;
    aof->pending.data = smaller;
    aof->pending.capacity = KEEP_BYTES;
}

/* Begins the next segment if the current one is full. If that fails, perhaps for lack of room, the current one is used
 * for a while longer. */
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
    size_t from = MARK_BYTES;
    if (synced > aof->marked) {
        from -= segment_mark_bytes(aof->current->salt);
        segment_mark_encode(aof->current->salt, atomic_load(&aof->end), synced, aof->pending.data + from);
    }
    if (aof->pending.len == from)
        return 0;
    int rc = write_bytes(aof, bytes_make(aof->pending.data + from, aof->pending.len - from), NULL);
    if (is_no_room(rc) && aof->pending.len == MARK_BYTES) { /* only a mark was pending, and it can wait */
        aof->stuck = 0;
        return 0;
    }
    if (rc < 0)
        return rc;
    note_hint(aof, bytes_make(aof->pending.data + MARK_BYTES, aof->pending.len - MARK_BYTES));
    aof->marked = synced;
    empty_pending(aof);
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
        note_hint(aof, record);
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
        rc = aof_set_broken(aof, rc);
    atomic_store(&aof->appended, index);
    return rc;
}

/* Removes what a failed write has left behind the end: the records that come there later may be others. */
static void clear_end(struct aof *aof)
{
    uint64_t end = atomic_load(&aof->end);
    if (disk_truncate(aof->current->file, end) == 0)
        atomic_store(&aof->room_end, end);
}

int aof_take(struct aof *aof, const struct log_end *last, struct bytes records)
{
    uint64_t before = aof_appended(aof);
    CHECK(last->index > before);
    int rc = aof_room(aof, records.len);
    if (rc == 0)
        rc = aof_write_pending(aof);
    bool is_direct = records.len >= DIRECT_BYTES;
    if (rc == 0 && !is_direct)
        rc = buf_append(&aof->pending, records.data, records.len);
    if (rc < 0)
        return is_no_room(rc) ? -ENOSPC : rc;
    atomic_store(&aof->appended, last->index);
    rc = is_direct ? write_bytes(aof, records, NULL) : aof_write_pending(aof);
    if (rc == 0 && is_direct)
        note_hint(aof, records);
    if (rc < 0) {
        atomic_store(&aof->appended, before);
        empty_pending(aof);
        clear_end(aof);
        aof->stuck = 0;
        return is_no_room(rc) ? -ENOSPC : rc;
    }
    aof->options.epoch = last->epoch;
    rotate_if_full(aof);
    return 0;
}

int aof_mend(struct aof *aof)
{
    uint64_t appended = aof_appended(aof);
    int rc = aof_begin_segment(aof, appended, true);
    if (rc < 0)
        return rc;
    pthread_mutex_lock(&aof->lock);
    aof->generation++;
    for (struct part *part = aof->retired; part; part = part->next)
        part->abandoned = true;
    atomic_store(&aof->written, appended);
    atomic_store(&aof->synced, appended);
    atomic_store(&aof->error, 0);
    pthread_mutex_unlock(&aof->lock);
    aof->marked = appended; /* the new segment's header says so */
    aof->stuck = 0;
    empty_pending(aof);
    return 0;
}

int aof_rotate(struct aof *aof)
{
    int rc = aof_error(aof);
    if (rc == 0)
        rc = aof_write_pending(aof);
    if (rc < 0 || aof->current->first_index > aof_appended(aof)) /* a segment without records need not be rotated */
        return rc;
    return aof_begin_segment(aof, aof_synced(aof), false);
}
