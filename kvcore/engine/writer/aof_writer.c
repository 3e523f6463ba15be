#include "kvcore/engine/writer/aof_writer.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/rpc/fields.h"

#include <stdio.h>

static void on_turn(uv_idle_t *turn);

/* --- records --------------------------------------------------------------------------------------------------- */

static struct journal *journal_of(struct recorder *recorder)
{
    return container_of(recorder, struct journal, recorder);
}

static void count_record(struct journal *journal, struct bytes record)
{
    journal->bytes += record.len;
    if (!uv_is_active((uv_handle_t *)&journal->turn))
        uv_idle_start(&journal->turn, on_turn);
}

static void on_record(struct recorder *recorder, uint64_t index, struct bytes record)
{
    aof_append(journal_of(recorder)->aof, index, record);
    count_record(journal_of(recorder), record);
}

static bool on_gap_record(struct recorder *recorder, uint64_t index, struct bytes record, const struct record_gap *gap)
{
    if (aof_append_direct(journal_of(recorder)->aof, index, record, gap) < 0)
        return false;
    count_record(journal_of(recorder), record);
    return true;
}

/* --- failure --------------------------------------------------------------------------------------------------- */

int journal_error(const struct journal *journal) { return aof_error(journal->aof); }

static bool is_no_room(int error) { return error == -ENOSPC || error == -EDQUOT; }

void journal_explain(int error, char *text, size_t text_bytes)
{
    if (is_no_room(error))
        snprintf(
            text, text_bytes,
            "there is no room on the disk for the log (%s); make room there, or delete keys: that still works, and "
            "writes go on as soon as there is room",
            error_text(error));
    else
        snprintf(
            text, text_bytes,
            "the log on disk is broken (%s); nothing is written until a snapshot has mended it, which is being tried; "
            "see `kv info persistence`",
            error_text(error));
}

/* Tells the waiting answers of the failure, and logs it once. */
static void fail(struct journal *journal, int error)
{
    journal->last_error = error;
    journal->errors++;
    if (!journal->told)
        log_error("the log cannot be %s: %s; %s", is_no_room(error) ? "extended" : "written", error_text(error),
                  is_no_room(error) ? "make room on the disk" : "writes are refused until a snapshot has mended it");
    journal->told = true;
    if (journal->on_failure)
        journal->on_failure(journal);
    sync_gate_fail(&journal->synced, error);
    sync_gate_fail(&journal->replicated, error);
}

static void tell_news(struct journal *journal)
{
    journal->news_written = aof_written(journal->aof);
    if (journal->on_news)
        journal->on_news(journal);
}

int journal_room(struct journal *journal, uint64_t bytes, bool shrinks, struct kv_reply *reply)
{
    char text[ERROR_TEXT_BYTES];
    int rc = aof_reserve(journal->aof, shrinks ? bytes : bytes + JOURNAL_RESERVE_BYTES);
    if (rc == 0)
        return 0;
    journal->last_error = rc;
    journal->full |= is_no_room(rc);
    journal_explain(rc, text, sizeof text);
    rc = is_no_room(rc) ? rc : -EIO;
    return reply ? kv_reply_fail(reply, rc, "%s", text) : rc;
}

bool journal_is_mendable(const struct journal *journal, uint64_t snapshot_index)
{
    return journal_error(journal) < 0 && snapshot_index >= aof_appended(journal->aof);
}

void journal_heed_sync(struct journal *journal)
{
    if (!journal->shared)
        sync_gate_open(&journal->synced, aof_synced(journal->aof));
    tell_news(journal);
}

int journal_mend(struct journal *journal, uint64_t snapshot_index)
{
    if (!journal_is_mendable(journal, snapshot_index))
        return 0;
    int rc = aof_repair(journal->aof);
    if (rc < 0)
        return rc;
    journal->told = false;
    journal_heed_sync(journal);
    log_info("the log is mended: it goes on behind record %llu", (unsigned long long)aof_appended(journal->aof));
    return 0;
}

void journal_add_info(const struct journal *journal, struct kv_fields *fields)
{
    int error = journal_error(journal);
    fields_number(fields, "persistence.appended_index", aof_appended(journal->aof));
    fields_number(fields, "persistence.written_index", aof_written(journal->aof));
    fields_number(fields, "persistence.synced_index", aof_synced(journal->aof));
    fields_number(fields, "persistence.log_bytes", aof_bytes(journal->aof));
    fields_number(fields, "persistence.log_writes", journal->writes);
    fields_number(fields, "persistence.log_syncs", journal->syncs);
    fields_number(fields, "persistence.log_waiting",
                  sync_gate_answers(&journal->synced) + sync_gate_answers(&journal->replicated));
    fields_number(fields, "persistence.log_errors", journal->errors);
    fields_text(fields, "persistence.log_state", "%s", error ? error_text(error) : "ok");
    fields_text(fields, "persistence.log_last_error", "%s",
                journal->last_error ? error_text(journal->last_error) : "none");
}

