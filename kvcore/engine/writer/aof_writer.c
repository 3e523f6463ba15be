#include "kvcore/engine/writer/aof_writer.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/rpc/fields.h"

#include <stdio.h>
#include <sys/param.h>

static void on_flush_idle(uv_idle_t *idle);

/* --- records --------------------------------------------------------------------------------------------------- */

static struct aof_writer *writer_of(struct record_builder *builder)
{
    return container_of(builder, struct aof_writer, builder);
}

static void count_record(struct aof_writer *writer, struct bytes record)
{
    writer->bytes += record.len;
    if (!uv_is_active((uv_handle_t *)&writer->flush_idle))
        uv_idle_start(&writer->flush_idle, on_flush_idle);
}

static void on_record(struct record_builder *builder, uint64_t index, struct bytes record)
{
    aof_append(writer_of(builder)->aof, index, record);
    count_record(writer_of(builder), record);
}

static bool on_gap_record(struct record_builder *builder, uint64_t index, struct bytes record,
                          const struct record_gap *gap)
{
    if (aof_append_direct(writer_of(builder)->aof, index, record, gap) < 0)
        return false;
    count_record(writer_of(builder), record);
    return true;
}

/* --- failure --------------------------------------------------------------------------------------------------- */

int aof_writer_error(const struct aof_writer *writer) { return aof_error(writer->aof); }

void aof_writer_format_error(int error, char *text, size_t text_bytes)
{
    if (disk_is_full_error(error))
        snprintf(text, text_bytes,
                 "no disk space for the log (%s); free some space, or delete keys, which still works; writes resume as "
                 "soon as there is space",
                 error_text(error));
    else
        snprintf(text, text_bytes,
                 "the log on disk has failed (%s); writes are rejected until a snapshot has repaired it, which is "
                 "being attempted; a write that was in progress may have been applied; see `kv info persistence`",
                 error_text(error));
}

/* Returns the index up to which throttled replies may be sent. A failed log starts no sync to wait for. */
static uint64_t unthrottled_index(const struct aof_writer *writer)
{
    if (!writer->aof || aof_writer_error(writer) < 0)
        return writer->committed;
    return MIN(writer->committed, MAX(writer->sync_started_index, aof_synced(writer->aof)));
}

/* Fails the waiting replies, and logs the error once. */
static void fail(struct aof_writer *writer, int error)
{
    writer->last_error = error;
    writer->errors++;
    if (!writer->error_logged)
        log_error("the log cannot be %s: %s; %s", disk_is_full_error(error) ? "extended" : "written", error_text(error),
                  disk_is_full_error(error) ? "free some disk space"
                                            : "writes are rejected until a snapshot has repaired it");
    writer->error_logged = true;
    if (writer->on_failure)
        writer->on_failure(writer);
    commit_queue_fail(&writer->synced, error);
    commit_queue_fail(&writer->replicated, error);
    commit_queue_fail(&writer->throttled, error); /* queues the written ones again */
    commit_queue_release(&writer->throttled, unthrottled_index(writer));
}

static void report_progress(struct aof_writer *writer)
{
    writer->reported_written = aof_written(writer->aof);
    if (writer->on_progress)
        writer->on_progress(writer);
}

int aof_writer_reserve(struct aof_writer *writer, uint64_t bytes, bool shrinks, struct kv_reply *reply)
{
    char text[ERROR_TEXT_BYTES];
    int rc = aof_reserve(writer->aof, shrinks ? bytes : bytes + AOF_WRITER_RESERVE_BYTES);
    if (rc == 0)
        return 0;
    writer->last_error = rc;
    writer->full |= disk_is_full_error(rc);
    aof_writer_format_error(rc, text, sizeof text);
    rc = disk_is_full_error(rc) ? rc : -EIO;
    return reply ? kv_reply_fail(reply, rc, "%s", text) : rc;
}

bool aof_writer_can_repair(const struct aof_writer *writer, uint64_t snapshot_index)
{
    return aof_writer_error(writer) < 0 && snapshot_index >= aof_appended(writer->aof);
}

void aof_writer_notify_synced(struct aof_writer *writer)
{
    if (!writer->is_replicated)
        commit_queue_release(&writer->synced, aof_synced(writer->aof));
    writer->is_reporting_sync = true;
    report_progress(writer);
    writer->is_reporting_sync = false;
}

int aof_writer_repair(struct aof_writer *writer, uint64_t snapshot_index)
{
    if (!aof_writer_can_repair(writer, snapshot_index))
        return 0;
    int rc = aof_repair(writer->aof);
    if (rc < 0)
        return rc;
    writer->error_logged = false;
    aof_writer_notify_synced(writer);
    log_info("the log is repaired, and continues after record %llu", (unsigned long long)aof_appended(writer->aof));
    return 0;
}

