/* Makes the sessions at all shards look like one to a caller with leases.
 *
 * NUMBERS. Each shard counts its recalls and its questions about open files, and to answer one answers all before it.
 * The caller gets numbers of one count, and its answer goes to each shard with that shard's last number up to there.
 *
 * HOLDS. A node is held at the shard that has answered with it or asked about it, and has to be released there. The
 * router notes that for each node. Nodes that it knows nothing of were held before it began, at the origin.
 *
 * `keep` and `release` are answered at once, and the router sees to it that they arrive. Otherwise a shard that is down
 * would keep the caller from releasing what others hold.
 */
#include "kvcore/client/route/session_mux.h"

#include "kvcore/client/route/router_internal.h"

#include <stdlib.h>

enum { RELEASE_AGAIN_MS = 100 };

struct relayed_item {
    uint64_t number;
    struct router_shard *shard;
    uint64_t theirs; /* 0: the shard's session has lapsed, and with it the number */
};

/* A node of `keep` or `release`, and the shard that it is for. */
struct bound_id {
    struct router_shard *shard;
    uint64_t id;
};

static struct relayed_item *items_of(const struct relayed *relayed, size_t *ret_count)
{
    *ret_count = relayed->items.len / sizeof(struct relayed_item);
    return (struct relayed_item *)(void *)relayed->items.data;
}

/* The first number is the shard's own, which the caller may have from before the router began. Without memory the shard
 * gets no answer to this one, until it sends the next. */
static uint64_t relayed_add(struct relayed *relayed, struct router_shard *shard, uint64_t theirs)
{
    relayed->last = relayed->last || !theirs ? relayed->last + 1 : theirs;
    const struct relayed_item item = {relayed->last, shard, theirs};
    if (shard)
        (void)buf_append(&relayed->items, &item, sizeof item);
    return relayed->last;
}

/* Removes the items up to this number, and leaves each shard's last number among them in its `answered`. */
static void relayed_take(struct relayed *relayed, uint64_t number)
{
    size_t count, taken = 0;
    const struct relayed_item *items = items_of(relayed, &count);
    for (; taken < count && items[taken].number <= number; taken++)
        items[taken].shard->answered = items[taken].theirs;
    if (taken)
        buf_consume(&relayed->items, taken * sizeof *items);
}

static void relayed_lapse(struct relayed *relayed, const struct router_shard *shard)
{
    size_t count;
    struct relayed_item *items = items_of(relayed, &count);
    for (size_t i = 0; i < count; i++)
        if (items[i].shard == shard)
            items[i].theirs = 0;
}

/* --- recalls ---------------------------------------------------------------------------------------------------- */

uint64_t router_recall(struct router *router, struct router_shard *shard, const struct kv_recall *recall)
{
    router->breaks++;
    for (size_t i = 0; shard && i < recall->count; i++) {
        if (recall->changes[i].id != ROOT_ID)
            continue;
        root_forget(shard);
        if (recall->changes[i].kind == KV_CHANGE_ALL)
            router_heard_of(shard, 0);
    }
    return relayed_add(&router->relay.recalls, shard, recall->ticket);
}

void router_recalled(struct router *router, uint64_t ticket)
{
    struct router_shard *shard;
    relayed_take(&router->relay.recalls, ticket);
    TAILQ_FOREACH(shard, &router->shards, list) {
        const struct kv_request request = {.op = KV_OP_RECALLED, .ticket = shard->answered};
        shard->answered = 0;
        if (request.ticket && shard->backend)
            router->ops->tell(router->user, shard->backend, &request);
    }
}

/* The caller has dropped everything. The recalls are acknowledged all the same, in case the session still lives. */
void router_shard_lapsed(struct router_shard *shard)
{
    root_forget(shard);
    relayed_lapse(&shard->router->relay.questions, shard);
    if (!backend_connected(shard->backend))
        relayed_lapse(&shard->router->relay.recalls, shard);
    else if (shard->in_map)
        root_mark_silent(shard);
}

void router_tell(struct router *router, const struct kv_request *request)
{
    const struct kv_ref *node = route_node(request);
    const struct router_shard *shard = node && router->map ? route_shard_of(router, node) : router->origin;
    if (shard && shard->backend)
        router->ops->tell(router->user, shard->backend, request);
}

/* --- holds ------------------------------------------------------------------------------------------------------ */

static void on_released(struct route *route, const struct kv_reply *reply)
{
    int error = reply->error;
    if (error == KV_BUSY || error == -ENOMEM || error == -ENOSPC || error == -EIO)
        route_errand(route->pinned, &route->request, on_released, router_now_ms(route->router) + RELEASE_AGAIN_MS);
}

/* A file that was linked to another shard may be held there before the caller has released it at the first. The router
 * does that now, and drops the caller's release when it comes. */
static void hold_add(struct router_shard *shard, uint64_t id)
{
    struct router *router = shard->router;
    struct place *held = places_add(&router->relay.holds, id);
    const struct kv_ref ref = kv_ref_id(id);
    const struct kv_request release = {.op = KV_OP_RELEASE, .nodes = &ref, .node_count = 1};
    route_learn(shard, id);
    if (!held)
        return; /* the hold lasts until the session ends */
    struct router_shard *before = router_shard(router, held->shard);
    for (; before && before != shard && held->count; held->count--, held->released++)
        route_errand(before, &release, on_released, 0);
    held->shard = shard->number;
    held->count += held->count < UINT16_MAX;
}

