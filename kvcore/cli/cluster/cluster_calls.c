/* How `kv cluster` asks nodes and sentinels: one call at a time, each to one address (peers.h). */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/address_match.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/member_address.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

void cluster_init(struct cluster *cluster, struct tool *tool)
{
    *cluster = (struct cluster){.tool = tool, .done = json_array()};
    CHECK(peers_open(&cluster->peers, tool->loop, "kv", &tool->address.login) == 0);
    CHECK(peers_open(&cluster->strangers, tool->loop, "kv", &(struct login){.tls = tool->address.login.tls}) == 0);
    uv_timer_init(tool->loop, &cluster->timer);
    cluster->timer.data = cluster;
}

static void on_closed(void *user) { (void)user; }

void cluster_close(struct cluster *cluster)
{
    tool_disconnect(cluster->tool);
    peers_close(&cluster->peers, on_closed, NULL);
    peers_close(&cluster->strangers, on_closed, NULL);
    uv_close((uv_handle_t *)&cluster->timer, NULL);
    uv_run(cluster->tool->loop, UV_RUN_DEFAULT);
    reply_copy_close(&cluster->answer);
    slot_map_free(cluster->map);
    json_decref(cluster->done);
}

/* --- words -------------------------------------------------------------------------------------------------------- */

int cluster_fail(struct cluster *cluster, int code, const char *format, ...)
{
    char text[CLUSTER_WHY_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    memcpy(cluster->why, text, sizeof text);
    return code;
}

void cluster_say(struct cluster *cluster, const char *format, ...)
{
    char text[CLUSTER_WHY_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    json_array_append_new(cluster->done, json_string(text));
    if (cluster->tool->json || cluster->quiet)
        return;
    progress_clear(&cluster->progress);
    puts(text);
    fflush(stdout);
}

/* --- time --------------------------------------------------------------------------------------------------------- */

int64_t cluster_deadline(const struct cluster *cluster)
{
    return cluster->tool->timeout_ms ? clock_now_ms() + cluster->tool->timeout_ms : INT64_MAX;
}

static void run_while_waiting(struct cluster *cluster)
{
    for (cluster->waits = true; cluster->waits;)
        uv_run(cluster->tool->loop, UV_RUN_DEFAULT);
}

static void wake(struct cluster *cluster)
{
    cluster->waits = false;
    uv_stop(cluster->tool->loop);
}

static void on_timer(uv_timer_t *timer) { wake(timer->data); }

bool cluster_pause(struct cluster *cluster, uint32_t pause_ms, int64_t deadline_ms)
{
    if (clock_now_ms() >= deadline_ms)
        return false;
    uv_update_time(cluster->tool->loop);
    uv_timer_start(&cluster->timer, on_timer, pause_ms, 0);
    run_while_waiting(cluster);
    return true;
}

/* --- calls -------------------------------------------------------------------------------------------------------- */

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct cluster *cluster = user;
    (void)reply_copy_set(&cluster->answer, reply);
    wake(cluster);
}

static const struct kv_reply *call(struct cluster *cluster, struct peers *peers, const char *address,
                                   const struct kv_request *request, uint32_t patience_ms)
{
    const struct kv_reply *reply = &cluster->answer.reply;
    int rc = peers_call(peers, address, request, patience_ms, on_reply, cluster);
    if (rc == 0)
        run_while_waiting(cluster);
    else
        (void)reply_copy_set(&cluster->answer, &(struct kv_reply){.error = rc});
    if (reply->error == -EACCES && peers->login.user[0]) { /* all else would take the node for one that is down */
        tool_complain(cluster->tool, "%s: the user %s may not look after the cluster: that needs admin=/ (EACCES)",
                      address, peers->login.user);
        exit(EXIT_FAILED);
    }
    if (reply->error)
        cluster_fail(cluster, 0, "%s: %s%s", address, reply->text[0] ? reply->text : error_text(reply->error),
                     reply->error == KV_NOAUTH && !peers->login.user[0]
                         ? "; give the nodes' password by --password-file or $KV_PASSWORD"
                         : "");
    return reply;
}

const struct kv_reply *cluster_call(struct cluster *cluster, const char *address, const struct kv_request *request,
                                    uint32_t patience_ms)
{
    return call(cluster, &cluster->peers, address, request, patience_ms);
}

const char *reply_text(const struct kv_reply *reply, const char *name, char *room, size_t room_bytes)
{
    struct bytes text = kv_reply_text(reply, name);
    snprintf(room, room_bytes, "%.*s", (int)text.len, text.data);
    return room;
}

bool addresses_next(const char **addresses, char ret_address[ROSTER_ADDRESS_BYTES])
{
    const char *at = *addresses + strspn(*addresses, " ");
    int len = (int)strcspn(at, " ");
    snprintf(ret_address, ROSTER_ADDRESS_BYTES, "%.*s", len, at);
    *addresses = at + len;
    return len;
}

bool addresses_have(const char *addresses, const char *address)
{
    char one[ROSTER_ADDRESS_BYTES];
    while (addresses_next(&addresses, one))
        if (member_address_equal(one, address))
            return true;
    return false;
}

bool cluster_addresses_match(const struct cluster *cluster, const char *addresses, const char *address)
{
    char one[ROSTER_ADDRESS_BYTES];
    while (addresses_next(&addresses, one))
        if (address_match(cluster->tool->loop, one, address))
            return true;
    return false;
}

/* --- nodes -------------------------------------------------------------------------------------------------------- */

static void take_info(const struct kv_reply *info, struct node_view *view)
{
    char word[32];
    bool is_alone = strcmp(reply_text(info, "replication.role", word, sizeof word), "alone") == 0;
    view->serves = (is_alone || view->standing.is_serving) && !kv_reply_number(info, "persistence.loading");
    reply_text(info, "persistence.mode", word, sizeof word);
    view->has_log = strncmp(word, "log", 3) == 0;
    view->loads = kv_reply_number(info, "persistence.loading");
    view->node_id = strtoull(reply_text(info, "persistence.node", word, sizeof word), NULL, 16);
    view->nodes = kv_reply_number(info, "keyspace.nodes");
    view->used_bytes = kv_reply_number(info, "memory.used_bytes");
    view->max_bytes = kv_reply_number(info, "memory.max_bytes");
    view->lease_ms = kv_reply_number(info, "leases.term_ms");
    view->users = kv_reply_number(info, "clients.users");
    view->users_mark = kv_reply_number(info, "clients.users_mark");
    reply_text(info, "clients.users_trouble", view->users_trouble, sizeof view->users_trouble);
    view->cluster = kv_reply_number(info, "cluster.id");
    view->number = kv_reply_number(info, "cluster.number");
    view->map = kv_reply_number(info, "cluster.map");
    view->move = kv_reply_number(info, "cluster.move");
    view->sent_nodes = kv_reply_number(info, "cluster.sent_nodes");
    view->sent_bytes = kv_reply_number(info, "cluster.sent_bytes");
    view->failed_move = kv_reply_number(info, "cluster.failed_move");
    view->sweeping = kv_reply_number(info, "cluster.sweeping");
    view->transfers = kv_reply_number(info, "cluster.transfers");
    reply_text(info, "cluster.stage", view->stage, sizeof view->stage);
    reply_text(info, "cluster.failure", view->failure, sizeof view->failure);
    reply_text(info, "cluster.trouble", view->trouble, sizeof view->trouble);
}

int cluster_look(struct cluster *cluster, const char *address, struct node_view *ret_view)
{
    struct node_view view = {0};
    struct buf question = {0};
    CHECK(status_request_encode(&question, &(struct status_request){0}) == 0);
    snprintf(view.address, sizeof view.address, "%s", address);
    const struct kv_request request = {.op = KV_OP_MEMBER, .value = buf_bytes(&question)};
    const struct kv_reply *reply = cluster_call(cluster, address, &request, CLUSTER_ASK_MS);
    buf_close(&question);
    if (reply->error == -ENOTSUP)
        return cluster_fail(cluster, -ENOTSUP, "%s is no node: name the address of a kvcored", address);
    if (reply->error)
        return reply->error;
    if (member_status_decode(kv_reply_bytes(reply), &view.standing) < 0)
        return cluster_fail(cluster, -EPROTO, "%s runs another version of kvfs", address);
    reply = cluster_call(cluster, address, &(struct kv_request){.op = KV_OP_INFO}, CLUSTER_ASK_MS);
    if (reply->error)
        return reply->error;
    take_info(reply, &view);
    *ret_view = view;
    return 0;
}

/* A node without a password takes any, so only a call without one tells. */
int cluster_asks_password(struct cluster *cluster, const char *address, bool *ret_asks)
{
    const struct kv_request request = {.op = KV_OP_SLOT_MAP};
    int rc = cluster->tool->address.login.password[0]
                 ? call(cluster, &cluster->strangers, address, &request, CLUSTER_ASK_MS)->error
                 : 0;
    if (rc < 0 && rc != KV_NOAUTH)
        return rc;
    *ret_asks = rc == KV_NOAUTH;
    return 0;
}

/* Will asking again change nothing? */
static bool is_refusal(int rc) { return rc == KV_NOAUTH || rc == KV_TLS || rc == -EPROTO || rc == -ENOTSUP; }

/* A member that has left its shard serves too, by itself. So a node in a cluster goes before one in none. */
static int find_once(struct cluster *cluster, const char *addresses, struct node_view *ret_view)
{
    char address[ROSTER_ADDRESS_BYTES];
    struct node_view view;
    int rc = cluster_fail(cluster, -ECONNREFUSED, "no address is known");
    bool is_found = false, has_member = false;
    for (const char *rest = addresses; addresses_next(&rest, address);) {
        rc = cluster_look(cluster, address, &view);
        const struct membership *roster = &view.standing.membership;
        has_member |= rc == 0 && roster->shard && view.cluster;
        if (rc == 0 && !view.serves && roster->shard) {
            snprintf(address, sizeof address, "%s", membership_address(roster, roster->config.primary));
            if (address[0] && !addresses_have(addresses, address))
                rc = cluster_look(cluster, address, &view);
        }
        if (rc == 0 && !view.serves)
            rc = cluster_fail(cluster, -ETIMEDOUT, "%s answers, and does not serve", view.address);
        if (rc == 0 && (!is_found || view.cluster))
            *ret_view = view;
        if (rc == 0 && view.cluster)
            return 0;
        is_found |= rc == 0;
    }
    if (is_found && has_member && !ret_view->standing.membership.shard)
        return cluster_fail(cluster, -ETIMEDOUT,
                            "no member serves, and %s has lost its data: `kv sentinel status` tells what a failover "
                            "waits for; the data are given up only when all members that have them are stopped",
                            ret_view->address);
    return is_found ? 0 : rc;
}

int cluster_find(struct cluster *cluster, const char *addresses, int64_t deadline_ms, struct node_view *ret_view)
{
    int rc;
    while ((rc = find_once(cluster, addresses, ret_view)) < 0 && !is_refusal(rc) &&
           cluster_pause(cluster, CLUSTER_PAUSE_MS, deadline_ms))
        continue;
    return rc;
}

int cluster_primary(struct cluster *cluster, uint32_t shard, int64_t deadline_ms, struct node_view *ret_view)
{
    const struct map_shard *found = slot_map_shard(cluster->map, shard);
    if (!found)
        return cluster_fail(cluster, -ENOENT, "there is no shard %u; `kv cluster status` lists them", shard);
    int rc = cluster_find(cluster, found->addresses, deadline_ms, ret_view);
    if (rc < 0)
        return cluster_fail(cluster, rc, "shard %u has no primary (%s)", shard, cluster->why);
    if (ret_view->cluster == cluster->map->cluster && ret_view->number == shard)
        return 0;
    return cluster_fail(cluster, -ENXIO, "%s is not shard %u: it has not joined yet, or has lost its data",
                        ret_view->address, shard);
}

static int take_copy(struct cluster *cluster, const char *address, const struct kv_reply *reply,
                     struct slot_map **ret_map)
{
    struct slot_map *map = NULL;
    if (kv_reply_bytes(reply).len && slot_map_decode(kv_reply_bytes(reply), &map) < 0)
        return cluster_fail(cluster, -EPROTO, "%s has a slot map of another version of kvfs", address);
    if (map && map->cluster) {
        *ret_map = map;
        return 0;
    }
    slot_map_free(map);
    return cluster_fail(cluster, -ENOENT, "%s is in no cluster; `kv cluster create` makes one", address);
}

int cluster_map_of(struct cluster *cluster, const char *address, struct slot_map **ret_map)
{
    const struct kv_reply *reply =
        cluster_call(cluster, address, &(struct kv_request){.op = KV_OP_SLOT_MAP}, CLUSTER_ASK_MS);
    return reply->error ? reply->error : take_copy(cluster, address, reply, ret_map);
}

int cluster_join(struct cluster *cluster, const char *address, const struct slot_map *map, uint32_t shard)
{
    struct buf bytes = {0};
    CHECK(!map || slot_map_encode(&bytes, map) == 0);
    const struct kv_request request = {.op = KV_OP_JOIN,
                                       .value = map ? buf_bytes(&bytes) : bytes_of(""),
                                       .options = KV_OPT_DURABILITY | (shard ? KV_OPT_SHARD : 0),
                                       .durability = bytes_of("synced"),
                                       .shard = shard};
    int rc = cluster_call(cluster, address, &request, CLUSTER_ORDER_MS)->error;
    buf_close(&bytes);
    return rc;
}

void cluster_tell(struct cluster *cluster, uint32_t shard)
{
    struct node_view view;
    if (cluster_primary(cluster, shard, 0, &view) == 0 && view.map < cluster->map->version)
        (void)cluster_join(cluster, view.address, cluster->map, 0);
}

/* --- the register ------------------------------------------------------------------------------------------------- */

void cluster_list_named(const struct address *address, struct buf *out)
{
    for (int i = -1; i < address->other_count; i++) {
        const char *host = i < 0 ? address->host : address->others[i].host;
        CHECK(buf_printf(out, strchr(host, ':') ? "[%s]:%d " : "%s:%d ", host,
                         i < 0 ? address->port : address->others[i].port) == 0);
    }
    out->data[out->len - 1] = '\0';
}

static int locate_by_tcp(struct cluster *cluster, const char *named)
{
    struct sentinel_list *list = &cluster->home.sentinels;
    char address[ROSTER_ADDRESS_BYTES];
    int rc = cluster->tool->address.by_sentinels ? -ENOTSUP : -ECONNREFUSED;
    for (const char *rest = named; rc < 0 && rc != -ENOTSUP && addresses_next(&rest, address);)
        rc = cluster_map_of(cluster, address, &cluster->map);
    if (rc != -ENOTSUP) /* only a sentinel answers so */
        return rc;
    while (list->count < SENTINELS_MAX && addresses_next(&named, list->addresses[list->count]))
        list->count++;
    return 0;
}

int cluster_locate(struct cluster *cluster)
{
    struct tool *tool = cluster->tool;
    struct buf named = {0};
    int rc;
    if (tool->address.kind == ADDRESS_TCP) {
        cluster_list_named(&tool->address, &named);
        rc = locate_by_tcp(cluster, named.data);
        buf_close(&named);
    } else {
        tool->replica = true;
        const struct kv_reply *reply = tool_call(tool, &(struct kv_request){.op = KV_OP_SLOT_MAP});
        rc = reply->error ? cluster_fail(cluster, reply->error, "%s", reply->text)
                          : take_copy(cluster, tool->address.text, reply, &cluster->map);
        tool_disconnect(tool);
    }
    if (rc == -ECONNREFUSED || rc == -ETIMEDOUT)
        cluster_fail(cluster, rc, "%s; -s or $KV_STORE names any node of the cluster, or its sentinels", cluster->why);
    if (cluster->map)
        cluster->home = cluster->map->group;
    return rc;
}

const struct kv_reply *cluster_ask_sentinels(struct cluster *cluster, const struct kv_request *request,
                                             int64_t deadline_ms)
{
    const struct sentinel_list *list = &cluster->home.sentinels;
    const struct kv_reply *reply = NULL;
    char telling[CLUSTER_WHY_BYTES] = "", all[ERROR_TEXT_BYTES];
    do {
        for (uint32_t i = 0; i < list->count; i++, cluster->preferred++) {
            reply = cluster_call(cluster, list->addresses[cluster->preferred % list->count], request, CLUSTER_ASK_MS);
            if (!reply->error || is_refusal(reply->error))
                return reply;
            if (reply->error == KV_BUSY)
                memcpy(telling, cluster->why, sizeof telling);
        }
    } while (cluster_pause(cluster, CLUSTER_PAUSE_MS, deadline_ms));
    sentinel_list_format(list, all, sizeof all);
    if (telling[0])
        cluster_fail(cluster, 0, "the sentinels cannot agree: %s", telling);
    else
        cluster_fail(cluster, 0, "no sentinel answers (%s): start %s", cluster->why, all);
    return reply;
}

/* The value is borrowed as the reply of cluster_call is. */
static int call_register(struct cluster *cluster, struct register_request *request, int64_t deadline_ms,
                         struct register_value *ret_value)
{
    struct buf bytes = {0};
    request->registers_id = cluster->home.registers_id;
    CHECK(register_request_encode(&bytes, request) == 0);
    const struct kv_reply *reply = cluster_ask_sentinels(
        cluster, &(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)}, deadline_ms);
    buf_close(&bytes);
    if (reply->error)
        return is_refusal(reply->error) ? reply->error : -ETIMEDOUT;
    if (register_value_decode(kv_reply_bytes(reply), ret_value) < 0)
        return cluster_fail(cluster, -EPROTO, "the sentinels run another version of kvfs");
    return 0;
}

