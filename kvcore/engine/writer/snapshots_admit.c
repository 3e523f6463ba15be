/* Room for snapshots: on the disk, and in memory while one is being taken. disk_budget.h makes the decisions. */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/engine/writer/snapshots.h"

enum {
    COST_PART = 16, /* this part of the memory for the data, within ... */
    COST_BYTES_MIN = 16 << 20,
    COST_BYTES_MAX = 256 << 20,
    TELL_AGAIN_MS = 60000,
    LOOK_PART = 8, /* this part of the room that is left may be used before the next look */
    ROUNDED_BYTES = 8192,
    ANSWER_BYTES = 256, /* size of an answer that is kept for a session (session_log.h), about */
};

uint64_t snapshots_cost_max(const struct snapshots *snapshots)
{
    uint64_t part = snapshots->store->options.memory_bytes_max / COST_PART;
    return part < COST_BYTES_MIN ? COST_BYTES_MIN : part > COST_BYTES_MAX ? COST_BYTES_MAX : part;
}

uint64_t snapshots_bytes_max(const struct snapshots *snapshots)
{
    const struct store_state *state = &snapshots->store->state;
    return snapshot_bytes_max(state->tree) + state->sessions.mem.used + state->sessions.reply_slots * ANSWER_BYTES;
}

/* The size of the older snapshots, and of the log behind them. */
static uint64_t old_bytes(const struct snapshots *snapshots)
{
    uint64_t all = snapshots->budget.snapshots, newest = snapshots->state.last_bytes;
    return (all > newest ? all - newest : 0) +
           aof_removable_bytes(snapshots->journal->aof, snapshots->state.last_index);
}

void snapshots_look(struct snapshots *snapshots)
{
    struct disk_budget *budget = &snapshots->budget;
    struct journal *journal = snapshots->journal;
    uint64_t taken = snapshots->current ? snapshot_allocated_bytes(snapshots->current) : 0;
    budget->free = disk_room(snapshots->disk);
    budget->data = budget->kept = snapshots_bytes_max(snapshots);
    if (snapshots->current)
        budget->kept = snapshots->planned_bytes > taken ? snapshots->planned_bytes - taken : 0;
    if (!snapshots->working || snapshots->current) /* otherwise old snapshots are being removed */
        budget->snapshots = snapshots->files.bytes + taken;
    if (!journal) {
        snapshots->allowed_bytes = UINT64_MAX;
        return;
    }
    budget->log = aof_allocated_bytes(journal->aof);
    budget->ahead = aof_preallocated_bytes(journal->aof);
    budget->new_log = journal->bytes - snapshots->log_bytes_then;
    budget->old = snapshots->working || snapshots->current
                      ? 0
                      : old_bytes(snapshots); /* while the pool is busy it may be removing old files */
    uint64_t spare = disk_budget_spare(budget), data = disk_budget_for_data(budget);
    uint64_t log = disk_budget_for_log(budget);
    log = log > JOURNAL_RESERVE_BYTES ? log - JOURNAL_RESERVE_BYTES : 0;
    spare = spare < log ? spare : log;
    snapshots->allowed_bytes = (spare < data ? spare : data) / LOOK_PART;
    if (budget->free < UINT64_MAX)
        aof_set_min_free(journal->aof, budget->kept + snapshots->allowed_bytes);
}

/* --- changes that outrun the disk -------------------------------------------------------------------------------- */

/* Waits until the writer has freed enough memory. If the writer has nothing to do, the loop must go on first. If that
 * takes longer than `patience_ms`, the snapshot is given up. */
static void wait_for_writer(struct snapshots *snapshots, int patience_ms)
{
    uint64_t max = snapshots_cost_max(snapshots);
    for (int waited_ms = 0; snapshots->walk >= 0 && snapshot_overhead_bytes(snapshots->current) > max; waited_ms++) {
        if (!atomic_load(&snapshots->busy))
            return;
        if (waited_ms == patience_ms) {
            log_warning(
                "the disk is too slow for a snapshot while so much changes: %llu MiB wait for it. It is given up, "
                "and tried again later",
                (unsigned long long)snapshot_overhead_bytes(snapshots->current) >> 20);
            snapshot_abort(snapshots->current);
            snapshots_work(snapshots); /* notices the abort at once, and saves no more nodes */
            return;
        }
        snapshots_work(snapshots);
        uv_sleep(1);
    }
}

/* Waits a millisecond for the pool. False: changes have waited long enough for its present piece of work. */
static bool stall(struct snapshots *snapshots)
{
    if (snapshots->stalled_ms >= SNAPSHOTS_PATIENCE_MS)
        return false;
    snapshots->stalled_ms++;
    uv_sleep(1);
    return true;
}

/* How many bytes of the snapshot must be encoded before a change may add `bytes` to the log: the same part of the bytes
 * that are left to encode as the change takes of half the log's room. So the snapshot is done before the room is used
 * up, however fast changes come. */
