#include "kvcore/client/bulk_flow.h"

#include <sys/param.h>

void bulk_flow_init(struct bulk_flow *flow, int64_t round_trip_ms)
{
    *flow = (struct bulk_flow){0};
    for (struct send_window *window = flow->windows; window < flow->windows + BULK_DIRECTIONS; window++) {
        send_window_init(window, 0);
        window->bytes = BULK_FLOW_FIRST_BYTES;
        window->bytes_max = BULK_FLOW_BYTES_MAX;
        window->base_ms = round_trip_ms;
    }
}

static enum bulk_order order_of(enum kv_op op)
{
    switch (op) {
    case KV_OP_PING:
    case KV_OP_STAT:
    case KV_OP_READ:
    case KV_OP_READLINK:
    case KV_OP_DIRKEY:
    case KV_OP_SEEK:
    case KV_OP_GETXATTR:
    case KV_OP_LISTXATTR:
    case KV_OP_EXISTS:
    case KV_OP_STATFS:
    case KV_OP_WATCH:
    case KV_OP_SLOT_MAP:
        return BULK_QUERY;
    case KV_OP_WRITE:
    case KV_OP_APPEND:
    case KV_OP_SETATTR:
    case KV_OP_CREATE:
    case KV_OP_MKDIR:
    case KV_OP_SYNC:
    case KV_OP_CLOSE:
        return BULK_NAMED;
    case KV_OP_READDIR:
    case KV_OP_MGET:
    case KV_OP_LOCK:
    case KV_OP_UNLOCK:
    case KV_OP_GETLOCK:
    case KV_OP_KEEP:
    case KV_OP_RELEASE:
    case KV_OP_INUSE:
        return BULK_INDEPENDENT;
    default:
        return BULK_GLOBAL;
    }
}

struct bulk_request bulk_flow_describe(const struct kv_request *request)
{
    bool is_write = request->op == KV_OP_WRITE || request->op == KV_OP_APPEND;
    bool is_read = request->op == KV_OP_READ || request->op == KV_OP_MGET;
    bool is_large_read = is_read && request->length >= BULK_FLOW_REQUEST_BYTES_MIN;
    uint64_t bytes = is_write ? request->value.len : is_large_read ? request->length : 0;
    return (struct bulk_request){.ids = {request->inode.id, request->target.id},
                                 .bytes = MIN(bytes, BULK_FLOW_BYTES_MAX),
                                 .order = order_of(request->op)};
}

static enum bulk_direction direction_of(const struct bulk_request *request)
{
    return request->order == BULK_QUERY || request->order == BULK_INDEPENDENT ? BULK_DOWNLOAD : BULK_UPLOAD;
}

static uint64_t flight_bytes(const struct bulk_flow *flow, enum bulk_direction direction)
{
    return flow->sent_bytes[direction] - flow->acked_bytes[direction];
}

/* --- sending --- */

void bulk_flow_begin_pass(struct bulk_flow *flow)
{
    if (flow->holds_any)
        memset(flow->held_ids, 0, sizeof flow->held_ids);
    flow->holds_any = flow->holds_named = flow->holds_global = false;
}

static uint64_t hash_id(uint64_t id) { return id * 0x9e3779b97f4a7c15ull >> (64 - BULK_FLOW_ID_BITS); }

static bool depends_on_held(const struct bulk_flow *flow, const struct bulk_request *request)
{
    for (size_t i = 0; i < 2; i++)
        if (request->ids[i] && isset(flow->held_ids, hash_id(request->ids[i])))
            return true;
    if (request->order == BULK_QUERY || request->order == BULK_INDEPENDENT)
        return false;
    return flow->holds_global || (request->order != BULK_NAMED && flow->holds_named);
}

static void hold(struct bulk_flow *flow, const struct bulk_request *request)
{
    for (size_t i = 0; i < 2; i++)
        setbit(flow->held_ids, hash_id(request->ids[i]));
    flow->holds_any = true;
    flow->holds_named |= request->order == BULK_NAMED;
    flow->holds_global |= request->order == BULK_GLOBAL;
}

