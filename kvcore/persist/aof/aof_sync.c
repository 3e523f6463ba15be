/* The part of the AOF that runs in the background thread: syncs written records, closes retired segments, prepares the
 * next segment and removes obsolete ones. aof.c describes the design.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/persist/aof/aof_internal.h"
#include "kvcore/persist/aof/segment.h"

#include <stdlib.h>

/* The state that one aof_sync captures under the lock. */
struct sync_job {
    struct open_segment *retired; /* newest first */
    struct disk_file *current;
    uint64_t target, written_bytes;
    unsigned generation;
    bool names;
};

static void start_job(struct aof *aof, struct sync_job *job)
{
    pthread_mutex_lock(&aof->lock);
    *job = (struct sync_job){.current = aof->current->file, .names = aof->names_changed, .generation = aof->generation};
    job->target = aof_written(aof);
    job->written_bytes = aof->written_bytes;
    job->retired = aof->retired;
    aof->retired = NULL;
    aof->names_changed = false;
    pthread_mutex_unlock(&aof->lock);
}

static int sync_retired(struct open_segment *segment)
{
    if (!segment || segment->abandoned)
        return 0;
    int rc = sync_retired(segment->next);
    if (rc < 0)
        return rc;
    /* Release the preallocated space. A failure only leaves it allocated. */
    (void)disk_truncate(segment->file, segment->end);
    return disk_sync(segment->file);
}

void aof_close_segments(struct open_segment *segment)
{
    while (segment) {
        struct open_segment *next = segment->next;
        disk_close(segment->file);
        free(segment);
        segment = next;
    }
}

/* Publishes the result of a sync. If the log was repaired during the sync, the result refers to abandoned segments and
 * is ignored. */
static void publish_result(struct aof *aof, const struct sync_job *job, int rc)
{
    pthread_mutex_lock(&aof->lock);
    if (aof->generation != job->generation)
        aof->names_changed = true;
    else if (rc < 0)
        aof_set_error(aof, rc);
    else if (job->target > aof_synced(aof))
        atomic_store(&aof->synced, job->target);
    pthread_mutex_unlock(&aof->lock);
}

static int sync_all(struct aof *aof, uint64_t *ret_index)
{
    struct sync_job job;
    int rc = aof_error(aof);
    if (rc < 0)
        return rc;
    start_job(aof, &job);
    if (job.target > aof_synced(aof) || job.names) {
        rc = sync_retired(job.retired);
        if (rc == 0)
            rc = disk_sync(job.current);
        if (rc == 0 && job.names)
            rc = disk_sync_names(aof->disk);
        publish_result(aof, &job, rc);
    }
    aof_close_segments(job.retired);
    if (rc < 0)
        return rc;
    atomic_store(&aof->synced_bytes, job.written_bytes);
    *ret_index = job.target;
    return 0;
}

int aof_sync(struct aof *aof, uint64_t *ret_index)
{
    pthread_mutex_lock(&aof->sync_lock);
    int rc = sync_all(aof, ret_index);
    pthread_mutex_unlock(&aof->sync_lock);
    return rc;
}

/* Opens the segment again, because aof_sync may close its file meanwhile, and must still see its errors. */
static void write_back_segment(struct aof *aof, struct log_offset from, uint64_t to)
{
    char name[LOG_NAME_BYTES];
    struct disk_file *file;
    uint64_t size;
    segment_name(from.segment, name);
    if (from.offset >= to || disk_open(aof->disk, name, 0, &file) < 0)
        return;

    if (disk_size(file, &size) == 0)
        disk_write_back(file, from.offset, size < to ? size : to);
    disk_close(file);
}

void aof_write_back(struct aof *aof)
{
    /* The end is left out: the store's thread would have to wait for a page that the device is writing. */
    pthread_mutex_lock(&aof->lock);
    struct log_offset end = {aof->current->first_index, atomic_load(&aof->end)};
    pthread_mutex_unlock(&aof->lock);
    end.offset -= end.offset % DISK_WRITE_BACK_BYTES_MIN;

    if (aof->write_back_offset.segment != end.segment) {
        write_back_segment(aof, aof->write_back_offset, UINT64_MAX);
        aof->write_back_offset = (struct log_offset){end.segment, 0};
    }
    write_back_segment(aof, aof->write_back_offset, end.offset);
    aof->write_back_offset = end;
}

