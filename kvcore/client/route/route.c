#include "kvcore/base/check.h"
#include "kvcore/client/route/router_internal.h"
#include "kvcore/client/route/subtree_root.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { REDIRECT_WAIT_LAST_MS = 64 }; /* the wait after a redirect that leads nowhere else doubles from 1 ms to this */

static void on_leg(struct kv_call *leg, const struct kv_reply *reply);

/* --- life ------------------------------------------------------------------------------------------------------- */

static void copy_bytes(char **at, struct bytes *bytes)
{
    if (!bytes->len) {
        bytes->data = bytes->data ? "" : NULL;
        return;
    }
    bytes->data = memcpy(*at, bytes->data, bytes->len);
    *at += bytes->len;
}

static size_t request_bytes(const struct kv_request *request)
{
    size_t bytes = request->node.name.len + request->target.name.len + request->value.len + request->name.len +
                   request->after.len + request->groups.len + request->host.len + request->durability.len;
    for (size_t i = 0; i < request->node_count; i++)
        bytes += request->nodes[i].name.len + (request->values ? request->values[i].len : 0);
    return bytes;
}

/* One allocation: the route, then its nodes, values, positions and lanes, then all bytes. */
struct route *route_new(struct router *router, struct route *parent, const struct kv_request *request)
{
    size_t count = request->node_count;
    size_t arrays = count * (sizeof(struct kv_ref) + sizeof(struct bytes) + sizeof(uint32_t));
    size_t lanes = (count + 2) * sizeof(uint16_t), bytes = arrays + lanes + request_bytes(request);
    struct route *route = malloc(sizeof *route + bytes);
    if (!route)
        return NULL;
    struct kv_ref *nodes = (struct kv_ref *)(route + 1);
    struct bytes *values = (struct bytes *)(nodes + count);
    uint32_t *positions = (uint32_t *)(values + count);
    *route = (struct route){.leg = {.on_reply = on_leg, .patient = parent && parent->leg.patient},
                            .router = router,
                            .request = *request,
                            .sequence = parent ? parent->sequence : ++router->sequence,
                            .parent = parent,
                            .lanes.indexes = (uint16_t *)(positions + count),
                            .positions = positions,
                            .bytes = parent ? 0 : bytes};
    struct kv_request *copy = &route->request;
    struct bytes *fields[] = {&copy->node.name, &copy->target.name, &copy->value, &copy->name,
                              &copy->after,     &copy->groups,      &copy->host,  &copy->durability};
    char *at = (char *)route->lanes.indexes + lanes;
    for (size_t i = 0; i < sizeof fields / sizeof *fields; i++)
        copy_bytes(&at, fields[i]);
    for (size_t i = 0; i < count; i++) {
        nodes[i] = request->nodes[i];
        values[i] = request->values ? request->values[i] : (struct bytes){0};
        copy_bytes(&at, &nodes[i].name);
        copy_bytes(&at, &values[i]);
    }
    copy->nodes = count ? nodes : NULL;
    copy->values = count && request->values ? values : NULL;
    lanes_find(&route->lanes, &route->request);
    TAILQ_INIT(&route->parts);
    TAILQ_INSERT_TAIL(parent ? &parent->parts : &router->routes, route, sibling);
    if (parent)
        parent->open++;
    router->held_bytes += route->bytes;
    return route;
}

static void pin(struct route *route, struct router_shard *shard)
{
    route->pinned = shard;
    route->lanes.count = 0;
}

struct route *route_errand(struct router_shard *shard, const struct kv_request *request,
                           void (*on_done)(struct route *route, const struct kv_reply *reply), int64_t due_ms)
{
    struct route *route = shard->router->stopped ? NULL : route_new(shard->router, NULL, request);
    if (!route)
        return NULL;
    route->leg.patient = true;
    route->on_done = on_done;
    route->due_ms = due_ms;
    pin(route, shard);
    route_admit(route);
    return route;
}

