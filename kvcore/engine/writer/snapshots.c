#include "kvcore/engine/writer/snapshots.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/writer/retention.h"
#include "kvcore/persist/recovery/temp_files.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/text/duration.h"
#include "kvcore/text/moment.h"

#include <stdlib.h>
#include <sys/param.h>

enum { SLICE_BYTES = 16384, SLICE_BYTES_INLINE = 1 << 20 };

static int64_t now_ms(const struct snapshots *snapshots) { return (int64_t)uv_now(snapshots->loop); }

static const char *reason_text(enum snapshot_reason reason)
{
    static const char *const texts[] = {"",          "requested",  "to repair the log",
                                        "save rule", "log growth", "to free disk space"};
    return texts[reason];
}

/* --- removing old files --- */

/* Runs in the thread pool. */
static void work_remove(uv_work_t *work)
{
    struct snapshots *snapshots = work->data;
    struct aof *aof = snapshots->writer ? snapshots->writer->aof : NULL;
    snapshots->work_rc = retention_prune(snapshots->disk, aof, &snapshots->retention, &snapshots->files);
    temp_files_remove(snapshots->disk, "snapshot-");
}

static void on_removed(uv_work_t *work, int status);

static int64_t configured_history_ms(const struct snapshots *snapshots)
{
    if (!snapshots->writer)
        return 0;
    if (snapshots->policy.history_ms != SNAPSHOTS_HISTORY_AUTO)
        return snapshots->policy.history_ms;
    /* A cache logs much, and its files are expendable. */
    return snapshots->store->evict.policy == EVICT_NONE ? SNAPSHOTS_HISTORY_AUTO_MS : 0;
}

/* Even the shortest history needs the previous snapshot with its whole log. That log grows to twice the snapshot, or to
 * 64 MiB in a small store. The rest is for the writes during and after the next snapshot. */
static uint64_t auto_history_bytes(const struct store *store)
{
    return MAX(4 * store->options.memory_bytes_max, 2 * SNAPSHOTS_GROWTH_BYTES);
}

/* Returns what to keep after the snapshot that has just been completed. */
static struct retention_policy choose_retention(const struct snapshots *snapshots)
{
    const struct store *store = snapshots->store;
    struct retention_policy policy = {snapshots->policy.keep, configured_history_ms(snapshots),
                                      clock_real_ns(store->options.clock), UINT64_MAX};
    if (snapshots->reason == SNAPSHOT_DISK_SPACE)
        policy.history_ms = 0;
    else if (snapshots->policy.history_ms == SNAPSHOTS_HISTORY_AUTO)
        policy.history_bytes_max = auto_history_bytes(store);
    return policy;
}

static int64_t actual_history_ms(const struct snapshots *snapshots)
{
    int64_t since_ns = snapshots->oldest.time_ns, now_ns = clock_real_ns(snapshots->store->options.clock);
    return snapshots->writer && since_ns && since_ns < now_ns ? (now_ns - since_ns) / 1000000 : 0;
}

/* A history that is short because the store is new, or the setting was raised, does not count. */
static int64_t missing_history_ms(const struct snapshots *snapshots)
{
    int64_t configured_ms = configured_history_ms(snapshots), actual_ms = actual_history_ms(snapshots);
    return actual_ms < snapshots->cut_span_ms / 2 && actual_ms < configured_ms / 2 ? configured_ms - actual_ms : 0;
}

static void update_oldest(struct snapshots *snapshots)
{
    bool was_short = missing_history_ms(snapshots);
    if (snapshots->oldest.time_ns && snapshots->files.oldest.index > snapshots->oldest.index)
        snapshots->cut_span_ms = configured_history_ms(snapshots);
    snapshots->oldest = snapshots->files.oldest;
    if (!missing_history_ms(snapshots))
        snapshots->cut_span_ms = 0;
    else if (!was_short)
        log_warning("the history goes back only %s instead of %s, for lack of space: %s",
                    duration_format(1000 * (double)actual_history_ms(snapshots)).text,
                    duration_format(1000 * (double)configured_history_ms(snapshots)).text,
                    snapshots->policy.history_ms == SNAPSHOTS_HISTORY_AUTO && snapshots->retention.history_ms
                        ? "set keep-history to a duration (auto uses at most four times maxmemory)"
                        : "free disk space, or lower keep-history");
}

