/* Loads the store from its directory, opens the log and the snapshots there, and closes them. */
#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/apply.h"
#include "kvcore/engine/engine_internal.h"
#include "kvcore/engine/heap.h"
#include "kvcore/engine/startup_epoch.h"
#include "kvcore/engine/writer/session_log.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/persist/aof/segment.h"
#include "kvcore/persist/recovery/full_sync.h"
#include "kvcore/persist/recovery/log_truncate.h"
#include "kvcore/persist/recovery/temp_files.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/session/exec_lock.h"

#include <stdio.h>
#include <xxhash.h>

enum {
    LOAD_LOOK_MS = 50,
    CLAIM_LOOK_MS = 200,
    ORPHAN_SLICE = 4096, /* takes about a millisecond */
    ORPHAN_PAUSE_MS = 2,
    SEGMENT_BYTES = 64 << 20, /* of the log: the unit in which recovery reads and snapshots free disk space */
};

/* --- recovery, in libuv's pool ------------------------------------------------------------------------------------ */

static unsigned percent_of(const struct engine_loading *loading)
{
    uint64_t total = atomic_load(&loading->total), done = atomic_load(&loading->done);
    return total ? (unsigned)(done < total ? (double)done / (double)total * 100 : 100) : 0;
}

/* Called in the thread of recovery. */
static void on_progress(struct log_progress *progress, uint64_t done_bytes, uint64_t total_bytes)
{
    struct engine_loading *loading = (struct engine_loading *)progress;
    atomic_store(&loading->total, total_bytes);
    atomic_store(&loading->done, done_bytes);
}

static struct engine_loading *loading_of(struct recovery_target *target)
{
    return container_of(target, struct engine_loading, target);
}

static void take_notes(struct recovery_target *target, struct bytes notes)
{
    struct engine_loading *loading = loading_of(target);
    loading->placement_rc = slot_ownership_load(&loading->state.ownership, &notes);
    (void)session_log_decode(&loading->state.sessions, notes);
}

static void add_former_origin(struct engine_loading *loading, uint64_t origin)
{
    memmove(&loading->former_origins[1], &loading->former_origins[0], sizeof loading->former_origins - sizeof origin);
    loading->former_origins[0] = origin;
    loading->former_origin_count += loading->former_origin_count < HISTORY_FORMER_IDS_MAX;
}

static int apply(struct recovery_target *target, struct tree *tree, const struct record *record)
{
    struct store_state *state = &loading_of(target)->state;
    uint64_t before = record->head.index - 1;
    (void)epoch_is_first_record(record, &before);
    if (!state->tree) /* the first record tells where the history begins */
        history_begin(&state->history, state_version(state, before));
    state->tree = tree;
    history_expect_reader(&state->history); /* for watchers from before the restart */
    uint64_t origin = tree->base_sequence;
    int rc = apply_record(state, record, NULL);
    if (tree->base_sequence != origin)
        add_former_origin(loading_of(target), origin);
    return rc;
}

int loading_open(struct engine_loading *loading, uint64_t history_bytes)
{
    *loading =
        (struct engine_loading){.progress = {on_progress}, .target = {take_notes, apply}, .origin = loading->origin};
    state_init(&loading->state);
    return history_init(&loading->state.history, history_bytes);
}

void loading_close(struct engine_loading *loading)
{
    /* A failed recovery has freed its tree. A successful one still owns it if the start was refused afterwards. */
    loading->state.tree = loading->recovery.tree;
    loading->recovery.tree = NULL;
    state_close(&loading->state);
    buf_close(&loading->epoch);
}

static void recover(struct engine *engine)
{
    struct engine_loading *loading = &engine->loading;
    struct recovery_options options = {
        .log = true, /* even if no log is kept any more: an existing log is always read */
        .snapshots = true,
    };
    if (loading->rc == 0 && loading->reloads)
        loading->rc = reload_prepare(engine);
    if (loading->rc == 0)
        loading->rc = log_truncate_resume(engine->disk, &loading->errmsg);
    if (loading->rc == 0)
        loading->rc = full_sync_install(engine->disk, &loading->errmsg);
    if (loading->rc == 0)
        loading->rc = start_identify(loading, engine->disk);
    if (loading->rc < 0)
        return;
    options.last_segment = loading->conf.last_segment;
    options.initial = nodeconf_has_reservations(&loading->conf) ? loading->conf.initial : loading->origin;
    loading->rc = recovery_run(engine->disk, &options, &loading->progress, &loading->target, &loading->recovery,
                               &loading->errmsg);
}

static void on_log_failure(struct aof_writer *journal)
{
    marks_doubt(&container_of(journal, struct engine, journal)->marks);
}

