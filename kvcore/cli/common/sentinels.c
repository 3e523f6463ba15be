#include "kvcore/cli/common/sentinels.h"

#include "kvcore/base/error.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/topology/register_value.h"
#include "kvcore/topology/slot_map.h"

#include <stdio.h>
#include <stdlib.h>
#include <strings.h>

#define SCHEME         "kv+sentinel://"
#define LOCAL_SENTINEL "127.0.0.1:27400"

/* Points cli->address at the sentinels in `list`, which is separated by commas and optional spaces. Keeps the
 * credentials. */
static int use_sentinels(struct tool *tool, struct bytes list, struct bytes name)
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
        tool_complain(tool, "%s reports an invalid sentinel address %s: %s", tool->address.text, text, errmsg.text);
        return EXIT_FAILED;
    }
    address.login = tool->address.login;
    if (address.login.tls)
        address_make_secure(&address);
    tool_disconnect(tool);
    tool->address = address;
    tool->directory[0] = '\0';
    return EXIT_OK;
}

/* The fallback when the user named no store, and the default store has no sentinels or is not running. */
static int use_local_sentinel(struct tool *tool, const char *node_error)
{
    int exit_code = use_sentinels(tool, bytes_of(LOCAL_SENTINEL), bytes_of(""));
    if (exit_code || tool_call(tool, &(struct kv_request){.op = KV_OP_SENTINELS})->error != -ECONNREFUSED)
        return exit_code;
    tool_complain(tool,
                  "no sentinel responds at " LOCAL_SENTINEL ", and %s; name the sentinels: -s " SCHEME "HOST,HOST,HOST",
                  node_error);
    return EXIT_UNREACHABLE;
}

static bool is_in_cluster(struct tool *tool)
{
    const struct kv_reply *info = tool_call(tool, &(struct kv_request){.op = KV_OP_INFO, .name = bytes_of("cluster")});
    return !info->error && info->count;
}

/* A single-node shard is not monitored, but its slot map lists the cluster's sentinels. */
static int use_map(struct tool *tool)
{
    struct slot_map *map = NULL;
    char list[SENTINELS_MAX * (MEMBER_ADDRESS_BYTES + 2)];
    tool_disconnect(tool);
    const struct kv_reply *reply = tool_call(tool, &(struct kv_request){.op = KV_OP_SLOT_MAP});
    if (reply->error)
        return tool_check(tool, NULL, reply);
    if (slot_map_decode(kv_reply_bytes(reply), &map) < 0) {
        tool_complain(tool, "%s has a slot map from another version of kvfs", tool->address.text);
        return EXIT_FAILED;
    }
    sentinel_list_format(&map->group.sentinels, list, sizeof list);
    slot_map_free(map);
    return use_sentinels(tool, bytes_of(list), bytes_of(""));
}

static int discover_from_node(struct tool *tool, enum sentinels_scope scope)
{
    const struct kv_request request = {.op = KV_OP_INFO, .name = bytes_of("replication")};
    const struct kv_reply *info = tool_call(tool, &request);
    bool is_default = strcmp(tool->store_source, TOOL_SOURCE_DEFAULT) == 0;
    if (info->error == -ENOTSUP && tool->address.kind == ADDRESS_TCP) { /* only a sentinel replies with this error */
        tool->address.by_sentinels = true;
        return EXIT_OK;
    }
    if (info->error == -ECONNREFUSED && is_default)
        return use_local_sentinel(tool, "no node responds at the default address");
    if (info->error)
        return tool_check(tool, NULL, info);
    struct bytes list = kv_reply_text(info, "replication.sentinels");
    struct bytes name = kv_reply_text(info, "replication.monitor");
    /* copies, because the next call invalidates the reply */
    char sentinels[sizeof tool->address.text], monitor[REGISTER_NAME_BYTES];
    snprintf(sentinels, sizeof sentinels, "%.*s", (int)list.len, list.data);
    snprintf(monitor, sizeof monitor, "%.*s", (int)name.len, name.data);
    bool in_cluster = is_in_cluster(tool);
    bool means_all = in_cluster && (scope == SENTINELS_WHOLE_STORE || tool->address.other_count);
    if (sentinels[0])
        return use_sentinels(tool, bytes_of(sentinels), bytes_of(means_all ? "" : monitor));
    if (in_cluster)
        return use_map(tool);
    if (is_default)
        return use_local_sentinel(tool, "no sentinel monitors the node on this host");
    tool_complain(
        tool,
        "no sentinels monitor %s; see kvsentinel(8) to set them up. If some are running, name them: -s " SCHEME
        "HOST,HOST,HOST",
        tool->address.text);
    return EXIT_NO;
}

