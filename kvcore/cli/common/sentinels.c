#include "kvcore/cli/common/sentinels.h"

#include "kvcore/base/error.h"
#include "kvcore/cli/common/health.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/topology/lost_host.h"
#include "kvcore/topology/register_value.h"
#include "kvcore/topology/slot_map.h"

#include <stdio.h>
#include <stdlib.h>
#include <strings.h>

#define SCHEME         "kv+sentinel://"
#define LOCAL_SENTINEL "127.0.0.1:27400"

/* Points cli->address at the sentinels in `list`, which is separated by commas and optional spaces. Keeps the
 * credentials. */
static int use_sentinels(struct cli *cli, struct bytes list, struct bytes name)
{
    struct address address;
    char text[sizeof address.text] = SCHEME;
    struct errmsg errmsg;
    size_t len = strlen(text);
    for (size_t i = 0; i < list.len && len < sizeof text - 1; i++)
        if (list.data[i] != ' ')
            text[len++] = list.data[i];
    snprintf(text + len, sizeof text - len, "/%.*s", (int)name.len, name.data);
    if (address_parse_optional_name(text, &address, &errmsg) < 0) {
        cli_error(cli, "%s reports an invalid sentinel address %s: %s", cli->address.text, text, errmsg.text);
        return EXIT_FAILED;
    }
    address.login = cli->address.login;
    if (address.login.tls)
        address_make_secure(&address);
    cli_disconnect(cli);
    cli->address = address;
    cli->directory[0] = '\0';
    return EXIT_OK;
}

/* The fallback when the user named no store, and the default store has no sentinels or is not running. */
static int use_local_sentinel(struct cli *cli, const char *node_error)
{
    int exit_code = use_sentinels(cli, bytes_of(LOCAL_SENTINEL), bytes_of(""));
    if (exit_code || cli_call(cli, &(struct kv_request){.op = KV_OP_SENTINELS})->error != -ECONNREFUSED)
        return exit_code;
    cli_error(cli,
              "no sentinel responds at " LOCAL_SENTINEL ", and %s; name the sentinels: -s " SCHEME "HOST,HOST,HOST",
              node_error);
    return EXIT_UNREACHABLE;
}

static bool is_in_cluster(struct cli *cli)
{
    const struct kv_reply *info = cli_call(cli, &(struct kv_request){.op = KV_OP_INFO, .name = bytes_of("cluster")});
    return !info->error && info->count;
}

/* A single-node shard is not monitored, but its slot map lists the cluster's sentinels. */
static int use_map(struct cli *cli)
{
    struct slot_map *map = NULL;
    char list[SENTINELS_MAX * (MEMBER_ADDRESS_BYTES + 2)];
    cli_disconnect(cli);
    const struct kv_reply *reply = cli_call(cli, &(struct kv_request){.op = KV_OP_SLOT_MAP});
    if (reply->error)
        return cli_check(cli, NULL, reply);
    if (slot_map_decode(kv_reply_bytes(reply), &map) < 0) {
        cli_error(cli, "%s has a slot map from another version of kvfs", cli->address.text);
        return EXIT_FAILED;
    }
    sentinel_list_format(&map->group.sentinels, list, sizeof list);
    slot_map_free(map);
    return use_sentinels(cli, bytes_of(list), bytes_of(""));
}

static int discover_from_node(struct cli *cli, enum sentinels_scope scope)
{
    const struct kv_request request = {.op = KV_OP_INFO, .name = bytes_of("replication")};
    const struct kv_reply *info = cli_call(cli, &request);
    bool is_default = strcmp(cli->store_source, CLI_SOURCE_DEFAULT) == 0;
    if (info->error == -ENOTSUP && cli->address.kind == ADDRESS_TCP) { /* only a sentinel replies with this error */
        cli->address.by_sentinels = true;
        return EXIT_OK;
    }
    if (info->error == -ECONNREFUSED && is_default)
        return use_local_sentinel(cli, "no node responds at the default address");
    if (info->error) {
        bool may_be_lost = info->error == -ETIMEDOUT && cli->address.other_count;
        int exit_code = cli_check(cli, NULL, info);
        if (may_be_lost)
            cli_error(cli, "start kvcored on these hosts; if they are lost, " LOST_HOST_RESTORE);
        return exit_code;
    }
    struct bytes list = kv_reply_text(info, "replication.sentinels");
    struct bytes name = kv_reply_text(info, "replication.monitor");
    /* copies, because the next call invalidates the reply */
    char sentinels[sizeof cli->address.text], monitor[REGISTER_NAME_BYTES];
    snprintf(sentinels, sizeof sentinels, "%.*s", (int)list.len, list.data);
    snprintf(monitor, sizeof monitor, "%.*s", (int)name.len, name.data);
    bool in_cluster = is_in_cluster(cli);
    bool means_all = in_cluster && (scope == SENTINELS_WHOLE_STORE || cli->address.other_count);
    if (sentinels[0])
        return use_sentinels(cli, bytes_of(sentinels), bytes_of(means_all ? "" : monitor));
    if (in_cluster)
        return use_map(cli);
    if (is_default)
        return use_local_sentinel(cli, "no sentinel monitors the node on this host");

    struct errmsg outage;
    if (health_explain_outage(cli, &outage)) {
        cli_error(cli, "%s", outage.text);
        return EXIT_NO;
    }
    cli_error(cli,
              "no sentinels monitor %s; see kvsentinel(8) to set them up. If some are running, name them: -s " SCHEME
              "HOST,HOST,HOST. To check a single server, use `kv ready`",
              cli->address.text);
    return EXIT_NO;
}