/* Takes the route out of the queue that it is in. */
static void dequeue(struct route *route)
{
    struct router *router = route->router;
    if (route->state == ROUTE_HELD) {
        TAILQ_REMOVE(&router->held, route, queue);
    } else if (route->state == ROUTE_READY) {
        TAILQ_REMOVE(&router->ready, route, queue);
    } else if (route->state == ROUTE_PARENT && route->due_ms) {
        TAILQ_REMOVE(&router->timed, route, queue);
        route->due_ms = 0;
    } else if (route->state == ROUTE_SENT && route->at) {
        TAILQ_REMOVE(&route->at->legs, route, queue);
        if (--route->at->leg_count == 0 && !route->at->in_map)
            router_wake_soon(router);
    }
    route->state = ROUTE_NEW;
}

static void deadline_start(struct route *route, int64_t deadline_ms)
{
    struct router *router = route->router;
    if (!route->call || route->call->patient || !router->options.timeout_ms || route->deadline_ms)
        return;
    route->deadline_ms = deadline_ms ? deadline_ms : router_now_ms(router) + router->options.timeout_ms;
    TAILQ_INSERT_TAIL(&router->deadlines, route, by_deadline);
    router_wake_by(router, route->deadline_ms);
}

static void deadline_stop(struct route *route)
{
    if (route->deadline_ms)
        TAILQ_REMOVE(&route->router->deadlines, route, by_deadline);
    route->deadline_ms = 0;
}

/* The route is in no list. */
static void route_free(struct route *route)
{
    route_drop_parts(route);
    route->router->held_bytes -= route->bytes;
    if (route->answer.items || route->answer.bytes.data)
        reply_copy_close(&route->answer);
    buf_close(&route->changed);
    free(route);
}

/* The route leaves its lanes permanently, which may free routes that are held. */
static void leave_lanes(struct route *route)
{
    struct router *router = route->router;
    if (route->lanes.use != LANE_NONE && lanes_have_held(router->lanes, &route->lanes))
        router_wake_soon(router);
    lanes_use(router->lanes, &route->lanes, LANE_NONE, 0);
}

/* A part that a backend has lives on until that has let go of it. */
void route_drop_parts(struct route *parent)
{
    struct route *part;
    while ((part = TAILQ_FIRST(&parent->parts))) {
        TAILQ_REMOVE(&parent->parts, part, sibling);
        part->parent = NULL;
        if (part->state == ROUTE_SENT) {
            TAILQ_INSERT_TAIL(&parent->router->routes, part, sibling);
            route_end(part, -EINTR);
            continue;
        }
        dequeue(part);
        leave_lanes(part);
        route_free(part);
    }
    parent->open = 0;
}

static void part_finish(struct route *part, const struct kv_reply *reply)
{
    struct route *parent = part->parent;
    if (reply != &part->answer.reply)
        reply_copy_set(&part->answer, reply);
    part->answer.reply.primary = (struct bytes){0};
    route_drop_parts(part);
    part->state = ROUTE_DONE;
    parent->open--;
    if (parent->ending && part->answer.reply.error == parent->ending)
        route_finish(parent, &part->answer.reply); /* its text names the shard */
    else
        parent->on_part(parent, part);
}

void route_finish(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    dequeue(route);
    leave_lanes(route);
    if (route->parent) {
        part_finish(route, reply);
        return;
    }
    deadline_stop(route);
    TAILQ_REMOVE(&router->routes, route, sibling);
    router->call_count -= route->call != NULL;
    if (route->call && router->root) {
        struct kv_reply shown = *reply;
        root_reply(router->root, &shown);
        route->call->on_reply(route->call, &shown);
    } else if (route->call) {
        route->call->on_reply(route->call, reply);
    } else if (route->on_done) {
        route->on_done(route, reply);
    }
    route_free(route);
}