static void start_remove(struct snapshots *snapshots, struct retention_policy retention)
{
    snapshots->retention = retention;
    snapshots->working = uv_queue_work(snapshots->loop, &snapshots->work, work_remove, on_removed) == 0;
}

/* --- taking a snapshot --- */

static void finish_close(struct snapshots *snapshots);
static void on_walker(uv_idle_t *walker);

static void on_removed(uv_work_t *work, int status)
{
    (void)status;
    struct snapshots *snapshots = work->data;
    snapshots->working = false;
    update_oldest(snapshots);
    if (snapshots->work_rc < 0) {
        snapshots->state.failed_ms = now_ms(snapshots);
        log_warning("cannot remove old snapshots and log segments: %s; retrying after the next snapshot",
                    error_text(snapshots->work_rc));
    }
    if (snapshots->on_closed) {
        finish_close(snapshots);
        return;
    }
    snapshots_reserve_space(snapshots);
    snapshots_update_backpressure(snapshots);
    if (snapshots->writer)
        aof_writer_notify_synced(snapshots->writer);
}

/* Returns how much disk space is lacking for a snapshot of the current state at its largest possible size. */
static uint64_t space_shortfall(const struct snapshots *snapshots)
{
    const struct disk_budget *budget = &snapshots->budget;
    return budget->data > budget->free ? budget->data - budget->free : 0;
}

static void finish_failed(struct snapshots *snapshots, int error)
{
    log_error("the snapshot of index %llu (%s) failed: %s; the existing files are unchanged",
              (unsigned long long)snapshots->info.index, reason_text(snapshots->reason), error_text(error));
    snapshots->failed++;
    snapshots->last_error = error;
    snapshots->state.failed_ms = now_ms(snapshots);
    snapshots->missing_bytes = disk_is_full_error(error) ? space_shortfall(snapshots) : UINT64_MAX;
}

/* Called when the current snapshot is durable. */
static void finish_succeeded(struct snapshots *snapshots)
{
    const struct snapshot_info *result = snapshot_result(snapshots->current);
    struct snapshots_state *state = &snapshots->state;
    state->last_index = result->index;
    state->last_bytes = result->bytes;
    snapshots->budget.snapshots = snapshots->files.bytes + result->bytes; /* not updated while old files are removed */
    state->last_ms = snapshots->started_ms;
    state->failed_ms = 0;
    state->requested = state->requested && state->requested_index > result->index;
    snapshots->taken++;
    snapshots->duration_ms = now_ms(snapshots) - snapshots->started_ms;
    histogram_add(&snapshots->times, (uint64_t)snapshots->duration_ms * 1000000);
    log_info("snapshot of index %llu (%s): %llu inodes, %llu bytes, %lld ms", (unsigned long long)result->index,
             reason_text(snapshots->reason), (unsigned long long)result->inodes, (unsigned long long)result->bytes,
             (long long)snapshots->duration_ms);
    snapshots->log_bytes_at_last = snapshots->log_bytes_at_start;
    snapshots->missing_bytes = UINT64_MAX;
    if (snapshots->writer)
        snapshots->writer->full = false;
    int rc = snapshots->writer ? aof_writer_repair(snapshots->writer, result->index) : 0;
    if (rc < 0) {
        log_error("cannot repair the log: %s; retrying in %d s", error_text(rc), SNAPSHOTS_RETRY_MS / 1000);
        state->failed_ms = now_ms(snapshots);
    }
}

static void end_current(struct snapshots *snapshots)
{
    session_walk_stop(&snapshots->sessions);
    snapshot_end(snapshots->current);
    snapshots->current = NULL;
}

static void finish(struct snapshots *snapshots, int rc)
{
    uv_idle_stop(&snapshots->walker);
    if (rc < 0)
        finish_failed(snapshots, rc);
    else
        finish_succeeded(snapshots);
    end_current(snapshots);
    if (snapshots->on_closed)
        return;
    if (rc < 0)
        snapshots_reserve_space(snapshots);
    else
        start_remove(snapshots, choose_retention(snapshots));
}

static void work_write(uv_work_t *work)
{
    struct snapshots *snapshots = work->data;
    snapshots->work_rc = snapshot_write(snapshots->current);
}

static void on_written(uv_work_t *work, int status);

static void start_write(struct snapshots *snapshots)
{
    if (snapshots->working)
        return;
    snapshots->working = true;
    CHECK(uv_queue_work(snapshots->loop, &snapshots->work, work_write, on_written) == 0);
}