/* Opens the log where recovery has ended, and begins the new epoch there, if there is one. */
static int open_log(struct engine *engine, struct errmsg *errmsg)
{
    const struct recovery *recovery = &engine->loading.recovery;
    uint64_t epoch = engine->follower.member ? recovery->last_epoch : engine->loading.conf.promised_epoch;
    struct aof_options options = {.segment_bytes = SEGMENT_BYTES, .epoch = epoch};
    struct aof_end end = {recovery->index, recovery->segment[0] ? recovery->segment : NULL, recovery->segment_bytes,
                          recovery->synced, &recovery->offsets};
    struct aof *aof = NULL;
    int rc = aof_open(engine->disk, &options, &end, &aof);
    if (rc == 0 && engine->loading.epoch.len)
        rc = aof_begin_epoch(aof, epoch, engine->store.state.index, buf_bytes(&engine->loading.epoch));
    if (rc < 0) {
        errmsg_set(errmsg, rc, "cannot open the log for writing: %s", error_text(rc));
        aof_close(aof);
        return rc;
    }
    aof_writer_open(&engine->journal, engine->loop, &engine->store, aof, epoch);
    engine->journal.on_failure = on_log_failure;
    engine->has_journal = true;
    return 0;
}

/* The index of the segment in which the log continues (aof_open); 0: no log is kept. */
static uint64_t log_index(const struct engine *engine)
{
    const struct recovery *recovery = &engine->loading.recovery;
    uint64_t index = recovery->index + 1;
    if (!persistence_logs(engine->config.persistence))
        return 0;
    (void)segment_index_of(recovery->segment, &index);
    return index;
}

/* Opens the log and updates node.conf, in such an order that node.conf never names a segment which a crash could
 * remove. aof_open may remove segments behind a tear, so a lower index is saved before. aof_open also syncs the segment
 * that it begins, so a higher index is saved afterwards. If an old node's disk is too full for node.conf, the node can
 * still be read; it gives no id and no index before node.conf is saved (reservations.h). */
static int go_on(struct engine *engine, struct errmsg *errmsg)
{
    struct nodeconf *conf = &engine->loading.conf;
    uint64_t before = conf->last_segment, now = log_index(engine);
    temp_files_remove(engine->disk, "");
    conf->last_segment = now;
    int rc = now < before ? nodeconf_save(engine->disk, conf) : 0;
    if (rc == 0 && now) {
        rc = open_log(engine, errmsg);
        if (rc < 0)
            return rc;
    }
    if (rc == 0)
        rc = marks_open(&engine->marks, engine->loop, engine->disk, &engine->store, conf);
    if (rc < 0)
        errmsg_set(errmsg, rc, "cannot write %s in the data directory: %s", NODECONF_NAME, error_text(rc));
    if (rc == 0 || engine->loading.is_new)
        return rc;
    log_warning("%s", errmsg->text);
    return 0;
}

/* The snapshot that recovery has loaded. */
static struct snapshot_info last_snapshot(const struct engine *engine)
{
    const struct recovery *recovery = &engine->loading.recovery;
    struct snapshot_info info = {.epoch = recovery->epoch};
    struct disk_file *file;
    if (!recovery->snapshot[0] || !snapshot_index_of(recovery->snapshot, &info.index))
        return (struct snapshot_info){0};
    if (disk_open(engine->disk, recovery->snapshot, 0, &file) == 0) {
        (void)disk_size(file, &info.bytes);
        disk_close(file);
    }
    return info;
}

static void tell_loaded(const struct engine *engine)
{
    const struct recovery *recovery = &engine->loading.recovery;
    if (recovery->report[0])
        log_warning("%s", recovery->report);
    if (recovery->index)
        log_info("loaded up to index %llu: %s%s, %llu records of the log", (unsigned long long)recovery->index,
                 recovery->snapshot[0] ? "snapshot " : "no snapshot", recovery->snapshot,
                 (unsigned long long)recovery->records);
}

/* Releases nodes without a name that nobody has claimed. To find them takes a look at every node, a slice at a time. */
static void on_orphan_timer(uv_timer_t *timer)
{
    struct engine *engine = timer->data;
    if (!store_may_log(&engine->store) || store_release_orphans(&engine->store, ORPHAN_SLICE, &engine->orphans)) {
        uv_timer_start(timer, on_orphan_timer, ORPHAN_PAUSE_MS, 0);
        return;
    }
    if (engine->orphans)
        log_info("%zu files without a name are let go: nobody has them open any more", engine->orphans);
    engine_mind_expiry(engine); /* continue with directories that the last run has begun to take apart */
}

/* Waits until all claims are made. */
static void on_claim_timer(uv_timer_t *timer)
{
    struct engine *engine = timer->data;
    if (store_may_log(&engine->store) && store_end_grace_if_due(&engine->store))
        on_orphan_timer(timer);
    else
        uv_timer_start(timer, on_claim_timer, CLAIM_LOOK_MS, 0);
}