static void make_ready(struct route *route, const struct kv_reply *reply)
{
    dequeue(route);
    reply_copy_set(&route->answer, reply);
    route->answer.reply.primary = (struct bytes){0};
    if (reply->error && buf_append(&route->answer.bytes, reply->primary.data, reply->primary.len) == 0)
        route->answer.reply.primary = buf_bytes(&route->answer.bytes);
    route->state = ROUTE_READY;
    TAILQ_INSERT_TAIL(&route->router->ready, route, queue);
    router_wake_soon(route->router);
}

void route_finish_soon(struct route *route, const struct kv_reply *reply)
{
    make_ready(route, reply);
    route_drop_parts(route);
    route->at = NULL;
    route->is_final = true;
}

void route_fail(struct route *route, int code, const char *format, ...)
{
    struct kv_reply reply = {.error = code};
    va_list args;
    va_start(args, format);
    vsnprintf(reply.text, sizeof reply.text, format, args);
    va_end(args);
    route_finish_soon(route, &reply);
}

/* --- parts ------------------------------------------------------------------------------------------------------ */

bool route_add_part(struct route *parent, const struct kv_request *request, struct router_shard *shard)
{
    struct route *part = route_new(parent->router, parent, request);
    if (part)
        pin(part, shard);
    else
        route_fail(parent, -ENOMEM, "no memory for the request");
    return part;
}

static void fail_as_ended(struct route *route);

void route_await_parts(struct route *parent, route_on_part *on_part, int64_t due_ms)
{
    struct router *router = parent->router;
    struct route *part;
    if (parent->ending) {
        fail_as_ended(parent);
        return;
    }
    dequeue(parent);
    parent->state = ROUTE_PARENT;
    parent->on_part = on_part;
    parent->breaks = router->breaks;
    parent->due_ms = due_ms;
    if (due_ms) {
        TAILQ_INSERT_TAIL(&router->timed, parent, queue);
        router_wake_by(router, due_ms);
    }
    TAILQ_FOREACH(part, &parent->parts, sibling)
        if (part->state == ROUTE_NEW)
            route_admit(part);
}

const struct kv_reply *route_parts_error(const struct route *parent)
{
    const struct route *part;
    TAILQ_FOREACH(part, &parent->parts, sibling)
        if (part->state == ROUTE_DONE && part->answer.reply.error)
            return &part->answer.reply;
    return NULL;
}

/* --- sending ---------------------------------------------------------------------------------------------------- */

static void hold(struct route *route)
{
    struct router *router = route->router;
    struct route *before = TAILQ_LAST(&router->held, route_list);
    while (before && before->sequence > route->sequence)
        before = TAILQ_PREV(before, route_list, queue);
    if (before)
        TAILQ_INSERT_AFTER(&router->held, before, route, queue);
    else
        TAILQ_INSERT_HEAD(&router->held, route, queue);
    route->state = ROUTE_HELD;
    lanes_use(route->router->lanes, &route->lanes, LANE_HELD, 0);
    if (route->due_ms)
        router_wake_by(router, route->due_ms);
}

static void mark_sent(struct route *route, struct router_shard *shard)
{
    route->state = ROUTE_SENT;
    route->at = shard;
    route->breaks = route->router->breaks;
    route->taken_back = false;
    if (!shard)
        return;
    route->ups = backend_connected(shard->backend) ? UINT32_MAX : shard->ups;
    TAILQ_INSERT_TAIL(&shard->legs, route, queue);
    shard->leg_count++;
    lanes_use(route->router->lanes, &route->lanes, LANE_FLYING, route->at->number);
}

static void submit(struct route *route, struct router_shard *shard, const struct kv_request *request)
{
    mark_sent(route, shard);
    const struct kv_reply *reply =
        backend_submit(shard ? shard->backend : route->router->watcher, request, &route->leg);
    if (reply)
        make_ready(route, reply);
}