static void on_written(uv_work_t *work, int status)
{
    (void)status;
    struct snapshots *snapshots = work->data;
    snapshots->working = false;
    if (snapshots->on_closed) {
        finish_close(snapshots);
        return;
    }
    if (snapshots->work_rc != 0 || snapshots->walk < 0) {
        finish(snapshots, snapshots->walk < 0 ? snapshots->walk : snapshots->work_rc);
        return;
    }
    if (snapshots->walk == SNAPSHOT_WALKED)
        start_write(snapshots);
    else
        uv_idle_start(&snapshots->walker, on_walker);
}

static int slice_sessions(struct snapshots *snapshots, size_t bytes)
{
    struct session_walk *sessions = &snapshots->sessions;
    int walked = session_walk_slice(sessions, bytes);
    if (walked < 0)
        return walked;
    int rc = snapshot_put_metadata(snapshots->current, buf_bytes(&sessions->out));
    sessions->out.len = 0;
    if (walked) {
        snapshot_end_metadata(snapshots->current);
        session_walk_stop(sessions);
    }
    return rc;
}

/* Encodes one slice: the sessions first, then the inodes. Returns an enum snapshot_state. */
static int slice(struct snapshots *snapshots, size_t bytes)
{
    return snapshots->sessions.sessions ? slice_sessions(snapshots, bytes) : snapshot_slice(snapshots->current, bytes);
}

static void on_walker(uv_idle_t *walker)
{
    struct snapshots *snapshots = walker->data;
    uint64_t end = uv_hrtime() + SNAPSHOTS_SLICE_US * 1000ull;
    do
        snapshots->walk = slice(snapshots, SLICE_BYTES);
    while (snapshots->walk == SNAPSHOT_WALKING && uv_hrtime() < end);

    snapshots_update_backpressure(snapshots);
    if (snapshots->walk != SNAPSHOT_WALKING)
        uv_idle_stop(walker);
    if (snapshots->walk < 0 && !snapshots->working)
        finish(snapshots, snapshots->walk);
    else
        start_write(snapshots);
}

/* Starts a snapshot of the current state. Also rotates the log, so that the older segments can be removed later. The
 * snapshot is valid even if the rotation fails. */
static int begin(struct snapshots *snapshots, enum snapshot_reason reason)
{
    struct store *store = snapshots->store;
    struct aof_writer *writer = snapshots->writer;
    snapshots->info = (struct snapshot_info){
        .epoch = writer ? writer->builder.epoch : 0, .index = store->state.index, .time_ns = store->state.last_time_ns};
    snapshots->reason = reason;
    snapshots->allowed_overhead_bytes = snapshots_overhead_max(store) / 2;
    snapshots->overhead_ok_ms = now_ms(snapshots);
    snapshots->walk = SNAPSHOT_WALKING;
    snapshots->started_ms = now_ms(snapshots);
    if (writer && aof_writer_flush(writer) == 0)
        (void)aof_rotate(writer->aof);
    snapshots->log_bytes_at_start = writer ? writer->bytes : 0;
    snapshots->planned_bytes = snapshots_bytes_max(snapshots);
    int rc = snapshot_start(store->state.tree, snapshots->disk, &snapshots->info, &snapshots->current);
    if (rc < 0)
        return rc;
    snapshot_begin_metadata(snapshots->current);
    session_walk_start(&snapshots->sessions, &store->state.sessions);
    snapshots->sessions.error = slot_ownership_save(&store->state.ownership, &snapshots->sessions.out);
    return 0;
}

/* --- scheduling --- */

static const struct snapshots_state *current_state(struct snapshots *snapshots)
{
    struct snapshots_state *state = &snapshots->state;
    state->index = snapshots->store->state.index;
    state->log_failed = snapshots->writer && aof_writer_can_repair(snapshots->writer, state->index);
    state->is_disk_short = snapshots->writer && (snapshots->writer->full || disk_budget_is_short(&snapshots->budget));
    state->log_bytes = snapshots->writer ? snapshots->writer->bytes - snapshots->log_bytes_at_last : 0;
    state->data_bytes = snapshots->budget.data;
    return state;
}