void engine_begin_to_lead(struct engine *engine)
{
    size_t expected = engine->store.state.sessions.awaiting_reclaim;
    if (expected)
        log_info("sessions of the last run that may come back: %zu", expected);
    engine->orphans = 0;
    on_claim_timer(&engine->load_timer);
    engine_mind_expiry(engine);
}

static int adopt(struct engine *engine)
{
    struct recovery *recovery = &engine->loading.recovery;
    struct store_state *state = &engine->loading.state;
    struct record record;
    if (!state->tree) /* there was no log behind the snapshot */
        history_begin(&state->history, state_version(state, recovery->index));
    state->tree = recovery->tree;
    state->index = recovery->index;
    state->last_time_ns = recovery->time_ns;
    recovery->tree = NULL;
    int rc = engine->loading.epoch.len ? record_read(buf_bytes(&engine->loading.epoch), &record) : 0;
    if (rc == 0 && engine->loading.epoch.len)
        rc = apply_record(state, &record, NULL);
    store_adopt(&engine->store, state);
    return rc;
}

/* Keys expire by the timeline of the run before. An epoch's first record repeats the time of the last change. */
static void continue_timeline(struct engine *engine)
{
    struct store *store = &engine->store;
    struct clock *clock = store->options.clock;
    const struct recovery *recovery = &engine->loading.recovery;
    struct expiry_checkpoint *anchor = &engine->anchor;
    uint64_t run = disk_run(engine->disk);
    if (anchor_load(engine->disk, anchor)) {
        int64_t ahead_ns = anchor->clock.wall_offset_ns, last_ns = recovery->time_ns;
        last_ns = recovery->index > anchor->index ? last_ns : INT64_MIN;
        store->expiry_clock = expiry_clock_resume(anchor, run, clock_mono_ms(clock), clock_real_ns(clock), last_ns);
        if (last_ns == INT64_MIN || store->expiry_clock.wall_offset_ns != ahead_ns)
            anchor->index = store->state.index;
    }
    anchor->boot_id = run;
    anchor->clock = store->expiry_clock;
    anchor_save(engine->disk, anchor);
}

static uint64_t history_id_at(const struct engine *engine, uint64_t origin)
{
    const uint64_t beginning[] = {origin, (uint64_t)engine->store.state.tree->root->btime_ns};
    return engine->follower.member ? XXH3_64bits(beginning, sizeof beginning) : engine->loading.conf.node_id;
}

uint64_t engine_history_id(const struct engine *engine)
{
    return history_id_at(engine, engine->store.state.tree->base_sequence);
}

/* A slot migration can change the tree's origin, and so the history's id. Watchers may still have a former one. */
static void continue_history(struct engine *engine)
{
    const struct engine_loading *loading = &engine->loading;
    uint64_t former_ids[HISTORY_FORMER_IDS_MAX] = {0};
    for (size_t i = 0; i < loading->former_origin_count; i++)
        former_ids[i] = history_id_at(engine, loading->former_origins[i]);
    watches_resume(&engine->watches, engine_history_id(engine), former_ids);
}

bool engine_is_copied(const struct engine *engine)
{
    struct nodeconf conf;
    struct errmsg errmsg;
    int rc = engine->disk ? nodeconf_load(engine->disk, &conf, &errmsg) : -ENODEV;
    return rc == -ENOENT || (rc == 0 && conf.is_copy);
}

/* Gives the recovered state to the store. */
static int take_over(struct engine *engine, struct errmsg *errmsg)
{
    struct engine_loading *loading = &engine->loading;
    if (loading->rc < 0)
        return errmsg_set(errmsg, loading->rc, "%s",
                          loading->errmsg.text[0] ? loading->errmsg.text : error_text(loading->rc));
    if (loading->placement_rc < 0)
        return errmsg_set(errmsg, loading->placement_rc,
                          "cannot read the store's place in its cluster from the snapshot: %s",
                          error_text(loading->placement_rc));
    bool is_copy = loading->conf.is_copy || loading->is_new;
    if (engine->guards_slots && !loading->reloads && is_copy && loading->state.ownership.map)
        return errmsg_set(
            errmsg, -EPERM,
            "this data directory is a copy from a node of a cluster: it would serve slots that may have another "
            "owner. If its shard has another member, start an empty node with --replica-of instead. If no other "
            "node has the shard's data, and no slot has moved since the copy, start kvcored once with --restored=yes");
    bool tells_what_is_written = engine->store.options.durability != DURABILITY_MEMORY;
    int planned = start_plan(loading, engine->disk, tells_what_is_written, engine->follower.member),
        adopted = adopt(engine), rc = planned < 0 ? planned : adopted;
    if (rc < 0)
        return errmsg_set(errmsg, rc, "%s", error_text(rc));
    continue_history(engine);
    tell_loaded(engine);
    rc = go_on(engine, errmsg);
    if (rc < 0)
        return rc;
    continue_timeline(engine);
    struct snapshot_info last = last_snapshot(engine);
    snapshots_open(&engine->snapshots, engine->loop, &engine->store, engine->disk,
                   engine->has_journal ? &engine->journal : NULL, &engine->config.snapshots, &last,
                   engine->has_journal ? aof_bytes(engine->journal.aof) : 0);
    engine->has_snapshots = true;
    engine->store.storage = &engine->backing;
    engine->store.loading = false;
    if (loading->reloads)
        watches_wake_all(&engine->watches);
    if (engine->follower.member)
        follower_begin(engine);
    else
        engine_begin_to_lead(engine);
    return 0;
}

