/* Routes Redis commands whose keys are on several shards: splits them, or rejects them if that would break their
 * atomicity. A subrequest is split again if the slot map has changed.
 */
#include "kvcore/client/route/resp_split.h"
#include "kvcore/client/route/router_internal.h"

#include <stdlib.h>

static uint32_t shard_of_key(const struct route *route, size_t index)
{
    const struct slot_map *map = route->router->map;
    return map->owners[spread_value_slot(&map->spreads, route->request.inodes[index].name)];
}

static bool spans_shards(const struct route *route)
{
    uint32_t first = route->request.inode_count > 1 ? shard_of_key(route, 0) : 0;
    for (size_t i = 1; i < route->request.inode_count; i++)
        if (shard_of_key(route, i) != first)
            return true;
    return false;
}

void route_resp_finish(struct route *route, struct bytes encoded)
{
    const struct kv_reply reply = {.kind = KV_REPLY_BYTES, .pieces = &encoded, .count = 1, .bytes = encoded.len};
    route_finish_soon(route, &reply);
}

void route_resp_finish_merged(struct route *route, int rc, struct buf *merged)
{
    if (rc == -EPROTO)
        route_fail(route, rc, "a shard's reply does not match the command");
    else if (rc < 0)
        route_fail(route, rc, "out of memory for the reply");
    else
        route_resp_finish(route, buf_bytes(merged));
    buf_close(merged);
}

/* --- splitting --- */

static void finish_split(struct route *parent)
{
    size_t count = parent->request.inode_count;
    uint32_t *of_key = calloc(count, sizeof *of_key);
    struct bytes *replies = calloc(count, sizeof *replies);
    struct resp_parts parts = {of_key, 0};
    struct buf merged = {0};
    const struct route *sub;
    int rc = -ENOMEM;
    if (of_key && replies) {
        TAILQ_FOREACH(sub, &parent->subrequests, sibling) {
            for (size_t i = 0; i < sub->request.inode_count; i++)
                of_key[sub->positions[i]] = parts.count;
            replies[parts.count++] = kv_reply_bytes(&sub->result.reply);
        }
        rc = resp_merge(&parent->request, parts, replies, &merged);
    }
    route_resp_finish_merged(parent, rc, &merged);
    free(of_key);
    free(replies);
}

/* A write gets its reply only after all its subrequests have finished, even if one has failed. */
static void on_subrequest(struct route *parent, struct route *sub)
{
    if (parent->outstanding && (!sub->result.reply.error || parent->request.op == KV_OP_RESP))
        return;
    const struct kv_reply *error = route_subrequest_error(parent);
    if (error)
        route_finish(parent, error);
    else
        finish_split(parent);
}

/* Adds a subrequest for each part. `order` and `refs` are scratch space for all keys, and `ends` is zeroed scratch
 * space for one more than all parts. */
static int add_parts(struct route *route, struct resp_parts parts, const struct buf *values, uint32_t *ends,
                     uint32_t *order, struct kv_ref *refs)
{
    struct kv_request request = route->request;
    for (size_t i = 0; i < request.inode_count; i++) /* a counting sort of the keys by part */
        ends[parts.of_key[i] + 1]++;
    for (uint32_t part = 1; part < parts.count; part++)
        ends[part] += ends[part - 1];
    for (uint32_t i = 0; i < request.inode_count; i++) {
        uint32_t at = ends[parts.of_key[i]]++;
        order[at] = i;
        refs[at] = request.inodes[i];
    }
    for (uint32_t part = 0, first = 0; part < parts.count; first = ends[part++]) {
        request.value = buf_bytes(&values[part]);
        request.inodes = refs + first;
        request.inode_count = ends[part] - first;
        struct route *sub = route_new(route->router, route, &request);
        if (!sub)
            return -ENOMEM;
        memcpy(sub->positions, order + first, request.inode_count * sizeof *order);
    }
    return 0;
}

static void split(struct route *route, struct resp_parts parts)
{
    size_t count = route->request.inode_count;
    struct buf *values = calloc(parts.count, sizeof *values);
    uint32_t *numbers = calloc(parts.count + 1 + count, sizeof *numbers);
    struct kv_ref *refs = calloc(count, sizeof *refs);
    if (values && numbers && refs && resp_split(&route->request, parts, values) == 0 &&
        add_parts(route, parts, values, numbers, numbers + parts.count + 1, refs) == 0)
        route_await_subrequests(route, on_subrequest, 0);
    else
        route_fail(route, -ENOMEM, "out of memory for the request");
    for (uint32_t i = 0; values && i < parts.count; i++)
        buf_close(&values[i]);
    free(values);
    free(numbers);
    free(refs);
}

