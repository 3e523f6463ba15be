/* Requests with several keys: one part for each shard, with that shard's keys in their order. A part that meets another
 * map is split again. */
#include "kvcore/client/route/router_internal.h"

#include <stdlib.h>

struct sorted_key {
    uint32_t shard, position;
};

bool keys_are_spread(const struct route *route)
{
    const struct kv_request *request = &route->request;
    const struct router_shard *first = request->node_count ? route_shard_of(route->router, &request->nodes[0]) : NULL;
    for (size_t i = 1; i < request->node_count; i++)
        if (route_shard_of(route->router, &request->nodes[i]) != first)
            return true;
    return false;
}

void keys_refuse(struct route *route)
{
    route_fail(route, KV_CROSSSLOT,
               "mset: the keys lie on different shards, so they cannot be set as one change; give them one {tag}, or "
               "allow a change for each shard with --split (the option `split`)");
}

static void finish_values(struct route *parent)
{
    size_t count = parent->request.node_count;
    struct kv_entry *entries = calloc(count, sizeof *entries);
    const struct route *part;
    bool fits = true;
    if (!entries) {
        route_fail(parent, -ENOMEM, "no memory for the answer");
        return;
    }
    TAILQ_FOREACH(part, &parent->parts, sibling) {
        fits = fits && part->answer.reply.count == part->request.node_count;
        for (size_t i = 0; fits && i < part->request.node_count; i++)
            entries[part->positions[i]] = part->answer.reply.entries[i];
    }
    if (fits)
        route_finish(parent, &(struct kv_reply){.kind = KV_REPLY_VALUES, .entries = entries, .count = count});
    else
        route_fail(parent, -EPROTO, "mget: a shard has answered with another number of values than it was asked for");
    free(entries);
}

/* A change is answered only when no part of it is under way any more. */
static void on_part(struct route *parent, struct route *part)
{
    const struct kv_op_info *info = kv_op_info(parent->request.op);
    if (parent->open && (!part->answer.reply.error || info->flags & KV_OP_W))
        return;
    const struct kv_reply *error = route_parts_error(parent);
    struct kv_reply sum = {.kind = info->reply};
    if (error) {
        route_finish(parent, error);
    } else if (info->reply == KV_REPLY_VALUES) {
        finish_values(parent);
    } else {
        TAILQ_FOREACH(part, &parent->parts, sibling)
            sum.uint += part->answer.reply.uint;
        route_finish(parent, &sum);
    }
}

static int compare_keys(const void *a, const void *b)
{
    const struct sorted_key *x = a, *y = b;
    if (x->shard != y->shard)
        return x->shard < y->shard ? -1 : 1;
    return (x->position > y->position) - (x->position < y->position);
}

/* `nodes` and `values` are room for as many as there are keys. False: out of memory. */
static bool add_parts(struct route *route, const struct sorted_key *keys, struct kv_ref *nodes, struct bytes *values)
{
    const struct kv_request *whole = &route->request;
    struct kv_request request = *whole;
    request.nodes = nodes;
    request.values = whole->values ? values : NULL;
    for (size_t first = 0, n; first < whole->node_count; first += n) {
        for (n = 0; first + n < whole->node_count && keys[first + n].shard == keys[first].shard; n++) {
            nodes[n] = whole->nodes[keys[first + n].position];
            values[n] = whole->values ? whole->values[keys[first + n].position] : (struct bytes){0};
        }
        request.node_count = n;
        struct route *part = route_new(route->router, route, &request);
        if (!part)
            return false;
        for (size_t i = 0; i < n; i++)
            part->positions[i] = keys[first + i].position;
    }
    return true;
}

static void split(struct route *route)
{
    size_t count = route->request.node_count;
    struct sorted_key *keys = calloc(count, sizeof *keys);
    struct kv_ref *nodes = calloc(count, sizeof *nodes);
    struct bytes *values = calloc(count, sizeof *values);
    for (uint32_t i = 0; keys && i < count; i++)
        keys[i] =
            (struct sorted_key){route->singly ? i : route_shard_of(route->router, &route->request.nodes[i])->number, i};
    if (keys)
        qsort(keys, count, sizeof *keys, compare_keys);
    if (keys && nodes && values && add_parts(route, keys, nodes, values))
        route_await_parts(route, on_part, 0);
    else
        route_fail(route, -ENOMEM, "no memory for the request");
    free(keys);
    free(nodes);
    free(values);
}

/* In a cluster it is a shard that refuses an mset: the router's map may be old. It also refuses if_version with several
 * keys. */
bool keys_begin(struct route *route)
{
    const struct kv_request *request = &route->request;
    enum kv_op op = request->op;
    if (request->node_count < 2 || request->options & KV_OPT_IF_VERSION ||
        (op != KV_OP_MGET && op != KV_OP_EXISTS && op != KV_OP_DEL && op != KV_OP_MSET))
        return false;
    if (!route->singly && !keys_are_spread(route))
        return false;
    if (op != KV_OP_MSET || request->options & KV_OPT_SPLIT)
        split(route);
    else if (route->singly || !router_in_cluster(route->router))
        keys_refuse(route);
    else
        return false;
    return true;
}
