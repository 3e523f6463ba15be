/* Deletes the objects that no extent refers to.
 *
 *    cold_table.released ──> unsynced ──the log is durable──> deletable ──> DELETE
 *
 * An object without a reference never gets one again, unless its upload is still in flight. After a power failure,
 * however, recovery could restore the reference, and so could a failover. A deletion therefore waits until the log is
 * committed, and synced on all in-sync members.
 *
 * These lists are not stored. Instead, the bucket is listed after each start, after a failure, and once an hour. That
 * finds the garbage of a crash, and also the objects that the bucket has lost.
 */
#include "kvcore/base/buf_array.h"
#include "kvcore/base/error.h"
#include "kvcore/bucket/tier_internal.h"
#include "kvcore/os/disk.h"

#include <sys/param.h>

enum { DELETE_BATCH_BYTES = 64 * sizeof(uint64_t), FAILED_LISTING_DELAY_MS = 5 * TIER_RETRY_MS };

static struct buf *released_of(const struct tier *tier) { return &tier_tree(tier)->cold.released; }

/* If this runs out of memory, the next listing finds the object. */
void collector_add(struct tier *tier, uint64_t object_id)
{
    (void)buf_append(released_of(tier), &object_id, sizeof object_id);
}

bool collector_is_idle(const struct tier *tier)
{
    const struct collector *collector = &tier->collector;
    return !released_of(tier)->len && !collector->unsynced.len && !collector->deletable.len && !collector->deletions;
}

/* --- deleting --- */

/* Gives *to, which is empty, the contents of *from. */
static void move_ids(struct buf *to, struct buf *from)
{
    buf_close(to);
    *to = *from;
    *from = (struct buf){0};
}

static uint64_t durable_index(const struct tier *tier)
{
    uint64_t synced = tier->host->synced_index(tier->host);
    return tier->store->is_replicated ? MIN(synced, tier->store->committed) : synced;
}

static void advance_lists(struct tier *tier)
{
    struct collector *collector = &tier->collector;
    if (collector->unsynced.len && !collector->deletable.len && durable_index(tier) >= collector->unsynced_index)
        move_ids(&collector->deletable, &collector->unsynced);

    if (released_of(tier)->len && !collector->unsynced.len) {
        move_ids(&collector->unsynced, released_of(tier));
        collector->unsynced_index = tier->store->state.index;
    }
}

static bool start_delete(struct tier *tier)
{
    struct buf *ids = &tier->collector.deletable;
    size_t bytes = MIN(ids->len, DELETE_BATCH_BYTES);
    struct bucket_job *job = bucket_job_new(BUCKET_DELETE, 0, bytes);
    if (!job)
        return false;

    ids->len -= bytes;
    memcpy(job->data.data, ids->data + ids->len, bytes);
    BUF_FOREACH(const uint64_t, id, &job->data) {
        object_cache_forget(tier, *id);
        radix_remove(&tier->lost, &tier->mem, *id);
    }

    tier->collector.deletions++;
    tier_submit(tier, job);
    return true;
}

/* --- listing --- */

static void start_listing(struct tier *tier)
{
    struct collector *collector = &tier->collector;
    struct bucket_job *job = bucket_job_new(BUCKET_LIST, collector->next_partition, 0);
    if (!job)
        return;

    collector->first_unlisted_id = uploader_first_unfinished_id(&tier->uploader);
    collector->is_listing = true;
    if (collector->next_partition == 0)
        collector->listing_started_ms = tier_now_ms(tier);
    tier_submit(tier, job);
}

static void find_garbage(struct tier *tier, const struct bucket_job *listing)
{
    BUF_FOREACH(const uint64_t, id, &listing->data)
        if (!radix_find(&tier_tree(tier)->cold.objects, *id) && !uploader_is_uploading(&tier->uploader, *id))
            collector_add(tier, *id);
}

