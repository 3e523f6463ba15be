/* Sends the requests of `kv cluster` to nodes and sentinels: one blocking call at a time, each to one address
 * (peers.h).
 */
#include "kvcore/auth/observation.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/address_match.h"
#include "kvcore/cli/common/diagnose_connect.h"
#include "kvcore/cli/common/diagnose_error.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/member_address.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

void cluster_init(struct cluster_admin *admin, struct cli *cli)
{
    *admin = (struct cluster_admin){.cli = cli, .steps = json_array()};
    CHECK(peers_open(&admin->peers, cli->loop, "kv", &cli->address.login) == 0);
    CHECK(peers_open(&admin->anonymous_peers, cli->loop, "kv", &(struct login){.tls = cli->address.login.tls}) == 0);
    uv_timer_init(cli->loop, &admin->timer);
    admin->timer.data = admin;
}

static void on_closed(void *user) { (void)user; }

void cluster_close(struct cluster_admin *admin)
{
    cli_disconnect(admin->cli);
    peers_close(&admin->peers, on_closed, NULL);
    peers_close(&admin->anonymous_peers, on_closed, NULL);
    uv_close((uv_handle_t *)&admin->timer, NULL);
    uv_run(admin->cli->loop, UV_RUN_DEFAULT);
    reply_copy_close(&admin->reply);
    slot_map_free(admin->map);
    json_decref(admin->steps);
}

/* --- messages --- */

int cluster_fail(struct cluster_admin *admin, int code, const char *format, ...)
{
    char text[CLUSTER_ERROR_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    memcpy(admin->last_error, text, sizeof text);
    return code;
}

void cluster_report(struct cluster_admin *admin, const char *format, ...)
{
    char *text;
    va_list args;
    va_start(args, format);
    CHECK(vasprintf(&text, format, args) >= 0);
    va_end(args);
    json_array_append_new(admin->steps, output_json_bytes(bytes_of(text)));
    if (!admin->cli->json && !admin->quiet) {
        progress_clear(&admin->progress);
        output_line("%s", text);
        fflush(stdout);
    }
    free(text);
}

/* --- time --- */

int64_t cluster_deadline(const struct cluster_admin *admin)
{
    return admin->cli->timeout_ms ? clock_now_ms() + admin->cli->timeout_ms : INT64_MAX;
}

static void run_while_waiting(struct cluster_admin *admin)
{
    for (admin->is_waiting = true; admin->is_waiting;)
        uv_run(admin->cli->loop, UV_RUN_DEFAULT);
}

static void wake(struct cluster_admin *admin)
{
    admin->is_waiting = false;
    uv_stop(admin->cli->loop);
}

static void on_timer(uv_timer_t *timer) { wake(timer->data); }

bool cluster_pause(struct cluster_admin *admin, uint32_t pause_ms, int64_t deadline_ms)
{
    if (clock_now_ms() >= deadline_ms)
        return false;
    uv_update_time(admin->cli->loop);
    uv_timer_start(&admin->timer, on_timer, pause_ms, 0);
    run_while_waiting(admin);
    return true;
}

/* --- calls --- */

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct cluster_admin *admin = user;
    (void)reply_copy_set(&admin->reply, reply);
    wake(admin);
}

static const struct kv_reply *call(struct cluster_admin *admin, struct peers *peers, const char *address,
                                   const struct kv_request *request, uint32_t timeout_ms)
{
    const struct kv_reply *reply = &admin->reply.reply;
    int rc = peers_call(peers, address, request, timeout_ms, on_reply, admin);
    if (rc == 0)
        run_while_waiting(admin);
    else
        (void)reply_copy_set(&admin->reply, &(struct kv_reply){.error = rc});
    /* exit here, because callers would treat the node as down */
    if (reply->error == -EACCES && peers->login.user[0]) {
        cli_error(admin->cli, "%s: the user %s may not %s (EACCES)", address, peers->login.user,
                  observation_matches(request) ? "inspect the cluster, which requires monitor or admin=/"
                                               : "administer the cluster, which requires admin=/");
        exit(EXIT_FAILED);
    }
    if (reply->error == KV_NOAUTH && admin->cli->credentials_source)
        cluster_fail(admin, 0, "%s: %s; the credentials come from %s; " DIAGNOSE_ROTATION_ADVICE, address, reply->text,
                     admin->cli->credentials_source);
    else if (reply->error)
        cluster_fail(admin, 0, "%s: %s%s", address, reply->text[0] ? reply->text : error_text(reply->error),
                     reply->error == KV_NOAUTH && !peers->login.user[0]
                         ? "; give the nodes' password with --password-file or $KV_PASSWORD"
                         : "");
    return reply;
}