int cluster_peek(struct cluster *cluster, const char *name, uint64_t *ret_version)
{
    struct register_request request = {0};
    struct register_value value;
    snprintf(request.name, sizeof request.name, "%s", name);
    int rc = call_register(cluster, &request, cluster_deadline(cluster), &value);
    if (rc == 0)
        *ret_version = value.version;
    return rc;
}

int cluster_swap_roster(struct cluster *cluster, const char *name, const struct membership *next,
                        struct membership *ret_held)
{
    struct register_request request = {.expected = next ? next->config.version - 1 : 0};
    struct register_value value;
    struct buf bytes = {0};
    snprintf(request.name, sizeof request.name, "%s", name);
    CHECK(!next || membership_to_value(next, uv_hrtime(), &bytes, &request.value) == 0);
    int rc = call_register(cluster, &request, cluster_deadline(cluster), &value);
    buf_close(&bytes);
    if (rc == 0 && membership_from_value(&value, ret_held) < 0)
        return cluster_fail(cluster, -EPROTO, "the sentinels' register '%s' is of another version of kvfs", name);
    return rc;
}

static int call_for_map(struct cluster *cluster, struct register_request *request, int64_t deadline_ms)
{
    struct register_value value;
    struct slot_map *map = NULL;
    int rc = call_register(cluster, request, deadline_ms, &value);
    if (rc < 0)
        return rc;
    cluster->version = value.version;
    if (!value.bytes.len)
        return cluster_fail(cluster, -ENOENT, "the sentinels know of no cluster; `kv cluster create` makes one");
    if (slot_map_decode(value.bytes, &map) < 0)
        return cluster_fail(cluster, -EPROTO,
                            "the sentinels' register '" CLUSTER_REGISTER "' holds no slot map; if they watch a shard "
                            "under that name, a cluster needs other sentinels");
    if (cluster->map && cluster->map->cluster != map->cluster) {
        slot_map_free(map);
        return cluster_fail(cluster, -EEXIST, "these sentinels keep the map of another cluster");
    }
    slot_map_free(cluster->map);
    cluster->map = map;
    cluster->home = map->group;
    return 0;
}

int cluster_read(struct cluster *cluster, int64_t deadline_ms)
{
    return call_for_map(cluster, &(struct register_request){.name = CLUSTER_REGISTER}, deadline_ms);
}

int cluster_swap(struct cluster *cluster, struct slot_map *next)
{
    struct register_request request = {.name = CLUSTER_REGISTER, .expected = cluster->version};
    struct buf bytes = {0};
    CHECK(!next || (next->version == cluster->version + 1 && slot_map_encode(&bytes, next) == 0));
    slot_map_free(next);
    request.value =
        (struct register_value){cluster->version + 1, uv_hrtime(), bytes.len ? buf_bytes(&bytes) : bytes_of("")};
    int rc = call_for_map(cluster, &request, cluster_deadline(cluster));
    buf_close(&bytes);
    return rc;
}

struct slot_map *cluster_next(const struct cluster *cluster)
{
    struct slot_map *next = slot_map_next(cluster->map);
    CHECK(next);
    return next;
}
