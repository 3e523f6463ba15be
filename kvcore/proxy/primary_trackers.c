#include "kvcore/proxy/primary_trackers.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/client/link/primary_conn.h"

#include <stdlib.h>

enum { SINGLE_SHARD = 1 };

struct scout {
    struct primary_conn uplink;
    LIST_ENTRY(scout) list;
    struct scouts *scouts;
    uint32_t shard;
    char addresses[]; /* as the map had them when the scout began */
};

/* --- one scout --- */

static void on_up(struct primary_conn *uplink)
{
    struct scout *scout = uplink->owner;
    primary_conn_reset_backoff(uplink);
    primary_conn_expect_reply(uplink);
    scout->scouts->on_news(scout->scouts);
}

static void on_down(struct primary_conn *uplink, int code, bool was_up, bool refused)
{
    (void)code, (void)refused;
    struct scout *scout = uplink->owner;
    if (was_up)
        scout->scouts->on_lost(scout->scouts, scout->shard, uplink->last_error);
}

static void on_message(struct primary_conn *uplink, const struct message *message)
{
    (void)message;
    primary_conn_break(uplink, -EPROTO, "it sent what nobody has asked for");
}

static bool awaits(const struct primary_conn *uplink)
{
    (void)uplink;
    return true;
}

static const char *refusal(const struct primary_conn *uplink, const struct identity *willing)
{
    const struct scout *scout = uplink->owner;
    uint64_t cluster = scout->scouts->map->cluster;
    bool is_other = cluster && (willing->cluster != cluster || willing->number != scout->shard);
    return is_other ? "is another shard than the slot map says, or of another store" : NULL;
}

static void on_closed(struct primary_conn *uplink) { free(uplink->owner); }

static const struct primary_conn_events scout_events = {.on_up = on_up,
                                                        .on_down = on_down,
                                                        .on_message = on_message,
                                                        .is_waiting = awaits,
                                                        .check_node = refusal,
                                                        .on_closed = on_closed};

static bool is_single(const struct scouts *scouts) { return !scouts->map->cluster && !scouts->store->by_hash; }

static int address_of(const struct scouts *scouts, const struct map_shard *shard, struct address *ret_address)
{
    if (!is_single(scouts))
        return address_of_members(shard->addresses, &scouts->store->login, ret_address);
    *ret_address = *scouts->store;
    return 0;
}

static int scout_begin(struct scouts *scouts, const struct map_shard *shard)
{
    struct address address;
    struct scout *scout = calloc(1, sizeof *scout + strlen(shard->addresses) + 1);
    int rc = scout ? address_of(scouts, shard, &address) : -ENOMEM;
    if (rc == 0)
        rc = primary_conn_start(&scout->uplink, scouts->timer.loop, &address, "kvproxy scout", &scout_events, scout);
    if (rc < 0) {
        free(scout);
        return rc;
    }
    scout->uplink.while_waiting = true; /* the client is to hear the node's own reason */
    scout->uplink.checks_store = scouts->map->cluster != 0;
    if (!scouts->map->cluster)
        primary_conn_inherit(&scout->uplink, client_link(scouts->client, is_single(scouts) ? 0 : shard->number));
    scout->scouts = scouts;
    scout->shard = shard->number;
    strcpy(scout->addresses, shard->addresses);
    LIST_INSERT_HEAD(&scouts->list, scout, list);
    return 0;
}

static void scout_end(struct scout *scout)
{
    LIST_REMOVE(scout, list);
    primary_conn_close(&scout->uplink);
}

static struct scout *scout_of(const struct scouts *scouts, uint32_t shard)
{
    struct scout *scout;
    LIST_FOREACH(scout, &scouts->list, list)
        if (scout->shard == shard)
            return scout;
    return NULL;
}

/* --- the map --- */

static struct slot_map *single_new(void)
{
    struct slot_map *map = slot_map_new(0);
    if (map && slot_map_add(map, "") == SINGLE_SHARD)
        return map;
    slot_map_free(map);
    return NULL;
}

int scouts_encode_single(struct buf *out)
{
    struct slot_map *map = single_new();
    int rc = map ? slot_map_encode(out, map) : -ENOMEM;
    slot_map_free(map);
    return rc;
}

bool scouts_means_single(const struct kv_reply *reply)
{
    return reply->error ? reply->error == -ENOSYS : reply->bytes == 0; /* an older node does not know `map` */
}

