/* Truncates records that a replica has logged but not applied, and keeps its store in memory.
 *
 *    engine_truncate ─> LOADING ─> close files ─> in the thread pool: truncate, open files ─> on_done
 *
 * The files go through the same steps as in a reload (reload.c), so a crash at any point leaves a directory that the
 * next start can load. Recovery is omitted, because its result is known: the log ends at the last record that is kept,
 * and continues in a new segment. The store counts as loading meanwhile, so that the member neither reports the end of
 * its log nor is promoted.
 *
 * Rejected: truncating the open log. That would save some syncs, but the threads that sync the log, remove old segments
 * and save node.conf would all have to allow for an end that moves back.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/engine/engine_internal.h"
#include "kvcore/engine/startup_epoch.h"
#include "kvcore/persist/recovery/log_truncate.h"

bool engine_can_truncate(const struct engine *engine, struct log_end end)
{
    if (!engine->store.role.is_replica || engine->store.role.is_loading || !engine->has_writer)
        return false;
    if (aof_writer_error(&engine->writer) < 0)
        return false; /* only recovery can tell which records a failed log still has */
    if (log_end_reaches(end, engine->role.end))
        return false; /* there is no later record */
    return log_end_reaches(end, engine_role_applied(engine));
}

/* Resumes logging and snapshots. A snapshot that was aborted is due again, for the same reason as before. */
static void resume(struct engine *engine)
{
    const struct log_end applied = engine_role_applied(engine);
    const struct snapshots_state schedule = engine->snapshots.state;
    load_start_writing(engine);
    engine->writer.builder.epoch = applied.epoch; /* the log may end in a later epoch */
    engine_role_attach_log(engine);
    load_start_snapshots(engine, &(struct snapshot_info){.index = schedule.last_index, .bytes = schedule.last_bytes});
    engine->snapshots.state = schedule;
    role_end_loading(&engine->store.role);
}

static void report_result(struct engine *engine)
{
    const struct errmsg errmsg = engine->loading.errmsg; /* a copy, because the callback may start a reload */
    int rc = engine->loading.rc;
    engine->on_loaded(engine->loaded_user, rc, rc < 0 ? errmsg.text : "");
}

static void on_opened(uv_work_t *work, int status)
{
    (void)status;
    struct engine *engine = work->data;
    if (engine->loading.rc == 0)
        resume(engine);
    report_result(engine);
}

static void work_truncate(uv_work_t *work)
{
    struct engine *engine = work->data;
    struct engine_loading *loading = &engine->loading;
    if (loading->rc == 0)
        loading->rc =
            log_truncate_after(engine->disk, engine->role.end, &engine->role.truncation_entry, &loading->errmsg);
    if (loading->rc == 0)
        loading->rc = startup_identify(loading, engine->disk);
}

/* Fills in what recovery would have found, and decides what load_work_open_files writes. */
static int plan_files(struct engine *engine)
{
    struct recovery *recovery = &engine->loading.recovery;
    recovery->epoch = recovery->last_epoch = engine->role.end.epoch;
    recovery->index = engine->role.end.index;
    recovery->synced = AOF_ALL_SYNCED;
    if (engine->role.truncation_entry.start.segment)
        offset_index_add(&recovery->offsets, engine->role.truncation_entry);
    recovery->tree = engine->store.state.tree; /* borrowed, for the id reservations */
    int rc = load_plan_files(engine, &engine->loading.errmsg);
    recovery->tree = NULL;
    return rc;
}

static void on_truncated(uv_work_t *work, int status)
{
    (void)status;
    struct engine *engine = work->data;
    if (engine->loading.rc == 0)
        engine->loading.rc = plan_files(engine);
    if (engine->loading.rc == 0)
        CHECK(uv_queue_work(engine->loop, work, load_work_open_files, on_opened) == 0);
    else
        report_result(engine);
}

static void on_files_closed(struct engine *engine)
{
    struct engine_loading *loading = &engine->loading;
    loading_close(loading);
    int rc = loading_open(loading, 0);
    rc = rc < 0 ? rc : engine->end_error;
    if (rc < 0)
        loading->rc = errmsg_set(&loading->errmsg, rc, "cannot close the log: %s", error_text(rc));
    loading->closed = rc == 0;
    CHECK(uv_queue_work(engine->loop, &engine->load_work, work_truncate, on_truncated) == 0);
}

void engine_truncate(struct engine *engine, struct log_end end, void (*on_done)(void *user, int rc, const char *error),
                     void *user)
{
    struct engine_role *role = &engine->role;
    CHECK(engine_can_truncate(engine, end));
    role_begin_loading(&engine->store.role);
    engine_role_drop_after(engine, end);
    role->truncation_entry = offset_index_find(aof_offset_index(engine->writer.aof), role->end, role->end);
    engine->on_loaded = on_done;
    engine->loaded_user = user;
    engine_close_files(engine, on_files_closed);
}