const struct kv_reply *cluster_call(struct cluster_admin *admin, const char *address, const struct kv_request *request,
                                    uint32_t timeout_ms)
{
    return call(admin, &admin->peers, address, request, timeout_ms);
}

json_t *cluster_query_rows(struct cluster_admin *admin, const char *address, enum kv_op op)
{
    return rows_json(cluster_call(admin, address, &(struct kv_request){.op = op}, CLUSTER_QUERY_MS));
}

const char *reply_text(const struct kv_reply *reply, const char *name, char *out, size_t out_bytes)
{
    struct bytes text = kv_reply_text(reply, name);
    snprintf(out, out_bytes, "%.*s", (int)text.len, text.data);
    return out;
}

bool addresses_next(const char **addresses, char ret_address[MEMBER_ADDRESS_BYTES])
{
    const char *at = *addresses + strspn(*addresses, " ");
    int len = (int)strcspn(at, " ");
    snprintf(ret_address, MEMBER_ADDRESS_BYTES, "%.*s", len, at);
    *addresses = at + len;
    return len;
}

bool addresses_contain(const char *addresses, const char *address)
{
    char one[MEMBER_ADDRESS_BYTES];
    while (addresses_next(&addresses, one))
        if (member_address_equal(one, address))
            return true;
    return false;
}

bool cluster_addresses_match(const struct cluster_admin *admin, const char *addresses, const char *address)
{
    char one[MEMBER_ADDRESS_BYTES];
    while (addresses_next(&addresses, one))
        if (address_match(admin->cli->loop, one, address))
            return true;
    return false;
}

/* --- nodes --- */

static void parse_info(const struct kv_reply *info, struct node_view *view)
{
    char text[32];
    bool is_alone = strcmp(reply_text(info, "replication.role", text, sizeof text), "alone") == 0;
    view->is_serving = (is_alone || view->status.is_serving) && !kv_reply_number(info, "persistence.loading");
    reply_text(info, "persistence.mode", text, sizeof text);
    view->has_log = strncmp(text, "log", 3) == 0;
    view->is_loading = kv_reply_number(info, "persistence.loading");
    view->node_id = strtoull(reply_text(info, "persistence.node", text, sizeof text), NULL, 16);
    view->inodes = kv_reply_number(info, "keyspace.nodes");
    view->used_bytes = kv_reply_number(info, "memory.used_bytes");
    view->max_bytes = kv_reply_number(info, "memory.max_bytes");
    view->cluster = kv_reply_number(info, "cluster.id");
    view->number = kv_reply_number(info, "cluster.number");
    view->map = kv_reply_number(info, "cluster.map");
    view->migration = kv_reply_number(info, "cluster.move");
    view->sent_inodes = kv_reply_number(info, "cluster.sent_nodes");
    view->sent_bytes = kv_reply_number(info, "cluster.sent_bytes");
    view->failed_migration = kv_reply_number(info, "cluster.failed_move");
    view->has_bucket = kv_reply_field(info, "bucket.location");
    view->purging = kv_reply_number(info, "cluster.sweeping");
    view->renames = kv_reply_number(info, "cluster.transfers");
    reply_text(info, "cluster.stage", view->stage, sizeof view->stage);
    reply_text(info, "cluster.failure", view->failure, sizeof view->failure);
}

