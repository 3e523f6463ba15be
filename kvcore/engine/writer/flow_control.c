#include "kvcore/engine/writer/flow_control.h"

#include <sys/param.h>

enum {
    UNSYNCED_BYTES_INITIAL = 16 << 20,
    SHORT_SYNC_MS = 500, /* after a shorter sync, twice as many bytes would still take no longer than LONG_SYNC_MS */
    LONG_SYNC_MS = 1000, /* well below the time after which a disk counts as hung */
    DEFERRALS_MAX = 2,   /* of one sync; the primary delays no write for a replica that is catching up */
    REPLICA_FACTOR = 4,  /* a replica receives a burst of the primary at once, and its report takes a round trip */
};

void flow_control_init(struct flow_control *flow)
{
    *flow = (struct flow_control){.unsynced_bytes_max = UNSYNCED_BYTES_INITIAL};
}

bool flow_control_add(struct flow_control *flow, uint64_t bytes, enum backpressure pressure)
{
    bool is_large = bytes >= FLOW_LARGE_WRITE_BYTES;
    bool is_full = (is_large ? flow->bytes : flow->small_bytes) >= FLOW_BYTES_MAX;

    flow->bytes += bytes;
    flow->small_bytes += is_large ? 0 : bytes;
    return is_full || backpressure_applies(pressure, bytes);
}

static bool is_near_limit(const struct flow_control *flow, uint64_t unsynced_bytes)
{
    return unsynced_bytes > flow->unsynced_bytes_max / 2;
}

enum flow_action flow_control_step(struct flow_control *flow, const struct flow_input *input)
{
    /* An early sync spares the writers the wait at the limit. */
    flow->is_sync_due = !input->is_syncing && (flow->is_sync_due || is_near_limit(flow, input->unsynced_bytes));
    if (input->is_writing_back)
        return FLOW_WAIT;

    bool has_caught_up = flow->bytes < FLOW_BYTES_MAX / 2;
    if (flow->is_sync_due && (has_caught_up || flow->deferrals >= DEFERRALS_MAX)) {
        flow->is_sync_due = false;
        flow->deferrals = 0;
        return FLOW_SYNC;
    }
    if (has_caught_up && !input->has_waiters)
        return FLOW_WAIT;

    flow->deferrals += flow->is_sync_due;
    flow->bytes = 0;
    if (input->pressure == BACKPRESSURE_NONE) /* otherwise small writes alone could prolong it without end */
        flow->small_bytes = 0;
    return FLOW_WRITE_BACK;
}

void flow_control_end_sync(struct flow_control *flow, uint64_t bytes, int64_t duration_ms)
{
    if (duration_ms > LONG_SYNC_MS)
        flow->unsynced_bytes_max = MAX(flow->unsynced_bytes_max / 2, FLOW_UNSYNCED_BYTES_MIN);
    else if (duration_ms < SHORT_SYNC_MS && is_near_limit(flow, bytes))
        flow->unsynced_bytes_max = MIN(flow->unsynced_bytes_max * 2, FLOW_UNSYNCED_BYTES_MAX);
}

enum backpressure flow_control_backpressure(const struct flow_control *flow, uint64_t unsynced_bytes)
{
    return flow->is_sync_due || unsynced_bytes > flow->unsynced_bytes_max ? BACKPRESSURE_LARGE : BACKPRESSURE_NONE;
}

/* The limit of a replica is fixed, so that its slow syncs alone do not slow the whole shard down. */
enum backpressure flow_control_replica_backpressure(const struct flow_control *flow, uint64_t unsynced_bytes)
{
    bool is_behind = flow->bytes >= REPLICA_FACTOR * FLOW_BYTES_MAX || unsynced_bytes > FLOW_UNSYNCED_BYTES_MAX;
    return is_behind || flow->is_sync_due ? BACKPRESSURE_LARGE : BACKPRESSURE_NONE;
}
