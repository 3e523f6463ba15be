#include "kvcore/engine/writer/snapshots.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/writer/retention.h"
#include "kvcore/persist/recovery/temp_files.h"
#include "kvcore/rpc/fields.h"

enum { SLICE_BYTES = 16384, SLICE_BYTES_INLINE = 1 << 20 };

static int64_t now_ms(const struct snapshots *snapshots) { return (int64_t)uv_now(snapshots->loop); }

static const char *reason_text(enum snapshot_reason reason)
{
    static const char *const texts[] = {
        "", "asked for", "to mend the log", "by rule", "as the log has grown", "to make room on the disk"};
    return texts[reason];
}

/* --- removing old files
 * -------------------------------------------------------------------------------------------- */

/* Runs in libuv's pool. */
static void work_remove(uv_work_t *work)
{
    struct snapshots *snapshots = work->data;
    struct aof *aof = snapshots->journal ? snapshots->journal->aof : NULL;
    snapshots->work_rc = old_files_remove(snapshots->disk, aof, snapshots->keep, &snapshots->files);
    temp_files_remove(snapshots->disk, "snapshot-");
    atomic_store(&snapshots->busy, false);
}

static void on_removed(uv_work_t *work, int status);

static void remove_begin(struct snapshots *snapshots, unsigned keep)
{
    snapshots->keep = keep;
    snapshots->stalled_ms = 0;
    atomic_store(&snapshots->busy, true);
    snapshots->working = uv_queue_work(snapshots->loop, &snapshots->work, work_remove, on_removed) == 0;
}

/* --- one snapshot ------------------------------------------------------------------------------------------------- */

static void handle_closed(struct snapshots *snapshots);
static void on_walker(uv_idle_t *walker);

static void on_removed(uv_work_t *work, int status)
{
    (void)status;
    struct snapshots *snapshots = work->data;
    snapshots->working = false;
    if (snapshots->work_rc < 0) {
        snapshots->state.failed_ms = now_ms(snapshots);
        log_warning("old snapshots and log segments cannot be removed: %s; it is tried again after the next snapshot",
                    error_text(snapshots->work_rc));
    }
    if (snapshots->on_closed)
        handle_closed(snapshots);
    else if (snapshots->journal)
        journal_heed_sync(snapshots->journal);
}

static bool is_no_room(int error) { return error == -ENOSPC || error == -EDQUOT; }

/* On the disk, for a snapshot of what is stored now, if it became as long as it may. */
static uint64_t missing(const struct snapshots *snapshots)
{
    const struct disk_budget *budget = &snapshots->budget;
    return budget->data > budget->free ? budget->data - budget->free : 0;
}

static void finish_failed(struct snapshots *snapshots, int error)
{
    log_error("the snapshot of index %llu (%s) failed: %s; what is on disk stays as it was",
              (unsigned long long)snapshots->info.index, reason_text(snapshots->reason), error_text(error));
    snapshots->failed++;
    snapshots->last_error = error;
    snapshots->state.failed_ms = now_ms(snapshots);
    snapshots->missing_bytes = is_no_room(error) ? missing(snapshots) : UINT64_MAX;
}