int cluster_query_node(struct cluster_admin *admin, const char *address, struct node_view *ret_view)
{
    struct node_view view = {0};
    struct buf encoded = {0};
    CHECK(status_request_encode(&encoded, &(struct status_request){0}) == 0);
    snprintf(view.address, sizeof view.address, "%s", address);
    const struct kv_request request = {.op = KV_OP_MEMBER, .value = buf_bytes(&encoded)};
    const struct kv_reply *reply = cluster_call(admin, address, &request, CLUSTER_QUERY_MS);
    buf_close(&encoded);
    if (reply->error == -ENOTSUP)
        return cluster_fail(admin, -ENOTSUP, "%s is not a node: give the address of a kvcored", address);
    if (reply->error)
        return reply->error;
    if (member_status_decode(kv_reply_bytes(reply), &view.status) < 0)
        return cluster_fail(admin, -EPROTO, "%s runs another version of kvfs", address);
    reply = cluster_call(admin, address, &(struct kv_request){.op = KV_OP_INFO}, CLUSTER_QUERY_MS);
    if (reply->error)
        return reply->error;
    parse_info(reply, &view);
    *ret_view = view;
    return 0;
}

/* A node without a password accepts any password, so only a request without one shows whether it is required. */
int cluster_requires_password(struct cluster_admin *admin, const char *address, bool *ret_required)
{
    const struct kv_request request = {.op = KV_OP_SLOT_MAP};
    int rc = admin->cli->address.login.password[0]
                 ? call(admin, &admin->anonymous_peers, address, &request, CLUSTER_QUERY_MS)->error
                 : 0;
    if (rc < 0 && rc != KV_NOAUTH)
        return rc;
    *ret_required = rc == KV_NOAUTH;
    return 0;
}

bool cluster_is_permanent_error(int rc) { return rc == KV_NOAUTH || rc == KV_TLS || rc == -EPROTO || rc == -ENOTSUP; }

/* A member that has left its shard also serves, standalone. A node in a cluster is therefore preferred to a node in
 * none. A rejection is permanent only if most addresses return one, because a minority may have another password. */
static int find_once(struct cluster_admin *admin, const char *addresses, struct node_view *ret_view)
{
    char address[MEMBER_ADDRESS_BYTES];
    struct node_view view;
    int rc = cluster_fail(admin, -ECONNREFUSED, "no address is known");
    char rejection[CLUSTER_ERROR_BYTES];
    int count = 0, rejections = 0, rejection_rc = 0;
    bool is_found = false, has_member = false;
    for (const char *rest = addresses; addresses_next(&rest, address); count++) {
        rc = cluster_query_node(admin, address, &view);
        const struct membership *membership = &view.status.membership;
        has_member |= rc == 0 && membership->shard && view.cluster;
        if (rc == 0 && !view.is_serving && membership->shard) {
            snprintf(address, sizeof address, "%s", membership_address(membership, membership->config.primary));
            if (address[0] && !addresses_contain(addresses, address))
                rc = cluster_query_node(admin, address, &view);
        }
        if (rc == 0 && !view.is_serving)
            rc = cluster_fail(admin, -ETIMEDOUT, "%s is reachable but not serving", view.address);
        if (rc == 0 && (!is_found || view.cluster))
            *ret_view = view;
        if (rc == 0 && view.cluster)
            return 0;
        is_found |= rc == 0;
        if (cluster_is_permanent_error(rc)) {
            rejections++;
            rejection_rc = rc;
            memcpy(rejection, admin->last_error, sizeof rejection);
        }
    }
    if (!is_found && rejections)
        return rejections > count / 2 ? cluster_fail(admin, rejection_rc, "%s", rejection)
                                      : cluster_fail(admin, -ETIMEDOUT, "%s; no other member is serving", rejection);
    if (is_found && has_member && !ret_view->status.membership.shard)
        return cluster_fail(
            admin, -ETIMEDOUT,
            "no member is serving, and %s has lost its data: `kv sentinel status` shows what a failover is waiting "
            "for; the data can be abandoned only after all members that have it are stopped",
            ret_view->address);
    return is_found ? 0 : rc;
}

