/* Each interval is one round. A round sends every query that is not still in flight, and also queries the daemons that
 * the replies reveal. It ends with a status when all its replies have arrived, or after STATUS_ROUND_MS. A later reply
 * counts for the next status.
 */
#include "kvcore/status/collector.h"

#include "kvcore/client/link/peers.h"
#include "kvcore/os/clock.h"
#include "kvcore/status/findings.h"
#include "kvcore/status/summary.h"
#include "kvcore/topology/register_value.h"

#include <stdlib.h>
#include <time.h>

enum { BATCH_MS = 2 };        /* replies that arrive within this time share one discovery */
enum { DISCOVERY_STEPS = 5 }; /* bounds the consecutive timeouts in a round with options.wait_ms */

struct collector {
    struct collector_options options;
    struct peers peers;
    char plaintext_address[MEMBER_ADDRESS_BYTES]; /* "" unless options.skips_tls */
    uv_timer_t timer;
    struct discovery discovery;
    json_t *status;   /* the last one; NULL before the first */
    int64_t round_ms; /* when the current round started */
    bool is_reported; /* the current round has its status */
    bool is_repeated; /* the current round has started over */
    int64_t due_ms;   /* when the current round ends, or the next one starts */
    bool is_closing;
};

static void on_timer(uv_timer_t *timer);

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct sample *sample = user;
    struct target *target = sample->target;
    struct collector *collector = target->owner;
    enum query query = (enum query)(sample - target->samples);
    if (collector->is_closing)
        return;
    target_record(target, query, reply, (int64_t)uv_now(collector->timer.loop));
    discovery_record(&collector->discovery, target, query, reply);
    if (uv_timer_get_due_in(&collector->timer) > BATCH_MS)
        uv_timer_start(&collector->timer, on_timer, BATCH_MS, 0);
}

static struct kv_request request_for(const struct target *target, enum query query)
{
    const struct kv_request requests[QUERY_COUNT] = {
        [QUERY_INFO] = {.op = KV_OP_INFO},
        [QUERY_REPLICAS] = {.op = KV_OP_REPLICAS},
        [QUERY_MAP] = {.op = KV_OP_SLOT_MAP},
        [QUERY_CLIENTS] = {.op = KV_OP_CLIENTS, .options = KV_OPT_LIMIT, .limit = STATUS_CLIENTS_MAX},
        [QUERY_LOCKS] = {.op = KV_OP_LOCKS, .options = KV_OPT_LIMIT, .limit = STATUS_ROWS_MAX},
        [QUERY_SLOWLOG] = {.op = KV_OP_SLOWLOG, .options = KV_OPT_LIMIT, .limit = STATUS_ROWS_MAX},
        [QUERY_PREFIXES] = {.op = KV_OP_PREFIXES, .length = 1, .options = KV_OPT_LIMIT, .limit = STATUS_ROWS_MAX},
        [QUERY_CONFIG] = {.op = KV_OP_CONFIG, .name = bytes_of("get"), .value = bytes_of("*")},
        [QUERY_READY] = {.op = KV_OP_READY},
        [QUERY_SENTINELS] = {.op = KV_OP_SENTINELS},
        [QUERY_SHARDS] = {.op = KV_OP_SHARDS},
        [QUERY_NODES] = {.op = KV_OP_NODES},
        [QUERY_ADVICE] = {.op = KV_OP_ADVICE},
        [QUERY_EVENTS] = {.op = KV_OP_EVENTS, .options = KV_OPT_SINCE},
        [QUERY_REGISTER] = {.op = KV_OP_REGISTER},
        [QUERY_ANY_NODE] = {.op = KV_OP_HELLO, .options = KV_OPT_MONITOR, .after = bytes_of(CLUSTER_REGISTER)},
    };
    struct kv_request request = requests[query];
    const json_t *events = query == QUERY_EVENTS ? target_last(target, query) : NULL;
    if (json_array_size(events)) {
        const json_t *last = json_array_get(events, json_array_size(events) - 1);
        request.offset = (uint64_t)row_integer(last, "number");
    }
    return request;
}

static int send_query(struct collector *collector, struct target *target, enum query query)
{
    struct kv_request request = request_for(target, query);
    uint32_t timeout_ms = collector->options.wait_ms ? collector->options.wait_ms : STATUS_TIMEOUT_MS;
    struct buf value = {0};
    int rc = 0;
    if (query == QUERY_REGISTER) {
        const struct register_request read = {.name = CLUSTER_REGISTER,
                                              .registers_id = collector->discovery.map->group.registers_id};
        rc = register_request_encode(&value, &read);
        request.value = buf_bytes(&value);
    }
    if (rc == 0)
        rc = peers_call(&collector->peers, target->address, &request, timeout_ms, on_reply, &target->samples[query]);
    buf_close(&value);
    return rc;
}