/* --- writing and syncing --------------------------------------------------------------------------------------- */

static bool is_dirty(const struct journal *journal)
{
    return aof_synced(journal->aof) < aof_appended(journal->aof) && journal_error(journal) == 0;
}

/* The replicas have to sync, too. */
static void want_sync(struct journal *journal, uint64_t index)
{
    if (index <= journal->sync_wanted)
        return;
    journal->sync_wanted = index;
    if (journal->shared)
        tell_news(journal);
}

/* Does anybody wait for a sync? */
static bool wants_sync(const struct journal *journal) { return journal->sync_wanted > aof_synced(journal->aof); }

static bool anybody_waits(const struct journal *journal) { return journal->synced.first || journal->replicated.first; }

/* Runs in libuv's pool. */
static void work_sync(uv_work_t *work)
{
    struct journal *journal = work->data;
    uint64_t index;
    journal->sync_error = aof_sync(journal->aof, &index);
    aof_prepare(journal->aof);
}

static void handle_closed(struct journal *journal);
static void on_synced(uv_work_t *work, int status);

static void sync_begin(struct journal *journal)
{
    if (journal->syncing || journal->on_closed || journal_error(journal) < 0)
        return;
    journal->syncing = uv_queue_work(journal->loop, &journal->work, work_sync, on_synced) == 0;
}

static void on_synced(uv_work_t *work, int status)
{
    (void)status;
    struct journal *journal = work->data;
    journal->syncing = false;
    journal->syncs++;
    if (journal->sync_error < 0)
        fail(journal, journal->sync_error);
    else
        journal_heed_sync(journal);
    if (journal->on_closed)
        handle_closed(journal);
    else if (journal_write(journal) == 0 && wants_sync(journal)) /* writes the mark, too, that tells of this sync */
        sync_begin(journal);
}

int journal_write(struct journal *journal)
{
    if (!journal->aof)
        return 0;
    uint64_t before = aof_written(journal->aof), wanted = aof_appended(journal->aof);
    int rc = aof_write(journal->aof);
    journal->writes += before != wanted;
    bool matters = before != wanted || journal_error(journal) < 0; /* otherwise only a mark was not written */
    if (rc < 0 && matters && (!journal->told || anybody_waits(journal)))
        fail(journal, rc);
    else if (rc == 0 && journal_error(journal) == 0)
        journal->told = false;
    if (rc == 0 && journal->news_written != wanted) /* a long record was written as it was appended */
        tell_news(journal);
    return rc;
}

/* Syncs what is written within a second. */
static void sync_later(struct journal *journal)
{
    if (is_dirty(journal) && !uv_is_active((uv_handle_t *)&journal->timer))
        uv_timer_again(&journal->timer);
}

int journal_take(struct journal *journal, const struct log_end *last, struct bytes records)
{
    int rc = aof_write_records(journal->aof, last, records);
    if (rc == -ENOSPC) {
        journal->last_error = rc;
        journal->full = true; /* a snapshot may make room */
        return rc;
    }
    if (rc < 0) {
        if (journal_error(journal) < 0)
            fail(journal, rc);
        return rc;
    }
    journal->writes++;
    journal->bytes += records.len;
    sync_later(journal);
    tell_news(journal);
    return 0;
}

void journal_sync(struct journal *journal)
{
    if (!is_dirty(journal) || journal_write(journal) < 0)
        return;
    want_sync(journal, aof_written(journal->aof));
    sync_begin(journal);
}

/* Called before the loop waits. */
static void on_turn(uv_idle_t *turn)
{
    struct journal *journal = container_of(turn, struct journal, turn);
    uv_idle_stop(turn);
    journal_write(journal);
    if (wants_sync(journal))
        sync_begin(journal);
    sync_later(journal);
}

/* Once a second, while there are records to sync, or to write after the disk was full. */
static void on_timer(uv_timer_t *timer)
{
    struct journal *journal = timer->data;
    journal_write(journal);
    if (is_dirty(journal))
        sync_begin(journal);
    else
        uv_timer_stop(timer);
}

/* --- answers --------------------------------------------------------------------------------------------------- */

