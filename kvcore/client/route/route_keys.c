/* Splits a multi-key request into one subrequest per shard, keeping the order of the keys. A subrequest is split again
 * if the slot map has changed.
 */
#include "kvcore/client/route/router_internal.h"

#include <stdlib.h>

struct sorted_key {
    uint32_t shard, position;
};

bool keys_are_spread(const struct route *route)
{
    const struct kv_request *request = &route->request;
    const struct router_shard *first = request->inode_count ? route_shard_of(route->router, &request->inodes[0]) : NULL;
    for (size_t i = 1; i < request->inode_count; i++)
        if (route_shard_of(route->router, &request->inodes[i]) != first)
            return true;
    return false;
}

void keys_reject(struct route *route)
{
    route_fail(route, KV_CROSSSLOT,
               "mset: the keys are on different shards, so they cannot be set atomically; give them one {tag}, or "
               "allow one write per shard with --split (the option `split`)");
}

static void finish_values(struct route *parent)
{
    size_t count = parent->request.inode_count;
    struct kv_entry *entries = calloc(count, sizeof *entries);
    const struct route *sub;
    bool fits = true;
    if (!entries) {
        route_fail(parent, -ENOMEM, "out of memory for the reply");
        return;
    }
    TAILQ_FOREACH(sub, &parent->subrequests, sibling) {
        fits = fits && sub->result.reply.count == sub->request.inode_count;
        for (size_t i = 0; fits && i < sub->request.inode_count; i++)
            entries[sub->positions[i]] = sub->result.reply.entries[i];
    }
    if (fits)
        route_finish(parent, &(struct kv_reply){.kind = KV_REPLY_VALUES, .entries = entries, .count = count});
    else
        route_fail(parent, -EPROTO, "mget: a shard replied with the wrong number of values");
    free(entries);
}

/* A write gets its reply only after all its subrequests have finished, even if one has failed. */
static void on_subrequest(struct route *parent, struct route *sub)
{
    const struct kv_op_info *info = kv_op_info(parent->request.op);
    if (parent->outstanding && (!sub->result.reply.error || info->flags & KV_OP_W))
        return;
    const struct kv_reply *error = route_subrequest_error(parent);
    struct kv_reply sum = {.kind = info->reply};
    if (error) {
        route_finish(parent, error);
    } else if (info->reply == KV_REPLY_VALUES) {
        finish_values(parent);
    } else {
        TAILQ_FOREACH(sub, &parent->subrequests, sibling)
            sum.uint += sub->result.reply.uint;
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

/* `refs` and `values` are scratch space for all keys. Returns false if memory runs out. */
static bool add_subrequests(struct route *route, const struct sorted_key *keys, struct kv_ref *refs,
                            struct bytes *values)
{
    const struct kv_request *whole = &route->request;
    struct kv_request request = *whole;
    request.inodes = refs;
    request.values = whole->values ? values : NULL;
    for (size_t first = 0, n; first < whole->inode_count; first += n) {
        for (n = 0; first + n < whole->inode_count && keys[first + n].shard == keys[first].shard; n++) {
            refs[n] = whole->inodes[keys[first + n].position];
            values[n] = whole->values ? whole->values[keys[first + n].position] : (struct bytes){0};
        }
        request.inode_count = n;
        struct route *sub = route_new(route->router, route, &request);
        if (!sub)
            return false;
        for (size_t i = 0; i < n; i++)
            sub->positions[i] = keys[first + i].position;
    }
    return true;
}

static void split(struct route *route)
{
    size_t count = route->request.inode_count;
    struct sorted_key *keys = calloc(count, sizeof *keys);
    struct kv_ref *refs = calloc(count, sizeof *refs);
    struct bytes *values = calloc(count, sizeof *values);
    for (uint32_t i = 0; keys && i < count; i++)
        keys[i] = (struct sorted_key){
            route->split_each_key ? i : route_shard_of(route->router, &route->request.inodes[i])->number, i};
    if (keys)
        qsort(keys, count, sizeof *keys, compare_keys);
    if (keys && refs && values && add_subrequests(route, keys, refs, values))
        route_await_subrequests(route, on_subrequest, 0);
    else
        route_fail(route, -ENOMEM, "out of memory for the request");
    free(keys);
    free(refs);
    free(values);
}

/* In a cluster, a cross-shard mset is left for a shard to reject, because the router's map may be stale. The shard also
 * rejects if_version with several keys. */
bool keys_begin(struct route *route)
{
    const struct kv_request *request = &route->request;
    enum kv_op op = request->op;
    if (kv_op_is_resp(op))
        return route_resp_split_begin(route);
    if (request->inode_count < 2 || request->options & KV_OPT_IF_VERSION ||
        (op != KV_OP_MGET && op != KV_OP_EXISTS && op != KV_OP_DEL && op != KV_OP_MSET))
        return false;
    if (!route->split_each_key && !keys_are_spread(route))
        return false;
    if (op != KV_OP_MSET || request->options & KV_OPT_SPLIT)
        split(route);
    else if (route->split_each_key || !router_in_cluster(route->router))
        keys_reject(route);
    else
        return false;
    return true;
}
