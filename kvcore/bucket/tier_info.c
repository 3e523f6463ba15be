/* Reports the tier's state: the section `bucket` of `info`, and the log. */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/bucket/tier_internal.h"

#include <inttypes.h>
#include <stdio.h>

enum { LOSS_LOG_INTERVAL_MS = 1000, FINDING_MS = 3600 * 1000 };

struct bucket_error tier_error(const struct tier *tier)
{
    /* A bucket without the right owner gets no uploads, which would look like a timeout. */
    const struct checker *checker = &tier->checker;
    if (checker->error.code && !checker->is_confirmed)
        return checker->error;
    if (tier->uploader.error.code)
        return tier->uploader.error;
    if (tier->base.is_stalled || tier->cache.overdue_bytes)
        return (struct bucket_error){.code = -ETIMEDOUT};
    if (checker->error.code)
        return checker->error;
    return tier_now_ms(tier) < tier->stats.error_until_ms ? tier->stats.error : (struct bucket_error){0};
}

static uint64_t recently_lost(const struct tier *tier)
{
    return tier_now_ms(tier) - tier->stats.lost_ms < FINDING_MS ? tier->stats.recently_lost : 0;
}

void tier_log_loss(struct tier *tier, uint64_t object_id, int error)
{
    struct tier_stats *stats = &tier->stats;
    int64_t now_ms = tier_now_ms(tier);
    stats->recently_lost = recently_lost(tier) + 1;
    stats->lost++;
    stats->lost_ms = now_ms;

    /* A replaced disk loses all objects at once. */
    if (stats->lost > 1 && now_ms - stats->logged_loss_ms < LOSS_LOG_INTERVAL_MS)
        return;
    stats->logged_loss_ms = now_ms;
    log_warning("the object %016" PRIx64 " in the bucket '%s' is %s, so its files are evicted (%" PRIu64
                " lost so far); check that no other program or rule changes the bucket",
                object_id, tier->location, error == -ENOENT ? "missing" : "damaged", stats->lost);
}

static void add_sizes(const struct tier *tier, struct kv_fields *fields)
{
    fields_gauge(fields, "bucket.size_bytes", store_size(tier->store),
                 "The size of the cache, in memory and in the bucket.");
    fields_gauge(fields, "bucket.max_size_bytes", tier->base.max_bytes, "The setting max-size.");
    health_add_objects(&tier_tree(tier)->cold, fields);
    fields_gauge(fields, "bucket.backlog_bytes", tier->base.backlog_bytes, "Used memory that uploads could free.");
    fields_gauge(fields, "bucket.unmovable_bytes", store_tier_unmovable_bytes(tier->store),
                 "Used memory that uploads cannot free: inodes, small files, and files that are never evicted.");
    fields_gauge(fields, "bucket.cache_bytes", tier->cache.bytes,
                 "Memory for fetched objects, in addition to the used memory.");
    fields_gauge(fields, "bucket.never_bytes", tier->scanner.last_stranded_bytes,
                 "Data below user.kv.evict=never that has not returned to memory.");
}

static void add_requests(const struct tier *tier, struct kv_fields *fields)
{
    const struct tier_stats *stats = &tier->stats;
    fields_counter(fields, "bucket.puts", stats->requests[BUCKET_PUT], "Uploads of an object.");
    fields_counter(fields, "bucket.put_bytes", stats->put_bytes, "Uploaded data.");
    fields_histogram(fields, "bucket.put_duration", &stats->put_times, "The duration of successful uploads.");
    fields_counter(fields, "bucket.gets", stats->requests[BUCKET_GET], "Fetches of an object.");
    fields_counter(fields, "bucket.get_bytes", stats->get_bytes, "Fetched data.");
    fields_histogram(fields, "bucket.get_duration", &stats->get_times, "The duration of successful fetches.");
    fields_counter(fields, "bucket.lists", stats->requests[BUCKET_LIST], "Listings of a part of the bucket.");
    fields_counter(fields, "bucket.checks", stats->requests[BUCKET_CHECK],
                   "Checks of the bucket, each with four requests.");
    fields_counter(fields, "bucket.deletes", stats->deleted_objects, "Deleted objects.");
    fields_counter(fields, "bucket.wasted_puts", stats->wasted_uploads, "Uploads whose file had changed meanwhile.");
    fields_counter(fields, "bucket.write_waits", tier->base.write_waits, "Times that a write has waited for uploads.");
    fields_counter(fields, "bucket.errors", stats->errors, "Failed requests to the bucket.");
    fields_counter(fields, "bucket.lost", stats->lost, "Objects that were missing or damaged.");
    fields_gauge(fields, "bucket.recently_lost", recently_lost(tier),
                 "Objects that were lost recently. 0 again after an hour without a loss.");
}

void tier_add_info(const struct tier *tier, struct kv_fields *fields)
{
    const struct bucket_error error = tier_error(tier);
    const char *state = store_tier_is_emptying(tier->store) ? "emptying" : "ok";
    health_add_info(tier->location, tier->checker.has_result ? state : "checking", &error, fields);
    add_sizes(tier, fields);
    add_requests(tier, fields);
}