static uint64_t share_of(const struct snapshots *snapshots, uint64_t bytes)
{
    uint64_t done = snapshot_encoded_bytes(snapshots->current), half = disk_budget_for_log(&snapshots->budget) / 2;
    double left = snapshots->planned_bytes > done ? (double)(snapshots->planned_bytes - done) : 0;
    double share = left * (double)bytes / (double)(half + 1);
    return share < left ? (uint64_t)share : (uint64_t)left;
}

/* A change that takes room for the log first does a part of the work for the snapshot that is to free some. */
static void slow_down(struct snapshots *snapshots, uint64_t bytes)
{
    const struct disk_budget *budget = &snapshots->budget;
    wait_for_writer(snapshots, SNAPSHOTS_STALL_MS);
    if (!snapshots->journal || disk_budget_for_log(budget) > budget->data)
        return;
    uint64_t until = snapshot_encoded_bytes(snapshots->current) + share_of(snapshots, bytes);
    for (int waited_ms = 0; waited_ms < SNAPSHOTS_STALL_MS && snapshots->walk >= 0;) {
        if (snapshots->walk != SNAPSHOT_WALKED && snapshot_encoded_bytes(snapshots->current) >= until)
            return;
        snapshots_work(snapshots);
        if (snapshots->walk == SNAPSHOT_WALKING)
            continue;
        if (!atomic_load(&snapshots->busy) || !stall(snapshots))
            return;
        waited_ms++;
    }
}

void snapshots_follow(struct snapshots *snapshots)
{
    if (snapshots->current)
        wait_for_writer(snapshots, SNAPSHOTS_FOLLOW_MS);
}

/* --- admission --------------------------------------------------------------------------------------------------- */

/* Writes a text that says why there is no room. */
static void explain(const struct snapshots *snapshots, bool fits, char *text, size_t text_bytes)
{
    const struct disk_budget *budget = &snapshots->budget;
    unsigned long long mib = (budget->data >> 20) + 1;
    if (!fits)
        snprintf(
            text, text_bytes,
            "there is no room on the disk for more data: beside the last snapshot and the log another one of up to "
            "%llu MiB has to fit; delete keys, which still works, or make room on the disk",
            mib);
    else if (disk_budget_spare(budget) == 0)
        snprintf(
            text, text_bytes,
            "there is no room on the disk: %llu MiB are free, and the next snapshot may need %llu; make room there, "
            "or delete keys, which still works",
            (unsigned long long)budget->free >> 20, mib);
    else
        snprintf(text, text_bytes,
                 "there is no room on the disk for the log until a snapshot has made some; try again");
}

static int refuse(struct snapshots *snapshots, bool fits, struct kv_reply *reply)
{
    char text[ERROR_TEXT_BYTES];
    explain(snapshots, fits, text, sizeof text);
    int64_t now_ms = (int64_t)uv_now(snapshots->loop);
    if (!snapshots->refused_ms || now_ms - snapshots->refused_ms > TELL_AGAIN_MS)
        log_warning("changes are refused: %s", text);
    snapshots->refused_ms = now_ms;
    return reply ? kv_reply_fail(reply, -ENOSPC, "%s", text) : -ENOSPC;
}

/* Is the pool removing old files now? */
static bool is_making_room(const struct snapshots *snapshots)
{
    return !snapshots->current && atomic_load(&snapshots->busy);
}

int snapshots_admit(struct snapshots *snapshots, uint64_t record_bytes, uint64_t data_bytes, struct kv_reply *reply)
{
    data_bytes += data_bytes / 4 + ROUNDED_BYTES; /* as the allocator rounds, by which snapshots are judged */
    uint64_t bytes = record_bytes + data_bytes;
    const struct disk_budget *budget = &snapshots->budget;
    if (snapshots->current)
        slow_down(snapshots, record_bytes);
    if (bytes <= snapshots->allowed_bytes) {
        snapshots->allowed_bytes -= bytes;
        return 0;
    }
    snapshots_look(snapshots);
    if (!snapshots->journal)
        return 0;
    if (disk_budget_is_short(budget) || disk_budget_wants_older(budget))
        snapshots_hurry(snapshots);
    bool fits = disk_budget_fits(budget, data_bytes);
    bool admits = disk_budget_admits(budget, record_bytes, data_bytes, JOURNAL_RESERVE_BYTES);
    if (fits && !admits) { /* the log may have reserved more than it needs now */
        aof_release_space(snapshots->journal->aof, record_bytes + JOURNAL_RESERVE_BYTES);
        snapshots_look(snapshots);
        admits = disk_budget_admits(budget, record_bytes, data_bytes, JOURNAL_RESERVE_BYTES);
    }
    for (int ms = 0; fits && !admits && is_making_room(snapshots) && ms < SNAPSHOTS_STALL_MS && stall(snapshots);
         ms++) {
        snapshots_look(snapshots);
        admits = disk_budget_admits(budget, record_bytes, data_bytes, JOURNAL_RESERVE_BYTES);
    }
    if (!fits || !admits) {
        snapshots->journal->full |= fits; /* a snapshot makes room, whatever has taken it */
        return refuse(snapshots, fits, reply);
    }
    return 0;
}