void aof_writer_add_info(const struct aof_writer *writer, struct kv_fields *fields)
{
    int error = aof_writer_error(writer);
    fields_gauge(fields, "persistence.appended_index", aof_appended(writer->aof),
                 "The last index appended to the log's buffer.");
    fields_gauge(fields, "persistence.written_index", aof_written(writer->aof), "The last index passed to write(2).");
    fields_gauge(fields, "persistence.synced_index", aof_synced(writer->aof), "The last index synced to disk.");
    fields_gauge(fields, "persistence.log_bytes", aof_bytes(writer->aof), "The size of the log.");
    fields_counter(fields, "persistence.log_writes", writer->write_times.count, "Writes to the log.");
    fields_counter(fields, "persistence.log_syncs", writer->sync_times.count, "Syncs of the log.");
    fields_gauge(fields, "persistence.log_waiting",
                 commit_queue_count_replies(&writer->synced) + commit_queue_count_replies(&writer->replicated) +
                     commit_queue_count_replies(&writer->throttled),
                 "Replies waiting for a sync or for replicas.");
    fields_counter(fields, "persistence.log_errors", writer->errors, "Errors in writing or syncing the log.");
    fields_histogram(fields, "persistence.log_write_duration", &writer->write_times, "Duration of writes to the log.");
    fields_histogram(fields, "persistence.log_sync_duration", &writer->sync_times, "Duration of syncs of the log.");
    fields_gauge(fields, "persistence.log_failed", error != 0,
                 "1 while writes are rejected because the log has failed.");
    fields_text(fields, "persistence.log_state", "%s", error ? error_text(error) : "ok");
    fields_text(fields, "persistence.log_last_error", "%s",
                writer->last_error ? error_text(writer->last_error) : "none");
}

/* --- writing and syncing --------------------------------------------------------------------------------------- */

static bool is_dirty(const struct aof_writer *writer)
{
    return aof_synced(writer->aof) < aof_appended(writer->aof) && aof_writer_error(writer) == 0;
}

/* Requests a sync up to `index`. In a shard the replicas must sync too, so the request is reported. */
static void request_sync(struct aof_writer *writer, uint64_t index)
{
    if (index <= writer->sync_wanted)
        return;
    writer->sync_wanted = index;
    if (writer->is_replicated)
        report_progress(writer);
}

static bool is_sync_pending(const struct aof_writer *writer) { return writer->sync_wanted > aof_synced(writer->aof); }

static bool should_sync_now(const struct aof_writer *writer)
{
    if (is_sync_pending(writer) || write_throttle_is_sync_due(&writer->throttle))
        return true;
    /* The limit may have grown since a reply was throttled. */
    return writer->throttled_index > writer->sync_started_index;
}

static bool has_waiters(const struct aof_writer *writer)
{
    return writer->synced.first || writer->replicated.first || writer->throttled.first;
}

/* Runs in the thread pool. */
static void work_sync(uv_work_t *work)
{
    struct aof_writer *writer = work->data;
    uint64_t index, started_ns = uv_hrtime();
    writer->sync_error = aof_sync(writer->aof, &index);
    writer->sync_ns = uv_hrtime() - started_ns;
    aof_prepare(writer->aof);
}

static void finish_close(struct aof_writer *writer);
static void on_synced(uv_work_t *work, int status);

static void start_sync(struct aof_writer *writer)
{
    if (writer->syncing || writer->on_closed || aof_writer_error(writer) < 0)
        return;
    write_throttle_begin_sync(&writer->throttle, (int64_t)uv_now(writer->loop));
    writer->syncing = uv_queue_work(writer->loop, &writer->work, work_sync, on_synced) == 0;
    writer->sync_started_index = aof_written(writer->aof);
    writer->is_reporting_sync = true;
    commit_queue_release(&writer->throttled, unthrottled_index(writer));
    writer->is_reporting_sync = false;
}

static void on_synced(uv_work_t *work, int status)
{
    (void)status;
    struct aof_writer *writer = work->data;
    writer->syncing = false;
    histogram_add(&writer->sync_times, writer->sync_ns);
    writer->last_sync_ms = (int64_t)(writer->sync_ns / 1000000);
    write_throttle_end_sync(&writer->throttle, writer->last_sync_ms);
    if (writer->sync_error < 0)
        fail(writer, writer->sync_error);
    else
        aof_writer_notify_synced(writer);
    if (writer->on_closed)
        finish_close(writer);
    else if (aof_writer_flush(writer) == 0 && should_sync_now(writer)) /* also writes the marker for this sync */
        start_sync(writer);
}