int sentinels_find(struct tool *tool, const char *name, enum sentinels_scope scope)
{
    struct address *address = &tool->address;
    int exit_code = address->by_sentinels ? EXIT_OK : discover_from_node(tool, scope);
    if (exit_code || !name)
        return exit_code;
    if (address->monitor[0]) /* remove the previous name, which messages would show */
        *strrchr(address->text, '/') = '\0';
    snprintf(address->monitor, sizeof address->monitor, "%s", name);
    const struct kv_request request = {.op = KV_OP_SHARDS, .name = bytes_of(name)};
    if (!name[strspn(name, "0123456789")] && strlen(name) < 10 && tool_call(tool, &request)->error == -ENOENT)
        slot_map_shard_name((uint32_t)strtoul(name, NULL, 10), address->monitor);
    return EXIT_OK;
}

int sentinels_find_named(const struct args *args, enum sentinels_scope scope)
{
    const char *name = args->count ? args->operands[0] : NULL;
    if (name && !register_name_is_valid(bytes_of(name)))
        args_fail(args, "'%s' is not a valid shard name; `kv sentinel status` shows the names", name);
    return sentinels_find(args->tool, name, scope);
}

static bool is_at(const struct address_node *node, const char *host, int port)
{
    return node->port == port && strcasecmp(node->host, host) == 0;
}

bool sentinels_exclude(struct tool *tool, const struct address_node *sentinel)
{
    struct address *address = &tool->address;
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
    tool_disconnect(tool);
    return true;
}

const struct kv_reply *sentinels_call(struct tool *tool, enum kv_op op, uint64_t since)
{
    enum { OTHERS_MS = 250 }; /* an unresponsive sentinel must not delay the "no such shard" error */
    static struct kv_reply not_found;
    struct kv_request request = {.op = op, .options = since ? KV_OPT_SINCE : 0, .offset = since};
    struct address_node queried;
    uint32_t timeout_ms = tool->timeout_ms;
    if (op != KV_OP_SENTINELS && tool->address.monitor[0])
        request.name = bytes_of(tool->address.monitor);
    const struct kv_reply *reply = tool_call(tool, &request);
    if (reply->error != -ENOENT)
        return reply;
    not_found = *reply;
    tool->timeout_ms = OTHERS_MS;
    while (reply->error == -ENOENT && client_node(tool->client, &queried) && sentinels_exclude(tool, &queried))
        reply = tool_call(tool, &request);
    tool->timeout_ms = timeout_ms;
    if (reply->error)
        return &not_found;
    tool_disconnect(tool); /* reconnect with the normal timeout */
    return sentinels_call(tool, op, since);
}

int sentinels_query(struct tool *tool, enum kv_op op, json_t **ret_rows)
{
    const struct kv_reply *reply = sentinels_call(tool, op, 0);
    int exit_code = tool_check(tool, NULL, reply);
    if (exit_code == EXIT_OK)
        *ret_rows = rows_json(reply);
    return exit_code;
}

const char *sentinels_text(const json_t *row, const char *field)
{
    const char *text = json_string_value(json_object_get(row, field));
    return text ? text : "";
}