/* Returns whether the newest snapshot makes any file obsolete. */
static bool has_obsolete_files(const struct snapshots *snapshots)
{
    const struct aof_writer *writer = snapshots->writer;
    return snapshots->files.count > 1 || (writer && aof_removable_bytes(writer->aof, snapshots->state.last_index) > 0);
}

/* Older snapshots and the log after them are a fallback if the newest is corrupt, and replicas may still need that log.
 * Accepting writes has priority, so these files are removed if their space is needed. Returns true if the removal has
 * started; the next timer tick then checks again. */
static bool reclaim_if_short(struct snapshots *snapshots)
{
    const struct aof_writer *writer = snapshots->writer;
    if (!has_obsolete_files(snapshots) || snapshots_failed_recently(&snapshots->state, now_ms(snapshots)))
        return false;
    if (writer ? !disk_budget_should_reclaim(&snapshots->budget) : !space_shortfall(snapshots))
        return false;
    if (writer)
        aof_override_retention(writer->aof);
    start_remove(snapshots, (struct retention_policy){.keep = 1});
    return true;
}

/* A snapshot that failed for lack of disk space is retried only when the shortfall has decreased. */
static bool may_have_space(const struct snapshots *snapshots, enum snapshot_reason reason)
{
    return reason == SNAPSHOT_REQUESTED || reason == SNAPSHOT_REPAIR || space_shortfall(snapshots) == 0 ||
           space_shortfall(snapshots) < snapshots->missing_bytes;
}

static void on_timer(uv_timer_t *timer)
{
    struct snapshots *snapshots = timer->data;
    if (snapshots->store->role.is_loading) /* a replica is about to reload its data */
        return;
    snapshots_update_budget(snapshots);
    snapshots_sample_disk(snapshots);
    snapshots_update_backpressure(snapshots);
    if (snapshots->current || snapshots->working || reclaim_if_short(snapshots))
        return;
    enum snapshot_reason reason = snapshots_due(&snapshots->policy, current_state(snapshots), now_ms(snapshots));
    if (reason == SNAPSHOT_NOT_DUE || !may_have_space(snapshots, reason))
        return;
    int rc = begin(snapshots, reason);
    if (rc < 0)
        finish_failed(snapshots, rc);
    else
        uv_idle_start(&snapshots->walker, on_walker);
}

void snapshots_check_soon(struct snapshots *snapshots)
{
    if (!snapshots->current && !snapshots->working && !snapshots->on_closed)
        uv_timer_start(&snapshots->timer, on_timer, 0, SNAPSHOTS_PERIOD_MS);
}

void snapshots_step(struct snapshots *snapshots)
{
    if (snapshots->walk >= 0 && snapshots->walk != SNAPSHOT_WALKED)
        snapshots->walk = slice(snapshots, SLICE_BYTES);
    else
        (void)snapshot_slice(snapshots->current, 0);
}

uint64_t snapshots_request(struct snapshots *snapshots)
{
    struct snapshots_state *state = &snapshots->state;
    state->requested = true;
    state->requested_index = snapshots->store->state.index;
    state->failed_ms = 0; /* an explicit request skips the retry delay */
    return state->requested_index;
}

void snapshots_add_info(const struct snapshots *snapshots, struct kv_fields *fields)
{
    uint64_t done = 0, total = 0;
    if (snapshots->current)
        snapshot_progress(snapshots->current, &done, &total);
    fields_gauge(fields, "persistence.snapshot_index", snapshots->state.last_index,
                 "The index of the latest snapshot.");
    fields_gauge(fields, "persistence.snapshot_bytes", snapshots->state.last_bytes, "The size of the latest snapshot.");
    fields_gauge(fields, "persistence.snapshot_ms", (uint64_t)snapshots->duration_ms,
                 "How long the latest snapshot took.");
    fields_export_as(fields, "persistence.last_snapshot_ms");
    fields_histogram(fields, "persistence.snapshot_duration", &snapshots->times, "Duration of completed snapshots.");
    fields_gauge(fields, "persistence.snapshot_running", snapshots->current != NULL,
                 "1 while a snapshot is being written.");
    fields_gauge(fields, "persistence.snapshot_done", done, "Inodes that the running snapshot has written.");
    fields_export_as(fields, "persistence.snapshot_written_inodes");
    fields_gauge(fields, "persistence.snapshot_total", total, "Inodes that the running snapshot has to write.");
    fields_export_as(fields, "persistence.snapshot_inodes");
    fields_gauge(fields, "persistence.disk_free", snapshots->budget.free, "Free space on the data directory's disk.");
    fields_export_as(fields, "persistence.disk_free_bytes");
    fields_gauge(fields, "persistence.disk_kept", snapshots->budget.reserved,
                 "Free disk space that is reserved for the next snapshot.");
    fields_export_as(fields, "persistence.disk_reserved_bytes");
    fields_text(fields, "persistence.history_since", "%s",
                snapshots->oldest.time_ns ? moment_format(snapshots->oldest.time_ns).text : "none");
    fields_gauge(fields, "persistence.history_index", snapshots->oldest.index, "The oldest index that can be mounted.");
    fields_gauge(fields, "persistence.history_ms", (uint64_t)actual_history_ms(snapshots), "The span of the history.");
    fields_gauge(fields, "persistence.history_missing_ms", (uint64_t)missing_history_ms(snapshots),
                 "The part of keep-history that was removed for lack of space, if that is more than half.");
    fields_counter(fields, "persistence.snapshots_taken", snapshots->taken, "Snapshots completed.");
    fields_counter(fields, "persistence.snapshots_failed", snapshots->failed, "Snapshots that failed.");
    fields_text(fields, "persistence.snapshot_error", "%s",
                snapshots->last_error ? error_text(snapshots->last_error) : "none");
}