/* The current snapshot is safely on disk. */
static void finish_good(struct snapshots *snapshots)
{
    const struct snapshot_info *result = snapshot_result(snapshots->current);
    struct snapshots_state *state = &snapshots->state;
    state->last_index = result->index;
    state->last_bytes = result->bytes;
    state->last_ms = snapshots->begun_ms;
    state->failed_ms = 0;
    state->asked = state->asked && state->wanted_index > result->index;
    snapshots->taken++;
    snapshots->took_ms = now_ms(snapshots) - snapshots->begun_ms;
    log_info("snapshot of index %llu (%s): %llu nodes, %llu bytes, %lld ms", (unsigned long long)result->index,
             reason_text(snapshots->reason), (unsigned long long)result->inodes, (unsigned long long)result->bytes,
             (long long)snapshots->took_ms);
    snapshots->log_bytes_then = snapshots->log_bytes_begun;
    snapshots->missing_bytes = UINT64_MAX;
    if (snapshots->journal)
        snapshots->journal->full = false;
    int rc = snapshots->journal ? journal_mend(snapshots->journal, result->index) : 0;
    if (rc < 0) {
        log_error("the log cannot be mended: %s; it is tried again in %d s", error_text(rc), SNAPSHOTS_RETRY_MS / 1000);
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
        finish_good(snapshots);
    end_current(snapshots);
    if (rc < 0 || snapshots->on_closed)
        return;
    remove_begin(snapshots, snapshots->policy.keep);
}

static void work_write(uv_work_t *work)
{
    struct snapshots *snapshots = work->data;
    snapshots->work_rc = snapshot_write(snapshots->current);
    atomic_store(&snapshots->busy, false);
}

static void on_written(uv_work_t *work, int status);

static void write_begin(struct snapshots *snapshots)
{
    if (snapshots->working)
        return;
    snapshots->stalled_ms = 0;
    atomic_store(&snapshots->busy, true);
    snapshots->working = uv_queue_work(snapshots->loop, &snapshots->work, work_write, on_written) == 0;
}

static void on_written(uv_work_t *work, int status)
{
    (void)status;
    struct snapshots *snapshots = work->data;
    snapshots->working = false;
    if (snapshots->on_closed) {
        handle_closed(snapshots);
        return;
    }
    if (snapshots->work_rc != 0 || snapshots->walk < 0) {
        finish(snapshots, snapshots->walk < 0 ? snapshots->walk : snapshots->work_rc);
        return;
    }
    if (snapshots->walk == SNAPSHOT_WALKED)
        write_begin(snapshots);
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

/* Walks the sessions first, then the nodes. Returns an enum snapshot_state. */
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
    if (snapshots->walk != SNAPSHOT_WALKING)
        uv_idle_stop(walker);
    if (snapshots->walk < 0 && !snapshots->working)
        finish(snapshots, snapshots->walk);
    else
        write_begin(snapshots);
}

/* Fixes the instant of the snapshot. The log begins a new segment, so that the older ones can be removed later. If that
 * fails, the snapshot is still good. */
static int begin(struct snapshots *snapshots, enum snapshot_reason reason)
{
    struct store *store = snapshots->store;
    struct journal *journal = snapshots->journal;
    snapshots->info = (struct snapshot_info){.epoch = journal ? journal->recorder.epoch : 0,
                                             .index = store->state.index,
                                             .time_ns = store->state.last_time_ns};
    snapshots->reason = reason;
    snapshots->begun_ms = now_ms(snapshots);
    if (journal && journal_write(journal) == 0)
        (void)aof_rotate(journal->aof);
    snapshots->log_bytes_begun = journal ? journal->bytes : 0;
    snapshots->planned_bytes = snapshots_bytes_max(snapshots);
    int rc = snapshot_start(store->state.tree, snapshots->disk, &snapshots->info, &snapshots->current);
    if (rc < 0)
        return rc;
    snapshot_begin_metadata(snapshots->current);
    session_walk_start(&snapshots->sessions, &store->state.sessions);
    snapshots->sessions.error = slot_ownership_save(&store->state.ownership, &snapshots->sessions.out);
    return 0;
}

/* --- deciding
 * ------------------------------------------------------------------------------------------------------ */

static const struct snapshots_state *state_now(struct snapshots *snapshots)
{
    struct snapshots_state *state = &snapshots->state;
    state->index = snapshots->store->state.index;
    state->log_broken = snapshots->journal && journal_is_mendable(snapshots->journal, state->index);
    state->room_is_short = snapshots->journal && (snapshots->journal->full || disk_budget_is_short(&snapshots->budget));
    state->log_bytes = snapshots->journal ? snapshots->journal->bytes - snapshots->log_bytes_then : 0;
    return state;
}

/* Are there files that the newest snapshot makes unneeded? */
static bool has_older(const struct snapshots *snapshots)
{
    const struct journal *journal = snapshots->journal;
    return snapshots->files.count > 1 ||
           (journal && aof_removable_bytes(journal->aof, snapshots->state.last_index) > 0);
}

/* Older snapshots, and the log behind them, are a way back should the newest be damaged, and replicas may still need
 * the log. But writing goes before that, where their room is needed. True: they go now, and then all is looked at
 * again. */
static bool gives_up_older(struct snapshots *snapshots)
{
    const struct journal *journal = snapshots->journal;
    if (!has_older(snapshots) || snapshots_just_failed(&snapshots->state, now_ms(snapshots)))
        return false;
    if (journal ? !disk_budget_wants_older(&snapshots->budget) : !missing(snapshots))
        return false;
    if (journal)
        aof_override_retention(journal->aof);
    remove_begin(snapshots, 1);
    return true;
}

/* One that has failed for want of room is tried again when less is missing. */
static bool may_have_room(const struct snapshots *snapshots, enum snapshot_reason reason)
{
    return reason == SNAPSHOT_ASKED || reason == SNAPSHOT_MENDS || missing(snapshots) == 0 ||
           missing(snapshots) < snapshots->missing_bytes;
}

static void on_timer(uv_timer_t *timer)
{
    struct snapshots *snapshots = timer->data;
    if (snapshots->store->loading) /* a replica is about to load its data again */
        return;
    snapshots_look(snapshots);
    if (snapshots->current || snapshots->working || gives_up_older(snapshots))
        return;
    enum snapshot_reason reason = snapshots_due(&snapshots->policy, state_now(snapshots), now_ms(snapshots));
    if (reason == SNAPSHOT_NOT_DUE || !may_have_room(snapshots, reason))
        return;
    int rc = begin(snapshots, reason);
    if (rc < 0)
        finish_failed(snapshots, rc);
    else
        uv_idle_start(&snapshots->walker, on_walker);
}

void snapshots_hurry(struct snapshots *snapshots)
{
    if (!snapshots->current && !snapshots->working && !snapshots->on_closed)
        uv_timer_start(&snapshots->timer, on_timer, 0, SNAPSHOTS_PERIOD_MS);
}

void snapshots_work(struct snapshots *snapshots)
{
    if (snapshots->walk >= 0 && snapshots->walk != SNAPSHOT_WALKED)
        snapshots->walk = slice(snapshots, SLICE_BYTES);
    else
        (void)snapshot_slice(snapshots->current, 0);
}

uint64_t snapshots_ask(struct snapshots *snapshots)
{
    struct snapshots_state *state = &snapshots->state;
    state->asked = true;
    state->wanted_index = snapshots->store->state.index;
    state->failed_ms = 0; /* do not wait after an earlier failure, since a user asks */
    return state->wanted_index;
}

void snapshots_add_info(const struct snapshots *snapshots, struct kv_fields *fields)
{
    uint64_t done = 0, total = 0;
    if (snapshots->current)
        snapshot_progress(snapshots->current, &done, &total);
    fields_number(fields, "persistence.snapshot_index", snapshots->state.last_index);
    fields_number(fields, "persistence.snapshot_bytes", snapshots->state.last_bytes);
    fields_number(fields, "persistence.snapshot_ms", (uint64_t)snapshots->took_ms);
    fields_number(fields, "persistence.snapshot_running", snapshots->current != NULL);
    fields_number(fields, "persistence.snapshot_done", done);
    fields_number(fields, "persistence.snapshot_total", total);
    fields_number(fields, "persistence.disk_free", snapshots->budget.free);
    fields_number(fields, "persistence.disk_kept", snapshots->budget.kept);
    fields_number(fields, "persistence.snapshots_taken", snapshots->taken);
    fields_number(fields, "persistence.snapshots_failed", snapshots->failed);
    fields_text(fields, "persistence.snapshot_error", "%s",
                snapshots->last_error ? error_text(snapshots->last_error) : "none");
}

/* --- life --------------------------------------------------------------------------------------------------------- */

void snapshots_open(struct snapshots *snapshots, uv_loop_t *loop, struct store *store, struct disk *disk,
                    struct journal *journal, const struct snapshot_policy *policy, const struct snapshot_info *last,
                    uint64_t log_bytes)
{
    *snapshots = (struct snapshots){.loop = loop, .store = store, .disk = disk, .journal = journal, .policy = *policy};
    snapshots->state.last_index = last->index;
    snapshots->state.last_bytes = last->bytes;
    snapshots->state.last_ms = (int64_t)uv_now(loop);
    snapshots->missing_bytes = UINT64_MAX;
    if (journal)
        snapshots->log_bytes_then = journal->bytes - log_bytes;
    (void)old_files_look(disk, &snapshots->files); /* else the next removal tells */
    snapshots_look(snapshots);
    uv_idle_init(loop, &snapshots->walker);
    uv_timer_init(loop, &snapshots->timer);
    uv_unref((uv_handle_t *)&snapshots->timer);
    snapshots->walker.data = snapshots->timer.data = snapshots->work.data = snapshots;
    uv_timer_start(&snapshots->timer, on_timer, SNAPSHOTS_PERIOD_MS, SNAPSHOTS_PERIOD_MS);
}

/* Takes a snapshot at the end, when no requests are served any more; so it may block. */
static void take_last(struct snapshots *snapshots)
{
    int rc = begin(snapshots, SNAPSHOT_ASKED);
    int walk = SNAPSHOT_WALKING;
    while (rc == 0) {
        if (walk != SNAPSHOT_WALKED)
            walk = slice(snapshots, SLICE_BYTES_INLINE);
        rc = walk < 0 ? walk : snapshot_write(snapshots->current);
    }
    if (rc < 0)
        finish_failed(snapshots, rc);
    else
        finish_good(snapshots);
    snapshots->end_error = rc < 0 ? rc : 0;
    end_current(snapshots);
    if (rc > 0) {
        snapshots->keep = snapshots->policy.keep;
        work_remove(&snapshots->work);
    }
}

static void handle_closed(struct snapshots *snapshots)
{
    if (snapshots->open_handles || snapshots->working)
        return;
    end_current(snapshots);
    bool differs = snapshots->store->state.index != snapshots->state.last_index;
    if (snapshots->policy.at_exit && differs && !snapshots->store->loading)
        take_last(snapshots);
    snapshots->on_closed(snapshots->user);
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct snapshots *snapshots = handle->data;
    snapshots->open_handles--;
    handle_closed(snapshots);
}

void snapshots_close(struct snapshots *snapshots, void (*on_closed)(void *user), void *user)
{
    snapshots->on_closed = on_closed;
    snapshots->user = user;
    snapshots->open_handles = 2;
    uv_close((uv_handle_t *)&snapshots->walker, on_handle_closed);
    uv_close((uv_handle_t *)&snapshots->timer, on_handle_closed);
}