bool bulk_flow_admit(struct bulk_flow *flow, struct bulk_request *request, int64_t now_ms)
{
    enum bulk_direction direction = direction_of(request);
    bool is_full = request->bytes && flight_bytes(flow, direction) >= flow->windows[direction].bytes;
    bool may_exceed = request->bytes < BULK_FLOW_REQUEST_BYTES_MIN && flow->excess_bytes < BULK_FLOW_EXCESS_BYTES;
    if ((is_full && !may_exceed) || (flow->holds_any && depends_on_held(flow, request))) {
        hold(flow, request);
        return false;
    }
    if (request->bytes && direction == BULK_UPLOAD)
        flow->excess_bytes = is_full ? flow->excess_bytes + request->bytes : 0;
    request->found_idle = !flight_bytes(flow, BULK_DOWNLOAD) && !flight_bytes(flow, BULK_UPLOAD);
    if (request->found_idle) {
        flow->idle_ms = now_ms;
        flow->read_bytes = 0;
    }
    request->sent_ms = now_ms;
    flow->sent_bytes[direction] += request->bytes;
    request->download_bytes = flight_bytes(flow, BULK_DOWNLOAD);
    memcpy(request->sent_bytes, flow->sent_bytes, sizeof request->sent_bytes);
    return true;
}

/* Concurrent reads get half a window each, so that the link is not idle between two of them. */
uint64_t bulk_flow_read_bytes_max(const struct bulk_flow *flow)
{
    return flow->windows[BULK_DOWNLOAD].bytes / (flight_bytes(flow, BULK_DOWNLOAD) ? 2 : 1);
}

/* --- replies --- */

/* A cache lease C is continuous while a ping takes at most C - C/5 - C/4 (lease.h). Each direction gets half of the
 * time that the idle link leaves of that. */
static int64_t delay_ms_of(const struct bulk_flow *flow, const struct send_window *window)
{
    int64_t spare_ms = flow->cache_lease_ms ? flow->cache_lease_ms * 11 / 20 - window->base_ms : INT64_MAX;
    return MAX(BULK_FLOW_DELAY_MS / 2, MIN(BULK_FLOW_DELAY_MS, spare_ms / 2));
}

/* A window aims at half of the time that a lease leaves after the idle link's round trip. */
static int64_t lease_ms_of(const struct send_window *window, int64_t delay_ms)
{
    return window->base_ms + 2 * delay_ms;
}

/* Follows a longer route slowly, because a single reply may have waited at the node. */
static void update_base(struct send_window *window, const struct bulk_request *request, int64_t round_trip_ms)
{
    enum { RISE_MS_MAX = BULK_FLOW_DELAY_MS / 8 };
    window->base_ms = MIN(round_trip_ms, window->base_ms + (bulk_flow_measures_route(request) ? RISE_MS_MAX : 0));
}

/* Halving a window of a few large requests would leave a distant link idle. So it keeps the size that, at the measured
 * throughput, gives a delay just below the target. */
static void update_window(struct send_window *window, const struct send_window_sample *sample, int64_t delay_ms,
                          int64_t now_ms)
{
    uint64_t wanted_ms = (uint64_t)(window->base_ms + delay_ms * 3 / 4);
    uint64_t bytes_min = MIN(window->bytes, sample->flight_bytes * wanted_ms / (uint64_t)(sample->round_trip_ms + 1));
    send_window_update(window, sample, lease_ms_of(window, delay_ms), now_ms);
    window->bytes = MAX(window->bytes, bytes_min);
}

void bulk_flow_on_reply(struct bulk_flow *flow, const struct bulk_request *request, uint64_t read_bytes, int64_t now_ms)
{
    int64_t round_trip_ms = now_ms - request->sent_ms;
    flow->read_bytes += read_bytes;
    for (enum bulk_direction direction = 0; direction < BULK_DIRECTIONS; direction++) {
        struct send_window *window = &flow->windows[direction];
        update_base(window, request, round_trip_ms);
        if (request->sent_bytes[direction] <= flow->acked_bytes[direction])
            continue;
        const struct send_window_sample sample = {flight_bytes(flow, direction),
                                                  request->sent_bytes[direction] - flow->acked_bytes[direction],
                                                  round_trip_ms};
        flow->acked_bytes[direction] = request->sent_bytes[direction];
        int64_t delay_ms = delay_ms_of(flow, window);
        update_window(window, &sample, delay_ms, now_ms);
        if (direction == BULK_DOWNLOAD) /* several reads prove the link's rate as well as one of their total size */
            send_window_raise(window, flow->read_bytes, now_ms - flow->idle_ms, lease_ms_of(window, delay_ms));
        else if (request->found_idle)
            send_window_raise(window, request->bytes, round_trip_ms, lease_ms_of(window, delay_ms));
    }
}