/* --- lifecycle --- */

void snapshots_open(struct snapshots *snapshots, uv_loop_t *loop, struct store *store, struct disk *disk,
                    struct aof_writer *writer, const struct snapshot_policy *policy, const struct snapshot_info *last,
                    uint64_t log_bytes)
{
    *snapshots = (struct snapshots){.loop = loop, .store = store, .disk = disk, .writer = writer, .policy = *policy};
    snapshots->state.last_index = last->index;
    snapshots->state.last_bytes = last->bytes;
    snapshots->state.last_ms = (int64_t)uv_now(loop);
    snapshots->missing_bytes = UINT64_MAX;
    if (writer)
        snapshots->log_bytes_at_last = writer->bytes - log_bytes;
    (void)retention_scan(disk, &snapshots->files); /* on failure, the next removal fills in `files` */
    snapshots->oldest = snapshots->files.oldest;
    snapshots_update_budget(snapshots);
    uv_idle_init(loop, &snapshots->walker);
    uv_timer_init(loop, &snapshots->timer);
    uv_unref((uv_handle_t *)&snapshots->timer);
    snapshots->walker.data = snapshots->timer.data = snapshots->work.data = snapshots;
    uv_timer_start(&snapshots->timer, on_timer, SNAPSHOTS_PERIOD_MS, SNAPSHOTS_PERIOD_MS);
}

/* Takes a snapshot at shutdown. It may block, because no requests are served any more. */
static void take_final(struct snapshots *snapshots)
{
    int rc = begin(snapshots, SNAPSHOT_REQUESTED);
    int walk = SNAPSHOT_WALKING;
    while (rc == 0) {
        if (walk != SNAPSHOT_WALKED)
            walk = slice(snapshots, SLICE_BYTES_INLINE);
        rc = walk < 0 ? walk : snapshot_write(snapshots->current);
    }
    if (rc < 0)
        finish_failed(snapshots, rc);
    else
        finish_succeeded(snapshots);
    snapshots->end_error = rc < 0 ? rc : 0;
    end_current(snapshots);
    if (rc > 0) {
        snapshots->retention = choose_retention(snapshots);
        work_remove(&snapshots->work);
    }
}

static void finish_close(struct snapshots *snapshots)
{
    if (snapshots->open_handles || snapshots->working)
        return;
    end_current(snapshots);
    bool differs = snapshots->store->state.index != snapshots->state.last_index;
    if (snapshots->policy.at_exit && differs && !snapshots->store->role.is_loading)
        take_final(snapshots);
    snapshots->on_closed(snapshots->user);
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct snapshots *snapshots = handle->data;
    snapshots->open_handles--;
    finish_close(snapshots);
}

void snapshots_close(struct snapshots *snapshots, void (*on_closed)(void *user), void *user)
{
    snapshots->on_closed = on_closed;
    snapshots->user = user;
    snapshots->open_handles = 2;
    uv_close((uv_handle_t *)&snapshots->walker, on_handle_closed);
    uv_close((uv_handle_t *)&snapshots->timer, on_handle_closed);
}