/* Preallocates more space for the current segment, unless enough remains or the segment will rotate soon. */
static void preallocate(struct aof *aof)
{
    pthread_mutex_lock(&aof->lock);
    struct open_segment *segment = aof->current;
    uint64_t have = atomic_load(&aof->alloc_end);
    uint64_t end = atomic_load(&aof->end);
    pthread_mutex_unlock(&aof->lock);
    uint64_t from = have > end ? have : end;
    if (from - end > AOF_ALLOC_STEP_BYTES / 2 || from >= aof->options.segment_bytes ||
        !aof_can_preallocate(aof, AOF_ALLOC_STEP_BYTES) || disk_allocate(segment->file, from, AOF_ALLOC_STEP_BYTES) < 0)
        return;
    pthread_mutex_lock(&aof->lock);
    if (aof->current == segment) /* the store's thread may have rotated or allocated in the meantime */
        atomic_compare_exchange_strong(&aof->alloc_end, &have, (from + AOF_ALLOC_STEP_BYTES));
    pthread_mutex_unlock(&aof->lock);
}

static void create_next(struct aof *aof)
{
    pthread_mutex_lock(&aof->lock);
    bool due = !aof->next && atomic_load(&aof->end) > aof->options.segment_bytes / 2;
    pthread_mutex_unlock(&aof->lock);
    struct disk_file *file;
    if (!due || disk_open(aof->disk, AOF_NEXT_NAME, DISK_WRITE | DISK_CREATE | DISK_TRUNCATE, &file) < 0)
        return;
    uint64_t allocated =
        aof->options.segment_bytes < AOF_ALLOC_STEP_BYTES ? aof->options.segment_bytes : AOF_ALLOC_STEP_BYTES;
    if (!aof_can_preallocate(aof, allocated) || disk_allocate(file, 0, allocated) < 0)
        allocated = 0;
    pthread_mutex_lock(&aof->lock);
    aof->next = file;
    aof->next_allocated = allocated;
    pthread_mutex_unlock(&aof->lock);
}

void aof_prepare(struct aof *aof)
{
    if (aof_error(aof) < 0)
        return;
    preallocate(aof);
    create_next(aof);
}

void aof_retain_from(struct aof *aof, uint64_t index)
{
    pthread_mutex_lock(&aof->lock);
    aof->retain_from = index && index < UINT64_MAX ? index - 1 : index;
    pthread_mutex_unlock(&aof->lock);
}

void aof_override_retention(struct aof *aof)
{
    pthread_mutex_lock(&aof->lock);
    aof->ignore_retention = true;
    pthread_mutex_unlock(&aof->lock);
}

/* Returns the first index of the oldest segment if that segment can be removed, and otherwise 0. */
static uint64_t first_removable(struct aof *aof, uint64_t index, bool ignore_retention)
{
    pthread_mutex_lock(&aof->lock);
    bool is_removable = aof->segment_count > 1 && aof->segments[1].first_index <= index + 1 &&
                        (ignore_retention || aof->segments[1].first_index <= aof->retain_from);
    uint64_t first = is_removable ? aof->segments[0].first_index : 0;
    pthread_mutex_unlock(&aof->lock);
    return first;
}

uint64_t aof_removable_bytes(struct aof *aof, uint64_t index)
{
    uint64_t bytes = 0;
    pthread_mutex_lock(&aof->lock);
    for (size_t i = 0; i + 1 < aof->segment_count && aof->segments[i + 1].first_index <= index + 1; i++)
        bytes += aof->segments[i].bytes;
    pthread_mutex_unlock(&aof->lock);
    return bytes;
}

static void drop_segment_info(struct aof *aof, uint64_t first_index)
{
    pthread_mutex_lock(&aof->lock);
    if (aof->segment_count > 1 && aof->segments[0].first_index == first_index) {
        atomic_fetch_sub(&aof->closed_bytes, aof->segments[0].bytes);
        aof->segment_count--;
        memmove(aof->segments, aof->segments + 1, aof->segment_count * sizeof *aof->segments);
    }
    pthread_mutex_unlock(&aof->lock);
}

/* The directory is synced before any removal, so that a power loss cannot leave it without a log. */
int aof_remove_until(struct aof *aof, uint64_t index)
{
    pthread_mutex_lock(&aof->lock);
    bool ignore_retention = aof->ignore_retention;
    aof->ignore_retention = false;
    pthread_mutex_unlock(&aof->lock);
    uint64_t first = first_removable(aof, index, ignore_retention);
    int rc = first ? disk_sync_names(aof->disk) : 0;
    while (rc == 0 && first) {
        rc = aof_remove_segment(aof->disk, first);
        if (rc == 0)
            drop_segment_info(aof, first);
        first = first_removable(aof, index, ignore_retention);
    }
    return rc;
}