/* Returns the lowest id from `id` on that is in the partition. Wraps around to a lower one if there is none. */
static uint64_t next_id_in(unsigned partition, uint64_t id)
{
    unsigned runs = (partition + BUCKET_PARTITIONS - bucket_partition_of(id)) % BUCKET_PARTITIONS;
    return runs == 0 ? id : id - id % BUCKET_RUN_IDS + (uint64_t)runs * BUCKET_RUN_IDS;
}

static void find_missing(struct tier *tier, const struct bucket_job *listing)
{
    const struct radix *objects = &tier_tree(tier)->cold.objects;
    uint64_t first_new = tier->collector.first_unlisted_id, new_count = tier->uploader.next_id - first_new;
    unsigned partition = (unsigned)listing->id;

    for (uint64_t from = 0, id; radix_next(objects, from, &id);) {
        bool is_new = id - first_new < new_count;
        if (bucket_partition_of(id) == partition && !is_new && !bucket_job_lists(listing, id))
            tier_add_lost(tier, id, -ENOENT);

        from = next_id_in(partition, id + 1);
        if (from <= id)
            break;
    }
}

static void plan_listing(struct tier *tier)
{
    struct collector *collector = &tier->collector;
    int64_t now_ms = tier_now_ms(tier);
    if (tier->checker.self.shard && !collector->has_listed)
        collector->second_listing_ms = now_ms + TIER_SECOND_LISTING_MS;
    collector->has_listed = true;

    /* A failure or a new epoch starts an earlier listing, which may miss the uploads of the former primary too. */
    bool was_early = collector->listing_started_ms < collector->second_listing_ms;
    collector->listing_due_ms = was_early ? collector->second_listing_ms : now_ms + TIER_LISTING_PERIOD_MS;
}

void collector_complete(struct tier *tier, const struct bucket_job *job)
{
    struct collector *collector = &tier->collector;
    if (job->verb == BUCKET_DELETE) {
        collector->deletions--;
        tier->stats.deleted_objects += job->rc == 0 ? job->data.len / sizeof(uint64_t) : 0;
        return;
    }

    /* Without the lease, another primary may have added and deleted objects, so the partition is listed again. */
    collector->is_listing = false;
    if (!store_may_log(tier->store) || !tier->checker.is_confirmed || job->id != collector->next_partition)
        return;
    if (job->rc == 0) {
        find_garbage(tier, job);
        find_missing(tier, job);
    }

    /* A partition that cannot be listed must not keep the garbage in the others. */
    collector->next_partition = (collector->next_partition + 1) % BUCKET_PARTITIONS;
    if (collector->next_partition == 0)
        plan_listing(tier);
}

static bool may_delete(const struct tier *tier)
{
    /* A full bucket needs the deletions most, but may reject a new primary's `owner`. Each job checks the owner. */
    if (disk_is_full_error(tier->checker.error.code))
        return true;

    /* During any other failure, requests would only cost. */
    return tier->checker.is_confirmed && tier->checker.error.code == 0;
}

void collector_run(struct tier *tier)
{
    struct collector *collector = &tier->collector;
    advance_lists(tier);
    if (!may_delete(tier))
        return;
    while (collector->deletable.len && collector->deletions < tier->limits.deletions_max)
        if (!start_delete(tier))
            break;

    if (collector->is_listing || !store_may_log(tier->store) || !tier->checker.is_confirmed)
        return;

    /* The listing after a failure finds the objects whose deletion has failed. */
    int64_t now_ms = tier_now_ms(tier);
    if (collector->has_failure && collector->next_partition == 0) {
        collector->has_failure = false;
        collector->listing_due_ms = MIN(collector->listing_due_ms, now_ms + FAILED_LISTING_DELAY_MS);
    }
    if (now_ms >= collector->listing_due_ms)
        start_listing(tier);
}

void collector_close(struct collector *collector)
{
    buf_close(&collector->unsynced);
    buf_close(&collector->deletable);
}