int cluster_find_serving(struct cluster_admin *admin, const char *addresses, int64_t deadline_ms,
                         struct node_view *ret_view)
{
    int rc;
    while ((rc = find_once(admin, addresses, ret_view)) < 0 && !cluster_is_permanent_error(rc) &&
           cluster_pause(admin, CLUSTER_POLL_MS, deadline_ms))
        continue;
    return rc;
}

int cluster_primary(struct cluster_admin *admin, uint32_t shard, int64_t deadline_ms, struct node_view *ret_view)
{
    const struct map_shard *found = slot_map_shard(admin->map, shard);
    if (!found)
        return cluster_fail(admin, -ENOENT, "there is no shard %u; `kv cluster status` lists them", shard);
    int rc = cluster_find_serving(admin, found->addresses, deadline_ms, ret_view);
    if (rc < 0)
        return cluster_fail(admin, rc, "shard %u has no primary (%s)", shard, admin->last_error);
    if (ret_view->cluster == admin->map->cluster && ret_view->number == shard)
        return 0;
    return cluster_fail(admin, -ENXIO, "%s is not shard %u: it has not joined yet, or has lost its data",
                        ret_view->address, shard);
}

static int decode_map_reply(struct cluster_admin *admin, const char *address, const struct kv_reply *reply,
                            struct slot_map **ret_map)
{
    struct slot_map *map = NULL;
    if (kv_reply_bytes(reply).len && slot_map_decode(kv_reply_bytes(reply), &map) < 0)
        return cluster_fail(admin, -EPROTO, "%s has a slot map from another version of kvfs", address);
    if (map && map->cluster) {
        *ret_map = map;
        return 0;
    }
    slot_map_free(map);
    return cluster_fail(admin, -ENOENT, "%s is not in a cluster; `kv cluster create` creates one", address);
}

int cluster_fetch_map(struct cluster_admin *admin, const char *address, struct slot_map **ret_map)
{
    const struct kv_reply *reply =
        cluster_call(admin, address, &(struct kv_request){.op = KV_OP_SLOT_MAP}, CLUSTER_QUERY_MS);
    return reply->error ? reply->error : decode_map_reply(admin, address, reply, ret_map);
}

int cluster_join(struct cluster_admin *admin, const char *address, const struct slot_map *map, uint32_t shard)
{
    struct buf bytes = {0};
    CHECK(!map || slot_map_encode(&bytes, map) == 0);
    const struct kv_request request = {.op = KV_OP_JOIN,
                                       .value = map ? buf_bytes(&bytes) : bytes_of(""),
                                       .options = KV_OPT_DURABILITY | (shard ? KV_OPT_SHARD : 0),
                                       .durability = bytes_of("synced"),
                                       .shard = shard};
    int rc = cluster_call(admin, address, &request, CLUSTER_COMMAND_MS)->error;
    buf_close(&bytes);
    return rc;
}

void cluster_push_map(struct cluster_admin *admin, uint32_t shard)
{
    struct node_view view;
    if (cluster_primary(admin, shard, 0, &view) == 0 && view.map < admin->map->version)
        (void)cluster_join(admin, view.address, admin->map, 0);
}

void cluster_push_map_to_all(struct cluster_admin *admin)
{
    for (uint32_t i = 0; i < admin->map->shard_count; i++)
        cluster_push_map(admin, admin->map->shards[i].number);
}

/* --- the register --- */

void cluster_format_addresses(const struct address *address, struct buf *out)
{
    for (int i = -1; i < address->other_count; i++) {
        const char *host = i < 0 ? address->host : address->others[i].host;
        CHECK(buf_printf(out, strchr(host, ':') ? "[%s]:%d " : "%s:%d ", host,
                         i < 0 ? address->port : address->others[i].port) == 0);
    }
    out->data[out->len - 1] = '\0';
}

static int locate_by_tcp(struct cluster_admin *admin, const char *named)
{
    struct sentinel_list *list = &admin->sentinel_group.sentinels;
    char address[MEMBER_ADDRESS_BYTES];
    int rc = admin->cli->address.by_sentinels ? -ENOTSUP : -ECONNREFUSED;
    for (const char *rest = named; rc < 0 && rc != -ENOTSUP && addresses_next(&rest, address);)
        rc = cluster_fetch_map(admin, address, &admin->map);
    if (rc != -ENOTSUP) /* only a sentinel replies with this error */
        return rc;
    while (list->count < SENTINELS_MAX && addresses_next(&named, list->addresses[list->count]))
        list->count++;
    return 0;
}