static void on_load_timer(uv_timer_t *timer)
{
    struct engine *engine = timer->data;
    engine->store.loaded_percent = percent_of(&engine->loading);
    progress_show_part(&engine->bar, atomic_load(&engine->loading.done), atomic_load(&engine->loading.total));
}

static void work_load(uv_work_t *work)
{
    unsigned before = heap_switch(HEAP_OF_STORE);
    recover(work->data);
    heap_switch(before);
}

static void on_load_end(uv_work_t *work, int status)
{
    (void)status;
    struct engine *engine = work->data;
    struct errmsg errmsg = {0};
    uv_timer_stop(&engine->load_timer);
    progress_clear(&engine->bar);
    int rc = take_over(engine, &errmsg);
    engine->on_loaded(engine->loaded_user, rc, errmsg.text);
}

bool engine_load(struct engine *engine, void (*on_loaded)(void *user, int rc, const char *why), void *user)
{
    if (!engine->store.loading)
        return false;
    engine->on_loaded = on_loaded;
    engine->loaded_user = user;
    progress_begin(&engine->bar, "loading", false);
    uv_timer_start(&engine->load_timer, on_load_timer, LOAD_LOOK_MS, LOAD_LOOK_MS);
    CHECK(uv_queue_work(engine->loop, &engine->load_work, work_load, on_load_end) == 0);
    return true;
}

/* Called in the only thread, so it can draw the progress bar itself. */
static void on_progress_now(struct log_progress *progress, uint64_t done_bytes, uint64_t total_bytes)
{
    struct engine *engine = container_of(progress, struct engine, loading.progress);
    progress_show_part(&engine->bar, done_bytes, total_bytes);
}

int engine_load_now(struct engine *engine, struct errmsg *errmsg)
{
    if (!engine->store.loading)
        return 0;
    progress_begin(&engine->bar, "loading", false);
    engine->loading.progress.on_progress = on_progress_now;
    recover(engine);
    progress_clear(&engine->bar);
    return take_over(engine, errmsg);
}

bool engine_is_loading(const struct engine *engine) { return engine->store.loading; }

bool engine_is_whole(const struct engine *engine) { return engine->loading.whole; }

struct aof_writer *engine_journal(struct engine *engine) { return engine->has_journal ? &engine->journal : NULL; }

/* --- closing ------------------------------------------------------------------------------------------------------ */

static void on_marks_closed(void *user)
{
    struct engine *engine = user;
    engine->on_files_closed(engine);
}

static void on_journal_closed(void *user)
{
    struct engine *engine = user;
    bool ended = engine->has_journal || engine->snapshots.state.last_index == engine->store.state.index;
    if (engine->has_journal && engine->end_error == 0)
        engine->end_error = engine->journal.end_error;
    engine->has_journal = false;
    engine->store.storage = NULL;
    marks_close(&engine->marks, engine->last_index, ended && engine->end_error == 0, on_marks_closed, engine);
}

static void on_snapshots_closed(void *user)
{
    struct engine *engine = user;
    if (engine->has_snapshots)
        engine->end_error = engine->snapshots.end_error;
    engine->has_snapshots = false;
    engine->last_index = engine->has_journal ? aof_appended(engine->journal.aof) : engine->store.state.index;
    if (engine->has_journal)
        aof_writer_close(&engine->journal, on_journal_closed, engine);
    else
        on_journal_closed(engine);
}

/* Closes the snapshots first: a last one may be taken, which begins a segment of the log. */
void engine_close_files(struct engine *engine, void (*on_closed)(struct engine *engine))
{
    engine->on_files_closed = on_closed;
    if (engine->has_snapshots)
        snapshots_close(&engine->snapshots, on_snapshots_closed, engine);
    else
        on_snapshots_closed(engine);
}