/* For a pinned route. The stamp makes whoever pinned it look at the map again. */
static void fail_as_removed(struct route *route)
{
    struct kv_reply reply = {0};
    kv_reply_fail(&reply, KV_MOVED, "there is no shard %u", route->pinned->number);
    reply.stamp = route->router->map->version;
    route_finish_soon(route, &reply);
}

static void fail_as_overdue(struct route *route)
{
    const struct map_shard *entry = slot_map_shard(route->router->map, route->waited_for);
    route_fail(route, -ETIMEDOUT, "shard %u (%s) has not answered for %g s", route->waited_for,
               entry ? entry->addresses : "removed", route->router->options.root_wait_ms / 1000.0);
}

static void send_to(struct route *route, struct router_shard *shard)
{
    struct router *router = route->router;
    route->waited_for = root_overdue_shard(route, shard);
    if (route->waited_for) {
        fail_as_overdue(route);
        return;
    }
    if (!shard->backend && !shard->in_map) {
        fail_as_removed(route);
        return;
    }
    int rc = router_open(shard);
    if (rc < 0) {
        route_fail(route, rc, "cannot connect to shard %u: %s", shard->number, error_text(rc));
        return;
    }
    if (shard->down && route->call)
        router_wake_by(router, router->fetch.due_ms); /* the map may know a better way */
    const struct kv_ref *target = route->pinned ? NULL : route_target(&route->request);
    if (!target && !(route->request.options & KV_OPT_SPLIT)) {
        submit(route, shard, &route->request);
        return;
    }
    struct kv_request request = route->request;
    request.options &= ~(KV_OPT_SPLIT | KV_OPT_SHARD);
    route->target_at = request.shard = target ? route_shard_of(router, target)->number : shard->number;
    if (request.shard != shard->number && !router_in_cluster(router)) {
        route_fail(route, -EXDEV, "%s: the two keys lie on different nodes; a {tag} in both names keeps them together",
                   kv_op_info(request.op)->name);
        return;
    }
    if (request.shard != shard->number && ref_goes_by_id(target))
        request.options |= kv_op_info(request.op)->options & KV_OPT_SHARD;
    submit(route, shard, &request);
}

static void fail_as_ended(struct route *route)
{
    const char *last = route->answer.reply.text;
    if (route->ending != -ETIMEDOUT)
        route_fail(route, route->ending, "%s", "");
    else if (!route->router->map)
        route_fail(route, -ETIMEDOUT, "no answer in time: the slot map could not be read");
    else if (last[0])
        route_fail(route, -ETIMEDOUT, "no shard has taken the request in time; last: %s", last);
    else
        route_fail(route, -ETIMEDOUT, "no answer in time: earlier requests for the same key are still without one");
}

void route_admit(struct route *route)
{
    struct router *router = route->router;
    CHECK(route->state == ROUTE_NEW && route->lanes.use == LANE_NONE);
    if (route->due_ms && route->due_ms <= router_now_ms(router))
        route->due_ms = 0;
    if (route->ending) {
        fail_as_ended(route);
    } else if (route->due_ms || (!router->map && !(route->pinned && route->pinned->backend))) {
        hold(route);
    } else if (route->pinned) {
        send_to(route, route->pinned);
    } else if (route->request.op == KV_OP_WATCH && router->watcher &&
               (router->map->cluster || router->map->shard_count > 1)) {
        submit(route, NULL, &route->request);
    } else if (route->lanes.count ? !keys_begin(route)
                                  : !root_begin(route) && !all_begin(route) && !relay_begin(route)) {
        struct router_shard *shard = route_destination(route);
        if (lanes_are_free(route->router->lanes, &route->lanes, shard->number))
            send_to(route, shard);
        else
            hold(route);
    }
}

/* Earlier routes may be held, too. So only a tick, which takes all of them in order, admits the route again. */
static void hold_until(struct route *route, int64_t due_ms)
{
    dequeue(route);
    route_drop_parts(route);
    route->due_ms = due_ms;
    if (route->withdrawn && !route->ending)
        route->ending = -EINTR;
    deadline_start(route, 0);
    hold(route);
    router_wake_soon(route->router);
}