/* Where to release the node. NULL: nowhere. */
static struct router_shard *hold_take(struct router *router, uint64_t id)
{
    struct place *held = places_find(&router->relay.holds, id);
    if (!held)
        return router->origin;
    if (held->released) {
        held->released--;
        return NULL;
    }
    struct router_shard *shard = router_shard(router, held->shard);
    if (--held->count == 0)
        places_remove(&router->relay.holds, held);
    return shard ? shard : router->origin;
}

/* A file that was linked to another shard may have lost its name there. A claim would hold it where no release goes. */
size_t router_filter_claim(const struct router_shard *shard, struct kv_ref *nodes, size_t count)
{
    size_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        const struct place *held = places_find(&shard->router->relay.holds, nodes[i].id);
        const struct router_shard *holder = held ? router_shard(shard->router, held->shard) : NULL;
        if (!holder || holder == shard)
            nodes[kept++] = nodes[i];
    }
    return kept;
}

void relay_learn(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply)
{
    if (op == KV_OP_TMPFILE)
        hold_add(shard, reply->attr.id);
    else if ((op == KV_OP_UNLINK || op == KV_OP_RMDIR || op == KV_OP_RENAME) && reply->uint)
        hold_add(shard, reply->uint);
}

void router_late(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply)
{
    root_forget(shard);
    if (!reply->error)
        relay_learn(shard, op, reply);
}

/* --- open files ------------------------------------------------------------------------------------------------- */

uint64_t router_gone(struct router_shard *shard, const struct kv_gone *gone)
{
    struct router *router = shard->router;
    uint64_t number = relayed_add(&router->relay.questions, shard, gone->number);
    for (size_t i = 0; i < gone->count; i++) {
        const uint64_t pair[] = {number, gone->ids[i]};
        struct place *asked = buf_append(&router->relay.asked_order, pair, sizeof pair) == 0
                                  ? places_add(&router->relay.asked, gone->ids[i])
                                  : NULL;
        if (asked) {
            asked->shard = shard->number;
            asked->count++;
        }
    }
    return number;
}

/* Forgets the ids of the questions up to this number. One that was asked about again, by a later question, stays. */
static void asked_forget(struct router *router, uint64_t number)
{
    const uint64_t *pairs = (const uint64_t *)(const void *)router->relay.asked_order.data;
    size_t count = router->relay.asked_order.len / (2 * sizeof *pairs), taken = 0;
    for (; taken < count && pairs[2 * taken] <= number; taken++) {
        struct place *asked = places_find(&router->relay.asked, pairs[2 * taken + 1]);
        if (asked && --asked->count == 0)
            places_remove(&router->relay.asked, asked);
    }
    if (taken)
        buf_consume(&router->relay.asked_order, taken * 2 * sizeof *pairs);
}

static struct router_shard *keep_at(struct router *router, uint64_t id)
{
    const struct place *asked = places_find(&router->relay.asked, id);
    struct router_shard *shard = asked ? router_shard(router, asked->shard) : NULL;
    shard = shard ? shard : router->origin;
    if (shard)
        hold_add(shard, id);
    return shard;
}

/* Sends each shard its ids, with the number that the shard is answered. `nodes` is room for all ids. */
static void send_bound(struct router *router, enum kv_op op, const struct bound_id *ids, size_t count,
                       struct kv_ref *nodes)
{
    struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list) {
        struct kv_request request = {.op = op, .ticket = shard->answered, .nodes = nodes};
        shard->answered = 0;
        for (size_t i = 0; i < count; i++)
            if (ids[i].shard == shard)
                nodes[request.node_count++] = kv_ref_id(ids[i].id);
        if (shard->backend && (request.node_count || request.ticket))
            route_errand(shard, &request, op == KV_OP_RELEASE ? on_released : NULL, 0);
    }
}

bool relay_begin(struct route *route)
{
    struct router *router = route->router;
    const struct kv_request *request = &route->request;
    bool keeps = request->op == KV_OP_KEEP;
    if (!keeps && request->op != KV_OP_RELEASE)
        return false;
    struct bound_id *ids = calloc(request->node_count + 1, sizeof *ids);
    struct kv_ref *nodes = calloc(request->node_count + 1, sizeof *nodes);
    if (ids && nodes) {
        for (size_t i = 0; i < request->node_count; i++) {
            uint64_t id = request->nodes[i].id;
            if (request->nodes[i].kind == KV_REF_ID)
                ids[i] = (struct bound_id){keeps ? keep_at(router, id) : hold_take(router, id), id};
        }
        if (keeps) {
            relayed_take(&router->relay.questions, request->ticket);
            asked_forget(router, request->ticket);
        }
        send_bound(router, request->op, ids, request->node_count, nodes);
        route_finish_soon(route, &(struct kv_reply){.kind = KV_REPLY_NIL});
    } else {
        route_fail(route, -ENOMEM, "no memory for the request");
    }
    free(ids);
    free(nodes);
    return true;
}

void relay_close(struct relay *relay)
{
    buf_close(&relay->recalls.items);
    buf_close(&relay->questions.items);
    buf_close(&relay->asked_order);
    places_clear(&relay->asked);
    places_clear(&relay->holds);
}
