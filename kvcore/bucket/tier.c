#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/bucket/tier_internal.h"
#include "kvcore/store/migrate/exec_cluster.h"
#include "kvcore/tree/dir_policy.h"

#include <stdlib.h>

enum { FETCH_ERROR_MS = 5000 };

static struct tier *tier_of(const struct store_tier *base) { return (struct tier *)(uintptr_t)base; }

/* --- the store's interface --- */

static int fail_request(struct tier *tier, struct exec *exec, int error, uint64_t bytes)
{
    const char *name = kv_op_info(exec->request->op)->name;
    char text[ERROR_TEXT_BYTES];
    exec->outcome->awaits_bucket = false;
    if (error == -EFBIG)
        return kv_reply_fail(exec->reply, -EFBIG,
                             "%s: the request needs %llu MiB from the bucket at once, which do not fit in memory; read "
                             "less at a time, or raise maxmemory",
                             name, (unsigned long long)bytes >> 20);
    if (error == -EBADMSG)
        return kv_reply_fail(exec->reply, -EIO, "%s: the bucket has lost a part of the file; write the file again",
                             name);

    /* Requests that fail with the same errno almost always have the same cause. */
    const struct bucket_error bare = {.code = error, .action = "read from"};
    health_describe(tier->location, tier->stats.error.code == error ? &tier->stats.error : &bare, text);
    return kv_reply_fail(exec->reply, -EIO, "%s: %s", name, text);
}

static int end_request(struct store_tier *base, struct exec *exec, int rc)
{
    struct tier *tier = tier_of(base);
    struct cold_read *read = &tier->cache.read;
    if (exec->outcome->awaits_bucket && base->awaited_bytes)
        tier_schedule(tier);
    if (read->objects.len == 0 && read->error == 0)
        return rc;

    /* The eviction follows the request, because its recalls may wait for the mount that waits for this reply. */
    if (read->lost_file_id && buf_append(&tier->lost_files, &read->lost_file_id, sizeof read->lost_file_id) == 0)
        tier_schedule(tier);

    enum kv_op op = exec->request->op;
    uint64_t bytes = read->bytes;
    const struct read_end end = {.session = exec->session->id,
                                 .runs_again = rc == -EINPROGRESS,
                                 .has_failed = rc == -EIO && read->error,
                                 .is_sequential = op == KV_OP_READ || op == KV_OP_GETRANGE};
    int fetch_rc = object_cache_end_read(tier, &end, &exec->outcome->awaited_object);
    if (read->starts_file && !end.has_failed && fetch_rc == 0)
        prefetcher_on_read(tier, read->file_id, exec->outcome->awaited_object != 0);

    int error = end.has_failed ? read->error : exec->outcome->awaits_bucket ? fetch_rc : 0;
    read->error = 0;
    read->lost_file_id = 0;
    return error ? fail_request(tier, exec, error, bytes) : rc;
}

static bool is_in_memory(const struct store_tier *base, const struct inode *file)
{
    const struct tier *tier = tier_of(base);
    const struct cold *cold = inode_cold(file);
    for (size_t i = 0; i < cold->count; i++) {
        uint64_t id = cold->extents[i].object->id;
        if (!object_cache_has(&tier->cache, id) || radix_find(&tier->lost, id))
            return false;
    }
    return true;
}

static bool is_fetching(const struct store_tier *base, uint64_t object_id)
{
    const struct tier *tier = tier_of(base);
    return !tier->is_waking_all && object_cache_is_fetching(&tier->cache, object_id);
}

/* --- effects --- */

/* Returns whether the effect may have moved files into or out of `never`, or given such a file an extent. */
static bool may_change_scopes(const struct effect *effect)
{
    switch (effect->kind) {
    case EFFECT_SET_XATTR:
    case EFFECT_REMOVE_XATTR:
        return dir_policy_is_setting(dir_policy_client_name(effect->name));
    case EFFECT_RENAME:
        return effect->dir != effect->to_dir;
    case EFFECT_UNLINK:
        return effect->ret_inode; /* the file has another name, or is open */
    default:
        return effect->kind == EFFECT_LINK || effect->kind == EFFECT_COPY;
    }
}