void route_again(struct route *route) { hold_until(route, 0); }

static int64_t redirect_wait_ms(struct route *route)
{
    int64_t wait_ms = route->redirects < 16 ? 1 << route->redirects++ : REDIRECT_WAIT_LAST_MS;
    return wait_ms < REDIRECT_WAIT_LAST_MS ? wait_ms : REDIRECT_WAIT_LAST_MS;
}

void route_again_later(struct route *route, struct router_shard *shard, const struct kv_reply *reply)
{
    if (reply != &route->answer.reply)
        memcpy(route->answer.reply.text, reply->text, sizeof reply->text);
    if (shard && reply->stamp && reply->error != -ESTALE)
        router_heard_of(shard, reply->stamp);
    hold_until(route, router_now_ms(route->router) + redirect_wait_ms(route));
}

/* --- answers ---------------------------------------------------------------------------------------------------- */

/* Has the backend had no connection since it got the route? */
static bool is_unsent(const struct route *route) { return route->at && route->ups == route->at->ups; }

bool route_may_go_elsewhere(const struct route *route)
{
    return is_unsent(route) || !(kv_op_info(route->request.op)->flags & KV_OP_W);
}

static void learn(struct route *route, const struct kv_reply *reply)
{
    struct router_shard *shard = route->at;
    root_learn(shard, route, reply);
    if (reply->error)
        return;
    relay_learn(shard, route->request.op, reply);
    const struct router_shard *linked =
        route->request.op == KV_OP_LINK ? router_shard(route->router, route->target_at) : NULL;
    if (reply->kind == KV_REPLY_ATTR)
        route_learn(linked ? linked : shard, reply->attr.id);
    for (size_t i = 0; reply->kind == KV_REPLY_ENTRIES && reply->shape != KV_ENTRY_NAME && i < reply->count; i++)
        route_learn(shard, reply->entries[i].attr.id);
    for (size_t i = 0; reply->touched && i < reply->touched_count; i++)
        if (reply->touched[i].mode)
            route_learn(shard, reply->touched[i].id);
}

static void detour(struct route *route, const struct kv_reply *reply)
{
    struct kv_request *request = &route->request;
    struct kv_ref *node = request->node_count ? (struct kv_ref *)(route + 1) : &request->node;
    route->changed.len = 0;
    if (++route->detours > SYMLINK_DEPTH_MAX) {
        route_fail(route, -ELOOP, "%s: %s", kv_op_info(request->op)->name, error_text(-ELOOP));
    } else if (buf_append(&route->changed, reply->primary.data, reply->primary.len) < 0) {
        route_fail(route, -ENOMEM, "no memory for the request");
    } else {
        leave_lanes(route);
        *node = kv_ref_key(buf_bytes(&route->changed));
        lanes_find(&route->lanes, &route->request);
        route_again(route);
    }
}

static void moved(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    const struct kv_ref *node = route_node(&route->request);
    bool is_known = router->map && reply->stamp <= router->map->version;
    lanes_set_careful(route->router->lanes, &route->lanes, true);
    if (node && ref_goes_by_id(node))
        places_remove(&router->places, places_find(&router->places, node->id));
    if (is_known && route->request.op == KV_OP_MSET && !(route->request.options & KV_OPT_SPLIT) &&
        keys_are_spread(route))
        keys_refuse(route);
    else if (is_known && !route->redirects++ && route_destination(route) != route->at)
        route_again(route);
    else
        route_again_later(route, route->at, reply);
}

/* May another shard have the node? Independent nodes, and one that has left its cluster, send no stamps. */
static bool is_to_seek(const struct route *route, const struct kv_reply *reply)
{
    const struct router *router = route->router;
    if (reply->error != -ESTALE || !route->at)
        return false;
    return reply->stamp || (router->map && (router->map->cluster ? !route->at->in_map : router->map->shard_count > 1));
}

