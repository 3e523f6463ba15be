/* Writes and removes shard.conf in the thread pool, and continues the work that has waited for that. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "replica/host/replication_internal.h"

static void queue_work(struct replication *replication, uv_work_cb work, uv_after_work_cb on_done)
{
    replication->closing++;
    replication->save.work.data = replication;
    CHECK(uv_queue_work(replication->loop, &replication->save.work, work, on_done) == 0);
}

/* --- saving --- */

static void work_save(uv_work_t *work)
{
    struct replication *replication = work->data;
    replication->save.rc = shard_file_save(replication->engine->disk, &replication->save.file);
}

static void finish_bootstrap(struct replication *replication)
{
    const struct member_log log = replication_log(replication);
    replication->is_bootstrapping = false;
    if (replication->save.rc < 0) {
        member_leave(&replication->member);
        replication_reject_deferred(replication, replication->save.rc);
        return;
    }
    member_finish_bootstrap(&replication->member, &log, clock_now_ms());
}

static void on_saved(uv_work_t *work, int status)
{
    struct replication *replication = work->data;
    bool was_unsaved = replication->member.unsaved;
    (void)status;
    member_end_save(&replication->member, &replication->save.file, replication->save.rc, clock_now_ms());
    if (replication->on_closed) {
        replication_start_save(replication);
    } else {
        if (replication->is_bootstrapping)
            finish_bootstrap(replication);
        replication_finish_step(replication);
        if (replication->primary_link && was_unsaved && !replication->member.unsaved)
            primary_link_resume(replication->primary_link);
        replication_retry_deferred(replication);
    }
    replication_on_part_closed(replication);
}

void replication_start_save(struct replication *replication)
{
    if (!replication->leave && member_begin_save(&replication->member, &replication->save.file))
        queue_work(replication, work_save, on_saved);
}

/* --- leaving the shard --- */

static void become_standalone(struct replication *replication)
{
    struct engine *engine = replication->engine;
    engine_leave_shard(engine);
    member_leave(&replication->member);
    replication->is_joining = false;
    role_leave_shard(&engine->store.role);
    aof_writer_set_replicated(replication_aof_writer(replication), false);
    replication->server.set_lease_check(replication->server.user, NULL, NULL);
}

static void finish_leave(struct replication *replication, int rc)
{
    const struct status_request notice = member_leave_notice(&replication->member);
    replication->leave = LEAVE_NONE;
    if (rc == 0)
        become_standalone(replication);
    else if (replication->member.in_shard)
        member_save(&replication->member); /* the node is still a member */
    replication->on_left(replication, rc, &notice);
}

static void work_remove(uv_work_t *work)
{
    struct replication *replication = work->data;
    replication->save.rc = shard_file_remove(replication->engine->disk);
}

static void on_removed(uv_work_t *work, int status)
{
    struct replication *replication = work->data;
    (void)status;
    replication->leave = LEAVE_PROMOTING;
    if (!replication->on_closed)
        replication_advance_leave(replication);
    replication_on_part_closed(replication);
}

void replication_advance_leave(struct replication *replication)
{
    struct engine *engine = replication->engine;
    if (replication->leave == LEAVE_DUE && !replication->member.save.is_running) {
        replication->leave = LEAVE_REMOVING;
        queue_work(replication, work_remove, on_removed);
    }
    if (replication->leave != LEAVE_PROMOTING)
        return;
    int rc = replication->save.rc;
    if (rc == 0 && (replication->member.in_shard || engine->store.role.is_replica))
        rc = engine_promote_standalone(engine);
    if (rc != -EINPROGRESS)
        finish_leave(replication, rc);
}

void replication_leave(struct replication *replication, replication_on_left *on_left)
{
    CHECK(!replication->leave);
    replication->leave = LEAVE_DUE;
    replication->on_left = on_left;
    replication_close_link(replication);
    replication_advance_leave(replication);
}