static void on_effect(struct store_sink *sink, const struct session *from, const struct effect *effect)
{
    struct tier *tier = container_of(sink, struct tier, sink);
    (void)from;
    if (tier_tree(tier)->has_settings && may_change_scopes(effect))
        tier->scanner.is_needed = true;

    switch (effect->kind) {
    case EFFECT_CREATE:
        if (effect->ret_inode->flags & INODE_ROPE)
            uploader_record_write(tier, effect->id, 0);
        break;
    case EFFECT_SET:
    case EFFECT_RELEASE:
        uploader_record_write(tier, effect->id, 0);
        break;
    case EFFECT_WRITE:
    case EFFECT_TRUNCATE:
    case EFFECT_PUNCH:
    case EFFECT_COPY:
    case EFFECT_DOWNLOADED:
        /* The change may also have filled the start of its first chunk with zeros. */
        uploader_record_write(tier, effect->id, effect->offset - effect->offset % CHUNK_BYTES);
        break;
    case EFFECT_UNLINK:
    case EFFECT_RENAME:
        if (effect->ret_other && !tree_find(tier_tree(tier), effect->ret_other))
            uploader_record_write(tier, effect->ret_other, 0);
        break;
    default:
        break;
    }
}

/* --- the host's interface --- */

static void count_job(struct tier *tier, const struct bucket_job *job)
{
    struct tier_stats *stats = &tier->stats;
    uint64_t duration_ns = (uint64_t)(clock_mono_ns(tier->store->options.clock) - job->submitted_ns);
    stats->requests[job->verb]++;
    if (job->rc == 0 && job->verb == BUCKET_PUT) {
        stats->put_bytes += job->data.len;
        histogram_add(&stats->put_times, duration_ns);
    } else if (job->rc == 0 && job->verb == BUCKET_GET) {
        stats->get_bytes += job->data.len;
        histogram_add(&stats->get_times, duration_ns);
    }

    /* A bucket that reports a lost object is working. */
    bool is_loss = job->verb == BUCKET_GET && (job->rc == -ENOENT || job->rc == -EBADMSG);
    bool has_failed = job->rc < 0 && !is_loss;
    stats->errors += has_failed;
    if (has_failed)
        checker_hurry(&tier->checker);

    /* The uploader and the checker keep the errors of their own jobs. */
    if (job->verb == BUCKET_PUT || job->verb == BUCKET_CHECK)
        return;
    if (has_failed)
        stats->error = bucket_job_error(job);
    else
        stats->error.code = 0;

    /* The tier does not repeat a fetch, so no later request may replace its error. The checker reports an outage. */
    stats->error_until_ms = job->verb == BUCKET_GET ? tier_now_ms(tier) + FETCH_ERROR_MS : INT64_MAX;

    /* A failed fetch leaves no garbage. It needs a listing only if the operator may be replacing the bucket. */
    tier->collector.has_failure |= has_failed && (job->verb != BUCKET_GET || job->rc == -ENODEV);
}

static void complete_check(struct tier *tier, const struct bucket_job *job)
{
    bool was_confirmed = tier->checker.is_confirmed;
    checker_complete(&tier->checker, job, tier_now_ms(tier));
    if (was_confirmed || !tier->checker.is_confirmed)
        return;

    uploader_set_series(&tier->uploader, job->series);

    /* An operator may have replaced the bucket, and a listing finds the objects that are missing now. */
    tier->collector.next_partition = 0;
    tier->collector.listing_due_ms = 0;
}

void tier_complete(struct tier *tier, struct bucket_job *job)
{
    count_job(tier, job);
    if (job->verb == BUCKET_GET)
        object_cache_complete(tier, job);
    else if (job->verb == BUCKET_PUT)
        uploader_complete(tier, job);
    else if (job->verb == BUCKET_CHECK)
        complete_check(tier, job);
    else
        collector_complete(tier, job);
    bucket_job_free(job);
}