static void taken_back(struct route *route)
{
    if (route->is_uncertain)
        route_fail(route, KV_UNCERTAIN, "shard %u has left the cluster: the change may or may not have happened",
                   route->at->number);
    else if (route->pinned)
        fail_as_removed(route);
    else
        route_again(route);
}

/* An attempt has ended. */
static void judge(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    bool stamped = reply->error && reply->stamp;
    dequeue(route);
    if (route->at && !stamped)
        learn(route, reply);
    if (route->taken_back && reply->error == KV_MOVED && !stamped) {
        taken_back(route);
    } else if (route->waited_for && reply->error == -ETIMEDOUT) {
        fail_as_overdue(route);
    } else if (route->pinned || (!route->call && !route->parent)) {
        if (stamped && route->at && reply->error != -ESTALE)
            router_heard_of(route->at, reply->stamp);
        route_finish(route, reply);
    } else if (route->request.node_count > 1 && stamped && (reply->error == KV_DETOUR || reply->error == -ESTALE)) {
        route->singly = true;
        route_again(route);
    } else if (is_to_seek(route, reply)) {
        lanes_use(route->router->lanes, &route->lanes, LANE_HELD, 0);
        seek_start(route);
    } else if (stamped && reply->error == KV_DETOUR) {
        detour(route, reply);
    } else if (stamped && (reply->error == KV_MOVED || reply->error == KV_CROSSSLOT)) {
        moved(route, reply);
    } else if (reply->error == -ECONNREFUSED && router_in_cluster(router) && is_unsent(route) && !route->rechecked) {
        route->rechecked = true; /* the shard may have been removed since the map was read */
        router_refresh(router, 0);
        route->redirects = 16;
        route_again_later(route, NULL, reply);
    } else if (!reply->error && reply->kind == KV_REPLY_ATTR && reply->attr.id == ROOT_ID) {
        route->request = (struct kv_request){.op = KV_OP_STAT, .options = route->request.options & KV_OPT_LEASE};
        leave_lanes(route); /* by ".." or a symlink: one shard's part is not the root */
        lanes_find(&route->lanes, &route->request);
        route_again(route);
    } else {
        lanes_set_careful(route->router->lanes, &route->lanes, false);
        route_finish(route, reply);
    }
}

static void on_leg(struct kv_call *leg, const struct kv_reply *reply) { judge((struct route *)leg, reply); }

/* --- ending early ----------------------------------------------------------------------------------------------- */

static struct backend *backend_of(const struct route *route)
{
    return route->at ? route->at->backend : route->router->watcher;
}

void route_end(struct route *route, int code)
{
    struct route *part;
    if (route->ending || route->state == ROUTE_DONE)
        return;
    route->ending = code;
    deadline_stop(route);
    if (route->state == ROUTE_SENT && !route->taken_back && !route->router->closing)
        backend_cancel(backend_of(route), &route->leg, code);
    else if (route->state == ROUTE_HELD)
        fail_as_ended(route);
    else if (route->state == ROUTE_PARENT)
        TAILQ_FOREACH(part, &route->parts, sibling)
            route_end(part, code);
}

void route_take_back(struct route *route, bool anyway)
{
    if (route->ending || route->taken_back)
        return;
    if (!anyway && (route->pinned || !route_may_go_elsewhere(route) || route_destination(route) == route->at))
        return;
    route->taken_back = true;
    route->is_uncertain = !route_may_go_elsewhere(route); /* the shard may connect before the backend reports */
    backend_cancel(route->at->backend, &route->leg, KV_MOVED);
}

void route_withdraw(struct route *route)
{
    route->withdrawn = true;
    if (route->state == ROUTE_SENT && !route->ending && !route->taken_back)
        backend_withdraw(backend_of(route), &route->leg);
    else if (route->state == ROUTE_HELD || (route->state == ROUTE_PARENT && route->lanes.use == LANE_HELD))
        route_end(route, -EINTR); /* no shard has the request: it waits, or its node is being sought */
}