/* Ends the scouts that a new map has overtaken. One that has its primary knows the members better than the map does. */
static void dismiss(struct scouts *scouts, const struct slot_map *map)
{
    for (struct scout *scout = LIST_FIRST(&scouts->list), *next; scout; scout = next) {
        const struct map_shard *shard = slot_map_shard(map, scout->shard);
        next = LIST_NEXT(scout, list);
        if (!shard || map->cluster != scouts->map->cluster) {
            scouts->on_lost(scouts, scout->shard, "the store has other shards now");
            scout_end(scout);
        } else if (!primary_conn_is_up(&scout->uplink) && strcmp(shard->addresses, scout->addresses) != 0) {
            scout_end(scout);
        }
    }
}

static void on_map(struct kv_call *call, const struct kv_reply *reply)
{
    struct scouts *scouts = container_of(call, struct scouts, reading);
    struct slot_map *map = NULL;
    scouts->reads = false;
    if (scouts->closing)
        return;
    if (scouts_means_single(reply))
        map = single_new();
    else if (reply->error || slot_map_decode(kv_reply_bytes(reply), &map) < 0)
        return;
    if (!map || (scouts->map && map->cluster == scouts->map->cluster && map->version < scouts->map->version)) {
        slot_map_free(map);
        return;
    }
    dismiss(scouts, map);
    slot_map_free(scouts->map);
    scouts->map = map;
    if (is_single(scouts) && LIST_EMPTY(&scouts->list))
        scout_begin(scouts, &map->shards[0]); /* after a failure scouts_find tries again, and tells */
    scouts->on_news(scouts);
}

static void read_map(struct scouts *scouts)
{
    const struct kv_request request = {.op = KV_OP_SLOT_MAP};
    if (scouts->reads)
        return;
    scouts->reads = true;
    scouts->reading = (struct kv_call){.on_reply = on_map};
    const struct kv_reply *reply = backend_submit(client_backend(scouts->client), &request, &scouts->reading);
    if (reply)
        on_map(&scouts->reading, reply);
}

static void on_timer(uv_timer_t *timer) { read_map(timer->data); }

/* --- public --- */

void scouts_start(struct scouts *scouts, uv_loop_t *loop)
{
    uv_timer_init(loop, &scouts->timer);
    scouts->timer.data = scouts;
    uv_timer_start(&scouts->timer, on_timer, 0, CLIENT_MEMBERS_MS);
}

void scouts_close(struct scouts *scouts)
{
    scouts->closing = true;
    while (!LIST_EMPTY(&scouts->list))
        scout_end(LIST_FIRST(&scouts->list));
    slot_map_free(scouts->map);
    scouts->map = NULL;
    uv_close((uv_handle_t *)&scouts->timer, NULL);
}

static bool end_of(struct scout *scout, struct tunnel_end *ret_end)
{
    const struct conn *conn = primary_conn_socket(&scout->uplink);
    ret_end->path = conn->handle.type == UV_TCP ? NULL : scout->scouts->store->path;
    return ret_end->path || (primary_conn_node(&scout->uplink, &ret_end->node) &&
                             socket_address_of_peer(&conn->handle, &ret_end->socket) == 0);
}

bool scouts_find(struct scouts *scouts, uint32_t number, struct tunnel_end *ret_end, struct errmsg *errmsg)
{
    enum { SOON_MS = 50 };
    const struct map_shard *shard = scouts->map ? slot_map_shard(scouts->map, number) : NULL;
    struct scout *scout = scout_of(scouts, number);
    if (scout && primary_conn_is_up(&scout->uplink) && end_of(scout, ret_end))
        return true;
    int rc = shard && !scout ? scout_begin(scouts, shard) : 0;
    if (!scouts->map)
        errmsg_set(errmsg, KV_BUSY, "the proxy has not reached its store yet; its log says why");
    else if (!shard)
        errmsg_set(errmsg, KV_BUSY, "the proxy's store has no shard %u", number);
    else
        errmsg_set(errmsg, KV_BUSY, "the proxy reaches no primary of shard %u: %.240s", number,
                   rc < 0                                 ? error_text(rc)
                   : scout && scout->uplink.last_error[0] ? scout->uplink.last_error
                                                          : "no answer yet");
    if (uv_timer_get_due_in(&scouts->timer) > SOON_MS)
        uv_timer_start(&scouts->timer, on_timer, SOON_MS, CLIENT_MEMBERS_MS);
    return false;
}