void tier_run(struct tier *tier)
{
    int64_t now_ms = tier_now_ms(tier);
    tier->is_waking_all = now_ms - tier->woken_ms >= WAKE_PERIOD_MS;
    if (tier->is_waking_all)
        tier->woken_ms = now_ms;

    struct bucket_job *check = checker_run(&tier->checker, now_ms);
    if (check)
        tier_submit(tier, check);

    if (tier_may_log(tier))
        scanner_run(tier);
    uploader_run(tier);
    collector_run(tier);
    object_cache_run(tier);
    tier->base.buffer_bytes = tier->cache.bytes + tier->uploader.upload_bytes;

    const struct bucket_error error = tier_error(tier);
    health_log_update(&tier->stats.health_log, tier->location, &error, now_ms);

    /* A request that must still wait says so again. */
    if (tier->must_wake || tier->is_waking_all) {
        tier->must_wake = tier->cache.has_waiters = false;
        tier->base.awaited_bytes = 0;
        store_wake_parked(tier->store);
    }
}

/* This starts before the memory is full. A write that must wait for room pauses its connection, and so delays the
 * other requests of a mount. */
bool tier_needs_backpressure(const struct tier *tier)
{
    const struct store *store = tier->store;
    return store_tier_is_draining(store) &&
           store_memory_used(store) + store_tier_reserve_bytes(store) > store_limit(store);
}

uint64_t tier_awaited_index(const struct tier *tier)
{
    return tier->collector.unsynced.len ? tier->collector.unsynced_index : 0;
}

bool tier_is_empty(const struct tier *tier)
{
    return tier_tree(tier)->cold.objects.count == 0 && tier->uploader.upload_count == 0 && collector_is_idle(tier);
}

struct checker *tier_checker(struct tier *tier) { return &tier->checker; }

void tier_set_max_size(struct tier *tier, uint64_t max_bytes)
{
    tier->base.max_bytes = max_bytes;
    scanner_check_mode(tier);
    tier_schedule(tier);
}

/* --- lifecycle --- */

static void add_info(struct store_info_source *source, struct kv_fields *fields)
{
    tier_add_info(container_of(source, struct tier, info), fields);
}

struct tier *tier_new(struct store *store, struct tier_host *host, const struct tier_options *options)
{
    struct tier *tier = calloc(1, sizeof *tier);
    if (!tier || !(tier->location = strdup(options->location))) {
        free(tier);
        return NULL;
    }

    tier->base = (struct store_tier){.max_bytes = options->max_bytes,
                                     .file_bytes_min = options->limits.file_bytes_min,
                                     .end_request = end_request,
                                     .is_in_memory = is_in_memory,
                                     .is_fetching = is_fetching};
    tier->store = store;
    tier->host = host;
    tier->limits = options->limits;
    tier->checker.claim = options->is_restored ? BUCKET_CLAIM_FORCE : BUCKET_CLAIM_OWN;
    checker_set_self(&tier->checker, &options->self, tier_now_ms(tier));
    tier->sink.on_effect = on_effect;
    tier->info.add = add_info;
    object_cache_init(&tier->cache);
    uploader_init(&tier->uploader, options->first_id, tier_now_ms(tier));

    uint64_t object_id;
    if (radix_next(&tier_tree(tier)->cold.objects, 0, &object_id))
        uploader_set_series(&tier->uploader, bucket_series_of(object_id));

    store->tier = &tier->base;
    tier_tree(tier)->cold.source = &tier->cache.source;
    store_add_sink(store, &tier->sink);
    store_add_info_source(store, &tier->info);
    return tier;
}

void tier_free(struct tier *tier)
{
    struct store *store = tier->store;
    store_remove_info_source(store, &tier->info);
    store_remove_sink(store, &tier->sink);
    tier_tree(tier)->cold.source = NULL;
    store->tier = NULL;
    store_wake_parked(store);

    object_cache_close(tier);
    uploader_close(tier);
    collector_close(&tier->collector);
    radix_close(&tier->lost, &tier->mem);
    buf_close(&tier->lost_files);
    free(tier->location);
    free(tier);
}