int aof_writer_flush(struct aof_writer *writer)
{
    if (!writer->aof)
        return 0;
    uint64_t before = aof_written(writer->aof), wanted = aof_appended(writer->aof);
    uint64_t started_ns = before != wanted ? uv_hrtime() : 0;
    int rc = aof_write(writer->aof);
    if (before != wanted)
        histogram_add(&writer->write_times, uv_hrtime() - started_ns);
    bool matters = before != wanted || aof_writer_error(writer) < 0; /* otherwise only a sync marker failed */
    if (rc < 0 && matters && (!writer->error_logged || has_waiters(writer)))
        fail(writer, rc);
    else if (rc == 0 && aof_writer_error(writer) == 0)
        writer->error_logged = false;
    /* also covers a large record that was written when it was appended */
    if (rc == 0 && writer->reported_written != wanted)
        report_progress(writer);
    return rc;
}

/* Ensures that the written records are synced within a second. */
static void sync_later(struct aof_writer *writer)
{
    if (is_dirty(writer) && !uv_is_active((uv_handle_t *)&writer->timer))
        uv_timer_again(&writer->timer);
}

int aof_writer_append(struct aof_writer *writer, const struct log_end *last, struct bytes records)
{
    uint64_t started_ns = uv_hrtime();
    int rc = aof_write_records(writer->aof, last, records);
    if (rc == -ENOSPC) {
        writer->last_error = rc;
        writer->full = true; /* a snapshot may free space */
        return rc;
    }
    if (rc < 0) {
        if (aof_writer_error(writer) < 0)
            fail(writer, rc);
        return rc;
    }
    histogram_add(&writer->write_times, uv_hrtime() - started_ns);
    writer->bytes += records.len;
    sync_later(writer);
    report_progress(writer);
    return 0;
}

void aof_writer_sync(struct aof_writer *writer)
{
    if (!is_dirty(writer) || aof_writer_flush(writer) < 0)
        return;
    request_sync(writer, aof_written(writer->aof));
    start_sync(writer);
}

/* Runs before the loop polls. */
static void on_flush_idle(uv_idle_t *idle)
{
    struct aof_writer *writer = container_of(idle, struct aof_writer, flush_idle);
    uv_idle_stop(idle);
    aof_writer_flush(writer);
    if (should_sync_now(writer))
        start_sync(writer);
    sync_later(writer);
}

/* Runs once a second while records are unsynced, or still unwritten because the disk was full. */
static void on_timer(uv_timer_t *timer)
{
    struct aof_writer *writer = timer->data;
    aof_writer_flush(writer);
    if (is_dirty(writer))
        start_sync(writer);
    else
        uv_timer_stop(timer);
}

/* --- replies --- */

/* A node without a shard cannot lose an election, so its clients may fill the page cache. */
void aof_writer_throttle(struct aof_writer *writer, uint64_t bytes, struct durability_wait *wait)
{
    if (!writer->is_replicated)
        return;
    bool must_wait = write_throttle_add(&writer->throttle, bytes, (int64_t)uv_now(writer->loop));
    if (!must_wait || wait->is_read || wait->level != DURABILITY_REPLICATED)
        return;
    wait->level = DURABILITY_THROTTLED;
    writer->throttled_index = wait->index;
}

enum reply_readiness aof_writer_check_reply(const struct aof_writer *writer, const struct durability_wait *wait)
{
    bool synced = wait->level == DURABILITY_SYNCED;
    if (wait->index == 0)
        return REPLY_READY;
    if (writer->is_replicated && wait->level == DURABILITY_THROTTLED)
        return wait->index <= unthrottled_index(writer) ? REPLY_READY : REPLY_AFTER_COMMIT;
    if (writer->is_replicated)
        return wait->index <= (synced ? writer->committed_synced : writer->committed) ? REPLY_READY
                                                                                      : REPLY_AFTER_COMMIT;
    /* commit_queue.h explains why reads proceed */
    if (wait->level == DURABILITY_MEMORY || (wait->is_read && aof_writer_error(writer) < 0))
        return REPLY_READY;
    if (synced)
        return wait->index <= aof_synced(writer->aof) ? REPLY_READY : REPLY_AFTER_COMMIT;
    return wait->index <= aof_written(writer->aof) ? REPLY_READY : REPLY_AFTER_FLUSH;
}