int cluster_locate(struct cluster_admin *admin)
{
    struct cli *cli = admin->cli;
    struct buf named = {0};
    int rc;
    if (cli->address.kind == ADDRESS_TCP) {
        cli_use_cached_node(cli);
        cluster_format_addresses(&cli->address, &named);
        rc = locate_by_tcp(admin, named.data);
        buf_close(&named);
    } else {
        cli->replica = true;
        const struct kv_reply *reply = cli_call(cli, &(struct kv_request){.op = KV_OP_SLOT_MAP});
        rc = reply->error ? cluster_fail(admin, reply->error, "%s", reply->text)
                          : decode_map_reply(admin, cli->address.text, reply, &admin->map);
        cli_disconnect(cli);
    }
    const char *advice = diagnose_connect_setup_advice(cli);
    if (rc == -ECONNREFUSED || rc == -ETIMEDOUT)
        cluster_fail(admin, rc, "%s; %s", admin->last_error,
                     advice ? advice : "-s or $KV_STORE must name a node of the cluster, or its sentinels");
    if (admin->map)
        admin->sentinel_group = admin->map->group;
    return rc;
}

const struct kv_reply *cluster_call_sentinels(struct cluster_admin *admin, const struct kv_request *request,
                                              int64_t deadline_ms)
{
    const struct sentinel_list *list = &admin->sentinel_group.sentinels;
    const struct kv_reply *reply = NULL;
    char busy_error[CLUSTER_ERROR_BYTES] = "", rejection[CLUSTER_ERROR_BYTES] = "", all[ERROR_TEXT_BYTES];
    do {
        for (uint32_t i = 0, rejections = 0; i < list->count; i++, admin->preferred_sentinel++) {
            reply = cluster_call(admin, list->addresses[admin->preferred_sentinel % list->count], request,
                                 CLUSTER_QUERY_MS);
            rejections +=
                cluster_is_permanent_error(reply->error); /* a minority may have another password or certificate */
            if (!reply->error || rejections > list->count / 2)
                return reply;
            if (reply->error == KV_BUSY)
                memcpy(busy_error, admin->last_error, sizeof busy_error);
            if (cluster_is_permanent_error(reply->error))
                memcpy(rejection, admin->last_error, sizeof rejection);
        }
    } while (cluster_pause(admin, CLUSTER_POLL_MS, deadline_ms));
    sentinel_list_format(list, all, sizeof all);
    if (busy_error[0])
        cluster_fail(admin, 0, "the sentinels cannot agree: %s", busy_error);
    else if (rejection[0])
        cluster_fail(admin, 0, "%s; no other sentinel responds: start the rest of %s", rejection, all);
    else
        cluster_fail(admin, 0, "no sentinel responds (%s): start %s", admin->last_error, all);
    return reply;
}

int cluster_call_register(struct cluster_admin *admin, struct register_request *request, int64_t deadline_ms,
                          struct register_value *ret_value)
{
    struct buf bytes = {0};
    request->registers_id = admin->sentinel_group.registers_id;
    CHECK(register_request_encode(&bytes, request) == 0);
    const struct kv_reply *reply = cluster_call_sentinels(
        admin, &(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)}, deadline_ms);
    buf_close(&bytes);
    if (reply->error)
        return cluster_is_permanent_error(reply->error) ? reply->error : -ETIMEDOUT;
    if (register_value_decode(kv_reply_bytes(reply), ret_value) < 0)
        return cluster_fail(admin, -EPROTO, "the sentinels run another version of kvfs");
    return 0;
}

int cluster_register_version(struct cluster_admin *admin, const char *name, uint64_t *ret_version)
{
    struct register_request request = {0};
    struct register_value value;
    snprintf(request.name, sizeof request.name, "%s", name);
    int rc = cluster_call_register(admin, &request, cluster_deadline(admin), &value);
    if (rc == 0)
        *ret_version = value.version;
    return rc;
}