/* --- calls ------------------------------------------------------------------------------------------------------ */

static void give_call(struct route *route, struct kv_call *call, int64_t deadline_ms)
{
    route->call = call;
    route->leg.patient = call->patient;
    route->router->call_count++;
    call->backend_state = route;
    deadline_start(route, deadline_ms);
    if (route->request.op == KV_OP_LOCK) /* a lock goes along with its file, to a session that must be connected */
        router_connect_all(route->router);
}

void route_start(struct route *route, struct kv_call *call, struct router_shard *pinned)
{
    give_call(route, call, 0);
    if (pinned)
        pin(route, pinned);
    route_admit(route);
}

struct kv_call *route_adopt(struct route *route, struct kv_call *call, const struct router_adoption *adoption)
{
    give_call(route, call, adoption->deadline_ms);
    route->withdrawn = adoption->withdrawn;
    if (!adoption->stays) {
        route_admit(route);
        return NULL;
    }
    mark_sent(route, route->router->origin);
    route->ups = UINT32_MAX;
    return &route->leg;
}

/* --- time ------------------------------------------------------------------------------------------------------- */

/* While a shard has a request that may take long, its backend minds the deadline. */
static void expire(struct router *router, int64_t now_ms)
{
    struct route *route;
    while ((route = TAILQ_FIRST(&router->deadlines)) && route->deadline_ms <= now_ms) {
        deadline_stop(route);
        if (route->state != ROUTE_SENT || !route_takes_long(&route->request))
            route_end(route, -ETIMEDOUT);
    }
    if (route)
        router_wake_by(router, route->deadline_ms);
}

/* Only those that are ready now: a callback may add more without end. */
static void look_at_ready(struct router *router)
{
    size_t count = 0;
    struct route *route;
    TAILQ_FOREACH(route, &router->ready, queue)
        count++;
    while (count-- && (route = TAILQ_FIRST(&router->ready)))
        if (route->is_final)
            route_finish(route, &route->answer.reply);
        else
            judge(route, &route->answer.reply);
}

/* A callback may end any other parent, so each search begins anew. */
static void call_due_parents(struct router *router, int64_t now_ms)
{
    struct route *route = TAILQ_FIRST(&router->timed);
    while (route) {
        if (route->due_ms > now_ms || route->sequence > router->tick_sequence) {
            router_wake_by(router, route->due_ms);
            route = TAILQ_NEXT(route, queue);
            continue;
        }
        dequeue(route);
        route->state = ROUTE_PARENT;
        route->on_part(route, NULL);
        route = TAILQ_FIRST(&router->timed);
    }
}

/* All held routes leave their lanes, and come back in order as if they were new. */
static void admit_held(struct router *router)
{
    struct route_list held = TAILQ_HEAD_INITIALIZER(held);
    struct route *route;
    TAILQ_CONCAT(&held, &router->held, queue);
    TAILQ_FOREACH(route, &held, queue)
        lanes_use(route->router->lanes, &route->lanes, LANE_NONE, 0);
    while ((route = TAILQ_FIRST(&held))) {
        TAILQ_REMOVE(&held, route, queue);
        route->state = ROUTE_NEW;
        route_admit(route);
    }
}

void routes_tick(struct router *router)
{
    int64_t now_ms = router_now_ms(router);
    router->tick_sequence = router->sequence;
    expire(router, now_ms);
    look_at_ready(router);
    call_due_parents(router, now_ms);
    admit_held(router);
}

void routes_close(struct router *router)
{
    static const struct kv_reply cancelled = {.error = -ECANCELED};
    struct route *route;
    router->closing = true;
    while ((route = TAILQ_FIRST(&router->routes))) {
        route->on_done = NULL;
        route_finish(route, &cancelled);
    }
}
