/* The history of the users' calls, with the interval in which each call may have taken effect. */
#include "kvcore/base/buf_array.h"
#include "tests/sim/cluster/cluster_internal.h"

static const int64_t STILL_RUNNING = INT64_MAX; /* as a call's end time */

static struct call *calls(void) { return (struct call *)(void *)cluster.calls.data; }

static size_t call_count(void) { return cluster.calls.len / sizeof(struct call); }

static bool may_cross_shards(const struct call *call)
{
    return call->kind == CALL_RENAME || call->kind == CALL_NOREPLACE || call->kind == CALL_MOVE_DIR;
}

static bool has_orphaned_intent(const struct store_state *state)
{
    for (uint32_t i = 0; i < state->ownership.intent_count; i++) {
        const struct resumable_session *owner = sessions_by_id(&state->sessions, state->ownership.intents[i].session);
        if (!owner || owner->is_closing)
            return true;
    }
    return false;
}

/* Returns whether a cross-shard rename whose session is lost may be in progress. */
static bool may_rename_be_orphaned(void)
{
    for (unsigned number = 1; cluster.shards[number]; number++)
        if (!cluster.shards[number]->primary || has_orphaned_intent(&cluster.shards[number]->primary->store.state))
            return true;
    return false;
}

static void count_orphaned_renames(void)
{
    for (unsigned number = 1; cluster.shards[number]; number++)
        if (cluster.shards[number]->primary && has_orphaned_intent(&cluster.shards[number]->primary->store.state))
            races_count(RACE_ORPHANED_RENAME);
}

/* A cross-shard rename continues when its session is lost, and so may take effect after UNCERTAIN was reported. */
void calls_add(struct call call)
{
    if (call.outcome == CALL_UNCERTAIN && may_cross_shards(&call) && may_rename_be_orphaned()) {
        call.ended_ms = STILL_RUNNING;
        cluster.has_running_rename = true;
        count_orphaned_renames();
    }
    CHECK(buf_append(&cluster.calls, &call, sizeof call) == 0);
}

void calls_end_renames(void)
{
    if (!cluster.has_running_rename || may_rename_be_orphaned())
        return;
    BUF_FOREACH(struct call, call, &cluster.calls)
        if (call->ended_ms == STILL_RUNNING)
            call->ended_ms = cluster.now_ms;
    cluster.has_running_rename = false;
}

int64_t calls_renaming_since_ms(unsigned path, bool has_links)
{
    int64_t since_ms = INT64_MAX;
    if (!cluster.has_running_rename)
        return since_ms;
    BUF_FOREACH(const struct call, call, &cluster.calls) {
        bool affects = call->path == path || call->other == path || has_links;
        if (call->ended_ms == STILL_RUNNING && affects && call->started_ms < since_ms)
            since_ms = call->started_ms;
    }
    return since_ms;
}

void calls_prolong_expiries(int64_t ms)
{
    BUF_FOREACH(struct call, call, &cluster.calls)
        if (call->kind == CALL_EXPIRED && call->ended_ms >= cluster.now_ms - ms - cluster.skew_ms)
            call->ended_ms += ms;
}

int64_t calls_last_replaced_ms(unsigned path)
{
    int64_t last_ms = 0;
    BUF_FOREACH(const struct call, call, &cluster.calls) {
        bool sets = (call->kind == CALL_SET || call->kind == CALL_PUBLISH) && call->path == path;
        bool links = call->kind >= CALL_RENAME && call->kind <= CALL_LINK && call->other == path && call->path != path;
        if ((sets || links) && call->outcome == CALL_DONE && call->started_ms > last_ms)
            last_ms = call->started_ms;
    }
    return last_ms;
}

uint64_t calls_recent_id(unsigned skipped)
{
    for (size_t i = call_count(); i-- > 0;)
        if (calls()[i].stat.id && calls()[i].ended_ms < cluster.now_ms && skipped-- == 0)
            return calls()[i].stat.id;
    return 0;
}

/* A rename in flight may deliver a file that has expired in transit, so the expiry may take effect as late as the end
 * of that rename. */
static void extend_expiries(void)
{
    BUF_FOREACH(struct call, expiry, &cluster.calls) {
        int64_t due_ms = expiry->ended_ms;
        for (const struct call *call = calls(); expiry->kind == CALL_EXPIRED && call < calls() + call_count(); call++)
            if (may_cross_shards(call) && call->started_ms <= due_ms && call->ended_ms > expiry->ended_ms)
                expiry->ended_ms = call->ended_ms;
    }
}

const struct call *calls_check(void)
{
    extend_expiries();
    return cluster_model_check(calls(), call_count());
}