int cluster_cas_membership(struct cluster_admin *admin, const char *name, const struct membership *next,
                           struct membership *ret_stored)
{
    struct register_request request = {.expected = next ? next->config.version - 1 : 0};
    struct register_value value;
    struct buf bytes = {0};
    snprintf(request.name, sizeof request.name, "%s", name);
    CHECK(!next || membership_to_value(next, uv_hrtime(), &bytes, &request.value) == 0);
    int rc = cluster_call_register(admin, &request, cluster_deadline(admin), &value);
    buf_close(&bytes);
    if (rc == 0 && membership_from_value(&value, ret_stored) < 0)
        return cluster_fail(admin, -EPROTO, "the sentinels' register '%s' was written by another version of kvfs",
                            name);
    return rc;
}

int cluster_record_creation(struct cluster_admin *admin, const struct cluster_creation *creation, uint32_t shard_count)
{
    struct register_request request = {.name = CLUSTER_CREATION_REGISTER};
    struct cluster_creation stored;
    struct register_value value;
    struct buf bytes = {0};
    int rc = cluster_call_register(admin, &request, cluster_deadline(admin), &value);
    if (rc < 0)
        return rc;
    bool is_recorded = cluster_creation_decode(value.bytes, &stored) == 0;
    if (value.bytes.len && !is_recorded) /* a monitor has the register's name */
        return 0;
    if (!creation && (!is_recorded || stored.shard_count > shard_count))
        return 0;
    CHECK(!creation || cluster_creation_encode(&bytes, creation) == 0);
    request.expected = value.version;
    request.value =
        (struct register_value){value.version + 1, uv_hrtime(), creation ? buf_bytes(&bytes) : bytes_of("")};
    /* If another command wins the swap, the record is left to that command. */
    rc = cluster_call_register(admin, &request, cluster_deadline(admin), &value);
    buf_close(&bytes);
    return rc;
}

static int call_for_map(struct cluster_admin *admin, struct register_request *request, int64_t deadline_ms)
{
    struct register_value value;
    struct slot_map *map = NULL;
    int rc = cluster_call_register(admin, request, deadline_ms, &value);
    if (rc < 0)
        return rc;
    admin->version = value.version;
    if (!value.bytes.len)
        return cluster_fail(admin, -ENOENT, "the sentinels have no cluster; `kv cluster create` creates one");
    if (slot_map_decode(value.bytes, &map) < 0)
        return cluster_fail(
            admin, -EPROTO,
            "the sentinels' register '" CLUSTER_REGISTER
            "' holds no slot map; if they monitor a shard under that name, use other sentinels for the cluster");
    if (admin->map && admin->map->cluster != map->cluster) {
        slot_map_free(map);
        return cluster_fail(admin, -EEXIST, "these sentinels store the map of another cluster");
    }
    slot_map_free(admin->map);
    admin->map = map;
    admin->sentinel_group = map->group;
    return 0;
}

int cluster_read_map(struct cluster_admin *admin, int64_t deadline_ms)
{
    return call_for_map(admin, &(struct register_request){.name = CLUSTER_REGISTER}, deadline_ms);
}

int cluster_cas_map(struct cluster_admin *admin, struct slot_map *next)
{
    struct register_request request = {.name = CLUSTER_REGISTER, .expected = admin->version};
    struct buf bytes = {0};
    CHECK(!next || (next->version == admin->version + 1 && slot_map_encode(&bytes, next) == 0));
    slot_map_free(next);
    request.value =
        (struct register_value){admin->version + 1, uv_hrtime(), bytes.len ? buf_bytes(&bytes) : bytes_of("")};
    int rc = call_for_map(admin, &request, cluster_deadline(admin));
    buf_close(&bytes);
    return rc;
}

struct slot_map *cluster_next_map(const struct cluster_admin *admin)
{
    struct slot_map *next = slot_map_next(admin->map);
    CHECK(next);
    return next;
}