enum journal_answer journal_judge(const struct journal *journal, const struct store_wait *wait)
{
    bool synced = wait->level == DURABILITY_SYNCED;
    if (wait->index == 0)
        return JOURNAL_LEAVES;
    if (journal->shared)
        return wait->index <= (synced ? journal->committed_synced : journal->committed) ? JOURNAL_LEAVES
                                                                                        : JOURNAL_WAITS;
    if (wait->level == DURABILITY_MEMORY || (wait->reads && journal_error(journal) < 0)) /* commit_queue.h says why */
        return JOURNAL_LEAVES;
    if (synced)
        return wait->index <= aof_synced(journal->aof) ? JOURNAL_LEAVES : JOURNAL_WAITS;
    return wait->index <= aof_written(journal->aof) ? JOURNAL_LEAVES : JOURNAL_WRITES;
}

void journal_await_more(struct journal *journal, const struct store_wait *what, struct sync_wait *wait)
{
    if (wait->gate)
        return;
    wait->index = what->index;
    wait->reads = what->reads;
    sync_gate_park(what->level == DURABILITY_SYNCED ? &journal->synced : &journal->replicated, wait);
}

void journal_await(struct journal *journal, const struct store_wait *what, struct sync_wait *wait)
{
    journal_await_more(journal, what, wait);
    if (what->level == DURABILITY_SYNCED)
        want_sync(journal, what->index);
    if (!uv_is_active((uv_handle_t *)&journal->turn))
        uv_idle_start(&journal->turn, on_turn);
}

enum journal_failure journal_after_failure(const struct journal *journal, const struct store_wait *what)
{
    uint64_t kept = what->level == DURABILITY_SYNCED ? aof_synced(journal->aof) : aof_written(journal->aof);
    if (what->index <= kept)
        return JOURNAL_KEEPS;
    if (!what->reads)
        return JOURNAL_TELLS;
    return journal->shared ? JOURNAL_KEEPS : JOURNAL_SHOWS;
}

void journal_committed(struct journal *journal, uint64_t index, uint64_t synced)
{
    journal->committed = journal->recorder.store->committed = index;
    journal->committed_synced = synced;
    sync_gate_open(&journal->replicated, index);
    sync_gate_open(&journal->synced, synced);
}

/* No answer waits for others any more: what is written may leave. */
static void stand_alone(struct journal *journal)
{
    if (!journal->aof)
        return;
    if (journal_write(journal) == 0)
        sync_gate_open(&journal->replicated, aof_written(journal->aof));
    journal_heed_sync(journal);
}

void journal_share(struct journal *journal, bool shared)
{
    journal->shared = journal->recorder.store->is_replicated = shared;
    journal->committed = journal->committed_synced = journal->recorder.store->committed = 0;
    if (!shared)
        stand_alone(journal);
}

/* --- life ------------------------------------------------------------------------------------------------------ */

void journal_open(struct journal *journal, uv_loop_t *loop, struct store *store, struct aof *aof, uint64_t epoch)
{
    *journal =
        (struct journal){.loop = loop, .aof = aof, .news_written = aof_written(aof), .shared = store->is_replicated};
    /* Reserves room for deletes on a full disk; if there is too little, as much as there is. */
    for (uint64_t bytes = JOURNAL_RESERVE_BYTES; bytes && aof_reserve(aof, bytes) < 0; bytes /= 2)
        continue;
    uv_idle_init(loop, &journal->turn);
    uv_timer_init(loop, &journal->timer);
    uv_unref((uv_handle_t *)&journal->timer);
    uv_timer_start(&journal->timer, on_timer, JOURNAL_SYNC_PERIOD_MS, JOURNAL_SYNC_PERIOD_MS);
    journal->timer.data = journal->work.data = journal;
    recorder_open(&journal->recorder, store, epoch, on_record);
    journal->recorder.on_gap_record = on_gap_record;
}

static void on_handle_closed(uv_handle_t *handle)
{
    struct journal *journal = handle->type == UV_TIMER ? container_of(handle, struct journal, timer)
                                                       : container_of(handle, struct journal, turn);
    if (--journal->open_handles == 0 && !journal->syncing)
        handle_closed(journal);
}

/* Called when a handle has closed and when a sync has ended. After the last of them, closes the log. */
static void handle_closed(struct journal *journal)
{
    if (journal->syncing || journal->open_handles)
        return;
    journal->end_error = aof_close(journal->aof);
    journal->aof = NULL;
    if (journal->end_error < 0)
        log_error("the log ends without its last records: %s", error_text(journal->end_error));
    recorder_close(&journal->recorder);
    journal->on_closed(journal->user);
}

void journal_close(struct journal *journal, void (*on_closed)(void *user), void *user)
{
    journal->on_closed = on_closed;
    journal->user = user;
    sync_gate_fail(&journal->synced, -ECANCELED);
    sync_gate_fail(&journal->replicated, -ECANCELED);
    journal->open_handles = 2;
    uv_close((uv_handle_t *)&journal->turn, on_handle_closed);
    uv_close((uv_handle_t *)&journal->timer, on_handle_closed);
}