/* Sends the queries that this round still lacks. Returns whether the round awaits a reply. */
static bool poll_target(struct collector *collector, struct target *target, int64_t now_ms)
{
    bool awaits = false;
    for (enum query query = 0; query < QUERY_COUNT; query++) {
        struct sample *sample = &target->samples[query];
        if (!sample->is_pending && sample->sent_ms < collector->round_ms && !collector->is_reported &&
            discovery_needs(&collector->discovery, target, query)) {
            sample->sent_ms = now_ms;
            sample->is_pending = true;
            int rc = send_query(collector, target, query);
            if (rc < 0)
                target_record(target, query, &(struct kv_reply){.error = rc}, now_ms);
        }
        awaits |= sample->is_pending && (sample->sent_ms >= collector->round_ms || collector->is_repeated);
    }
    return awaits;
}

static void report(struct collector *collector, int64_t now_ms)
{
    const struct summary_time time = {.now_ms = now_ms,
                                      .wall_ms = clock_real_ns(clock_system()) / 1000000,
                                      .interval_ms = collector->options.interval_ms};
    json_t *status = summary_build(&collector->discovery, &time, collector->status);
    if (!status)
        return;
    findings_add(status, collector->status);
    json_decref(collector->status);
    collector->status = status;
    collector->options.on_status(collector->options.user, status);
}

static void on_timer(uv_timer_t *timer)
{
    struct collector *collector = timer->data;
    struct discovery *discovery = &collector->discovery;
    int64_t now_ms = (int64_t)uv_now(timer->loop);
    bool awaits = false;
    /* If this process was stopped, replies are unread rather than overdue, and the round starts over. */
    if (collector->is_reported ? now_ms >= collector->round_ms + collector->options.interval_ms
                               : now_ms >= collector->due_ms + STATUS_ROUND_MS && !collector->is_repeated) {
        collector->is_repeated = !collector->is_reported;
        collector->round_ms = now_ms;
        collector->is_reported = false;
    }
    discovery_update(discovery, now_ms);
    for (size_t i = 0; i < discovery->target_count; i++)
        awaits |= poll_target(collector, discovery->targets[i], now_ms);
    /* the first round waits longer, so that each daemon that it discovers is either up or down by then */
    int64_t due_ms = collector->round_ms + STATUS_ROUND_MS + (collector->status ? 0 : STATUS_OVERDUE_MS);
    due_ms += DISCOVERY_STEPS * collector->options.wait_ms;
    bool reports = !collector->is_reported && (!awaits || now_ms >= due_ms);
    collector->is_reported |= reports;
    if (collector->is_reported)
        due_ms = collector->round_ms + collector->options.interval_ms;
    collector->due_ms = due_ms;
    uv_timer_start(timer, on_timer, due_ms > now_ms ? (uint64_t)(due_ms - now_ms) : 1, 0);
    if (reports)
        report(collector, now_ms);
}

int collector_new(uv_loop_t *loop, const struct address *address, const struct collector_options *options,
                  struct collector **ret_collector)
{
    struct collector *collector = calloc(1, sizeof *collector);
    struct slot_map *map = options->map ? slot_map_next(options->map) : NULL;
    int rc = collector && (map || !options->map) ? peers_open(&collector->peers, loop, options->name, &address->login)
                                                 : -ENOMEM;
    if (rc < 0) {
        slot_map_free(map);
        free(collector);
        return rc;
    }
    if (map)
        map->version = options->map->version;
    collector->discovery.map = map;
    collector->discovery.keeps_map = map != NULL;
    collector->options = *options;
    collector->discovery.address = *address;
    collector->discovery.this_node = options->this_node;
    collector->discovery.owner = collector;
    if (address->kind != ADDRESS_TCP)
        collector->peers.socket_path = collector->discovery.address.path;
    if (options->skips_tls) {
        member_address_format(address->host, address->port, collector->plaintext_address);
        collector->peers.plaintext_address = collector->plaintext_address;
    }
    uv_update_time(loop);
    collector->round_ms = collector->due_ms = (int64_t)uv_now(loop);
    uv_timer_init(loop, &collector->timer);
    collector->timer.data = collector;
    uv_timer_start(&collector->timer, on_timer, 0, 0);
    *ret_collector = collector;
    return 0;
}

static void on_timer_closed(uv_handle_t *timer)
{
    struct collector *collector = timer->data;
    discovery_close(&collector->discovery);
    json_decref(collector->status);
    free(collector);
}

static void on_peers_closed(void *user)
{
    struct collector *collector = user;
    uv_close((uv_handle_t *)&collector->timer, on_timer_closed);
}

void collector_free(struct collector *collector)
{
    if (!collector)
        return;
    collector->is_closing = true;
    uv_timer_stop(&collector->timer);
    peers_close(&collector->peers, on_peers_closed, collector);
}