/* Makes one part of each shard's keys. `of_shard` is zeroed scratch space for all shard numbers. */
static struct resp_parts assign_parts(const struct route *route, uint32_t *of_key, uint32_t *of_shard)
{
    uint32_t count = 0;
    for (size_t i = 0; i < route->request.inode_count; i++) {
        uint32_t *part = &of_shard[shard_of_key(route, i)];
        if (!*part || route->split_each_key)
            *part = ++count;
        of_key[i] = *part - 1;
    }
    return (struct resp_parts){of_key, count};
}

/* --- deciding --- */

static void reject(struct route *route, const struct resp_spec *spec)
{
    const struct kv_request *request = &route->request;
    const char *what = "the command's keys", *advice = "";
    if (spec->id == RESP_CMD_WATCH || request->name.len)
        what = "the watched keys and those of the transaction";
    else if (request->resp_flags & KV_RESP_EXEC && request->options & KV_OPT_SPLIT)
        what = "the keys of a command in the transaction";
    else if (request->resp_flags & KV_RESP_EXEC)
        what = "the transaction's keys",
        advice = ", or allow a transaction per shard with kvproxy --split-transactions";
    route_fail(route, KV_CROSSSLOT, "%s are on different shards; give them one {tag}%s", what, advice);
}

/* Splitting would hide that the last key has no value. */
static bool reject_odd_mset(struct route *route)
{
    struct resp_commands commands;
    struct buf error = {0};
    struct resp_writer writer = {.out = &error};
    resp_commands_init(&commands, &route->request);
    bool is_odd = resp_commands_next(&commands) && commands.spec->key_step == 2 && commands.command.count % 2 == 0;
    if (is_odd) {
        resp_write_arity_error(&writer, commands.spec);
        route_resp_finish_merged(route, writer.failed ? -ENOMEM : 0, &error);
    }
    resp_commands_close(&commands);
    return is_odd;
}

static bool is_cross_shard_rename(const struct route *route)
{
    const struct kv_request *request = &route->request;
    if (request->inode_count != 2 || request->resp_flags & KV_RESP_EXEC || request->op != KV_OP_RESP ||
        request->database >= RESP_DATABASES || !router_in_cluster(route->router) || !spans_shards(route))
        return false;
    const struct resp_spec *spec = resp_first_spec(request);
    return spec && (spec->id == RESP_CMD_RENAME || spec->id == RESP_CMD_RENAMENX);
}

/* Leaves a request whose keys are on several shards to the shard of its first key. If one of the shards is down, the
 * request must not hold the ordering queues of the others. kvproxy keeps one client's order (redis_order.h). */
static bool leave_to_first_shard(struct route *route)
{
    route->queues.count = 1;
    return false;
}

/* In a cluster, a request that cannot be split is first left for a shard to reject, because the map may be stale. */
bool route_resp_split_begin(struct route *route)
{
    const struct kv_request *request = &route->request;
    bool is_exec = request->resp_flags & KV_RESP_EXEC;
    const struct resp_spec *spec = route->split_each_key || spans_shards(route) ? resp_first_spec(request) : NULL;
    if (!spec)
        return false;
    if (is_cross_shard_rename(route))
        return leave_to_first_shard(route);
    if (!is_exec && reject_odd_mset(route))
        return true;
    uint32_t *numbers = calloc(request->inode_count + route->router->number_count, sizeof *numbers);
    if (!numbers) {
        route_fail(route, -ENOMEM, "out of memory for the request");
        return true;
    }
    const struct resp_parts parts = assign_parts(route, numbers, numbers + request->inode_count);
    bool may_split = (!is_exec || request->options & KV_OPT_SPLIT) && resp_can_split(request, parts);
    bool is_decided = may_split || route->split_each_key || !router_in_cluster(route->router) || route->has_crossslot;
    if (may_split)
        split(route, parts);
    else if (is_decided)
        reject(route, spec);
    free(numbers);
    return is_decided || leave_to_first_shard(route);
}

/* One shard would execute such a command for its own keys only. */
static bool reject_keyspace_in_exec(struct route *route)
{
    struct resp_commands commands;
    resp_commands_init(&commands, &route->request);
    while (resp_commands_next(&commands))
        if (resp_covers_keyspace(commands.spec)) {
            route_fail(route, KV_CROSSSLOT, "'%s' needs all shards, so it cannot be part of a transaction",
                       commands.spec->name);
            resp_commands_close(&commands);
            return true;
        }
    return false;
}

bool route_resp_begin(struct route *route)
{
    const struct kv_request *request = &route->request;
    if (request->resp_flags & KV_RESP_EXEC)
        return reject_keyspace_in_exec(route);
    bool is_rename = is_cross_shard_rename(route);
    const struct resp_spec *spec = is_rename || !request->inode_count ? resp_first_spec(request) : NULL;
    if (!spec || !(is_rename || resp_covers_keyspace(spec)))
        return false;
    route->resp.command = spec->id;
    if (is_rename)
        route_resp_rename(route);
    else
        route_resp_keyspace(route);
    return true;
}