void aof_writer_enqueue(struct aof_writer *writer, const struct durability_wait *target, struct commit_wait *wait)
{
    if (wait->queue)
        return;
    wait->index = target->index;
    wait->reads = target->is_read;
    if (target->level == DURABILITY_THROTTLED)
        commit_queue_add(&writer->throttled, wait);
    else
        commit_queue_add(target->level == DURABILITY_SYNCED ? &writer->synced : &writer->replicated, wait);
}

void aof_writer_wait(struct aof_writer *writer, const struct durability_wait *target, struct commit_wait *wait)
{
    aof_writer_enqueue(writer, target, wait);
    if (target->level == DURABILITY_SYNCED)
        request_sync(writer, target->index);
    if (!uv_is_active((uv_handle_t *)&writer->flush_idle))
        uv_idle_start(&writer->flush_idle, on_flush_idle);
}

enum log_failure_action aof_writer_failure_action(const struct aof_writer *writer, const struct durability_wait *target)
{
    uint64_t safe_index = target->level == DURABILITY_SYNCED ? aof_synced(writer->aof) : aof_written(writer->aof);
    if (target->index <= safe_index)
        return LOG_FAILURE_KEEP_WAITING;
    if (!target->is_read)
        return LOG_FAILURE_SEND_ERROR;
    return writer->is_replicated ? LOG_FAILURE_KEEP_WAITING : LOG_FAILURE_SEND_REPLY;
}

void aof_writer_set_committed(struct aof_writer *writer, uint64_t index, uint64_t synced)
{
    writer->committed = writer->builder.store->committed = index;
    writer->committed_synced = synced;
    commit_queue_release(&writer->replicated, index);
    commit_queue_release(&writer->synced, synced);
    commit_queue_release(&writer->throttled, unthrottled_index(writer));
}

/* Releases the replies that waited for replicas, as far as the local log allows. */
static void release_replies(struct aof_writer *writer)
{
    if (!writer->aof)
        return;
    if (aof_writer_flush(writer) == 0) {
        commit_queue_release(&writer->replicated, aof_written(writer->aof));
        commit_queue_release(&writer->throttled, aof_written(writer->aof));
    }
    aof_writer_notify_synced(writer);
}

void aof_writer_set_replicated(struct aof_writer *writer, bool is_replicated)
{
    writer->is_replicated = writer->builder.store->is_replicated = is_replicated;
    writer->committed = writer->committed_synced = writer->builder.store->committed = 0;
    if (!is_replicated)
        release_replies(writer);
}

/* --- lifecycle --- */

void aof_writer_open(struct aof_writer *writer, uv_loop_t *loop, struct store *store, struct aof *aof, uint64_t epoch)
{
    *writer = (struct aof_writer){
        .loop = loop, .aof = aof, .reported_written = aof_written(aof), .is_replicated = store->is_replicated};
    /* Reserve space for deletes on a full disk, or as much of that space as is available. */
    for (uint64_t bytes = AOF_WRITER_RESERVE_BYTES; bytes && aof_reserve(aof, bytes) < 0; bytes /= 2)
        continue;
    write_throttle_init(&writer->throttle);
    uv_idle_init(loop, &writer->flush_idle);
    uv_timer_init(loop, &writer->timer);
    uv_unref((uv_handle_t *)&writer->timer);
    uv_timer_start(&writer->timer, on_timer, AOF_WRITER_SYNC_PERIOD_MS, AOF_WRITER_SYNC_PERIOD_MS);
    writer->timer.data = writer->work.data = writer;
    record_builder_open(&writer->builder, store, epoch, on_record);
    writer->builder.on_gap_record = on_gap_record;
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct aof_writer *writer = handle->type == UV_TIMER ? container_of(handle, struct aof_writer, timer)
                                                         : container_of(handle, struct aof_writer, flush_idle);
    if (--writer->open_handles == 0 && !writer->syncing)
        finish_close(writer);
}

/* Called after each handle has closed and after a running sync has finished. Only the last of these calls acts. */
static void finish_close(struct aof_writer *writer)
{
    if (writer->syncing || writer->open_handles)
        return;
    struct aof *aof = writer->aof;
    writer->aof = NULL;
    record_builder_close(&writer->builder);
    writer->on_closed(writer->user, aof);
}

void aof_writer_close(struct aof_writer *writer, void (*on_closed)(void *user, struct aof *aof), void *user)
{
    writer->on_closed = on_closed;
    writer->user = user;
    commit_queue_fail(&writer->synced, -ECANCELED);
    commit_queue_fail(&writer->replicated, -ECANCELED);
    commit_queue_fail(&writer->throttled, -ECANCELED);
    writer->open_handles = 2;
    uv_close((uv_handle_t *)&writer->flush_idle, on_handle_closed);
    uv_close((uv_handle_t *)&writer->timer, on_handle_closed);
}