int sentinels_find(struct cli *cli, const char *name, enum sentinels_scope scope)
{
    struct address *address = &cli->address;
    int exit_code = address->by_sentinels ? EXIT_OK : discover_from_node(cli, scope);
    if (exit_code || !name)
        return exit_code;
    if (address->monitor[0]) /* remove the previous name, which messages would show */
        *strrchr(address->text, '/') = '\0';
    snprintf(address->monitor, sizeof address->monitor, "%s", name);
    const struct kv_request request = {.op = KV_OP_SHARDS, .name = bytes_of(name)};
    if (!name[strspn(name, "0123456789")] && strlen(name) < 10 && cli_call(cli, &request)->error == -ENOENT)
        slot_map_shard_name((uint32_t)strtoul(name, NULL, 10), address->monitor);
    return EXIT_OK;
}

int sentinels_find_named(const struct args *args, enum sentinels_scope scope)
{
    const char *name = args->count ? args->operands[0] : NULL;
    if (name && !register_name_is_valid(bytes_of(name)))
        args_fail(args, "'%s' is not a valid shard name; `kv sentinel status` shows the names", name);
    int exit_code = sentinels_find(args->cli, name, scope);
    if (exit_code == EXIT_OK && scope == SENTINELS_NODE_SHARD && !args->cli->address.monitor[0])
        args_fail(args, "name the shard; `kv sentinel status` shows the names");
    return exit_code;
}

static bool is_at(const struct address_node *node, const char *host, int port)
{
    return node->port == port && strcasecmp(node->host, host) == 0;
}

bool sentinels_exclude(struct cli *cli, const struct address_node *sentinel)
{
    struct address *address = &cli->address;
    if (!address->other_count)
        return false;
    const struct address_node *last = &address->others[address->other_count - 1];
    int at = 0;
    while (at < address->other_count && !is_at(sentinel, address->others[at].host, address->others[at].port))
        at++;
    if (at < address->other_count) {
        address->others[at] = *last;
    } else if (is_at(sentinel, address->host, address->port)) {
        memcpy(address->host, last->host, sizeof address->host);
        address->port = last->port;
    } else {
        return false;
    }
    address->other_count--;
    cli_disconnect(cli);
    return true;
}

const struct kv_reply *sentinels_call(struct cli *cli, enum kv_op op, uint64_t since)
{
    enum { OTHERS_MS = 250 }; /* an unresponsive sentinel must not delay the "no such shard" error */
    static struct kv_reply not_found;
    struct kv_request request = {.op = op, .options = op == KV_OP_EVENTS ? KV_OPT_SINCE : 0, .offset = since};
    struct address_node queried;
    uint32_t timeout_ms = cli->timeout_ms;
    if (op != KV_OP_SENTINELS && cli->address.monitor[0])
        request.name = bytes_of(cli->address.monitor);
    const struct kv_reply *reply = cli_call(cli, &request);
    if (reply->error != -ENOENT)
        return reply;
    not_found = *reply;
    cli->timeout_ms = OTHERS_MS;
    while (reply->error == -ENOENT && client_node(cli->client, &queried) && sentinels_exclude(cli, &queried))
        reply = cli_call(cli, &request);
    cli->timeout_ms = timeout_ms;
    if (reply->error)
        return &not_found;
    cli_disconnect(cli); /* reconnect with the normal timeout */
    return sentinels_call(cli, op, since);
}

int sentinels_query(struct cli *cli, enum kv_op op, json_t **ret_rows)
{
    const struct kv_reply *reply = sentinels_call(cli, op, 0);
    int exit_code = cli_check(cli, NULL, reply);
    if (exit_code == EXIT_OK)
        *ret_rows = rows_json(reply);
    return exit_code;
}
