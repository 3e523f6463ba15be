#include "kvcore/base/check.h"
#include "kvcore/base/utf8.h"
#include "kvcore/base/zero.h"
#include "kvcore/client/route/router_internal.h"
#include "kvcore/client/route/subtree_root.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/*
 * Takes one routed request from submit to reply: sends it to a shard, follows redirects, and enforces its deadline.
 * router_internal.h has the state diagram.
 */
enum { REDIRECT_WAIT_MAX_MS = 64 }; /* the delay after an unhelpful redirect doubles from 1 ms up to this */

static void on_shard_reply(struct kv_call *call, const struct kv_reply *reply);

/* --- lifecycle --- */

static void assign_queues(struct route *route)
{
    order_queue_assign(&route->queues, router_spreads(route->router), &route->request);
}

/* A single allocation holds the route, then its refs, values, positions and queue indexes, then all byte strings. */
struct route *route_new(struct router *router, struct route *parent, const struct kv_request *request)
{
    size_t count = request->inode_count;
    size_t arrays = count * (sizeof(struct kv_ref) + sizeof(struct bytes) + sizeof(uint32_t));
    size_t queues = (count + 2) * sizeof(uint16_t), bytes = arrays + queues + route_request_bytes(request);
    struct route *route = malloc(sizeof *route + bytes);
    if (!route)
        return NULL;
    struct kv_ref *refs = (struct kv_ref *)(route + 1);
    struct bytes *values = (struct bytes *)(refs + count);
    uint32_t *positions = (uint32_t *)(values + count);
    zero_struct(route, sizeof *route);
    route->shard_call.on_reply = on_shard_reply;
    route->shard_call.no_deadline = parent && parent->shard_call.no_deadline;
    route->router = router;
    route->request = *request;
    route->sequence = parent ? parent->sequence : ++router->sequence;
    route->parent = parent;
    route->queues.indexes = (uint16_t *)(positions + count);
    route->positions = positions;
    route->bytes = parent ? 0 : bytes;
    route_request_copy(&route->request, refs, values, (char *)route->queues.indexes + queues);
    assign_queues(route);
    TAILQ_INIT(&route->subrequests);
    TAILQ_INSERT_TAIL(parent ? &parent->subrequests : &router->routes, route, sibling);
    if (parent)
        parent->outstanding++;
    router->request_bytes += route->bytes;
    return route;
}

static void pin(struct route *route, struct router_shard *shard)
{
    route->pinned = shard;
    route->queues.count = 0;
}

struct route *route_send_internal(struct router_shard *shard, const struct kv_request *request,
                                  void (*on_done)(struct route *route, const struct kv_reply *reply), int64_t due_ms)
{
    struct route *route = shard->router->stopped ? NULL : route_new(shard->router, NULL, request);
    if (!route)
        return NULL;
    route->shard_call.no_deadline = true;
    route->on_done = on_done;
    route->due_ms = due_ms;
    pin(route, shard);
    route_admit(route);
    return route;
}

/* Removes the route from the list that belongs to its state. */
static void dequeue(struct route *route)
{
    struct router *router = route->router;
    if (route->state == ROUTE_BLOCKED) {
        TAILQ_REMOVE(&router->blocked, route, by_state);
    } else if (route->state == ROUTE_READY) {
        TAILQ_REMOVE(&router->ready, route, by_state);
    } else if (route->state == ROUTE_PARENT && route->due_ms) {
        TAILQ_REMOVE(&router->timed, route, by_state);
        route->due_ms = 0;
    } else if (route->state == ROUTE_SENT && route->shard) {
        TAILQ_REMOVE(&route->shard->in_flight, route, by_state);
        if (--route->shard->in_flight_count == 0 && !route->shard->in_map)
            router_wake_soon(router);
    }
    route->state = ROUTE_NEW;
}

static void deadline_start(struct route *route, int64_t deadline_ms)
{
    struct router *router = route->router;
    if (!route->call || route->call->no_deadline || !router->options.timeout_ms || route->deadline_ms)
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

void route_restart_deadline(struct route *route)
{
    deadline_stop(route);
    deadline_start(route, 0);
}

/* The route must not be in any list. */
static void route_free(struct route *route)
{
    route_drop_subrequests(route);
    route->router->request_bytes -= route->bytes;
    if (route->result.items || route->result.bytes.data)
        reply_copy_close(&route->result);
    buf_close(&route->rewritten);
    free(route);
}

void route_leave_queues(struct route *route)
{
    struct router *router = route->router;
    if (route->queues.state != ORDER_NONE && order_queue_has_blocked(router->queues, &route->queues))
        router_wake_soon(router);
    order_queue_set_state(router->queues, &route->queues, ORDER_NONE, 0);
}

/* A subrequest that is in flight lives on until its backend has completed it. */
void route_drop_subrequests(struct route *parent)
{
    struct route *sub;
    while ((sub = TAILQ_FIRST(&parent->subrequests))) {
        TAILQ_REMOVE(&parent->subrequests, sub, sibling);
        sub->parent = NULL;
        if (sub->state == ROUTE_SENT) {
            TAILQ_INSERT_TAIL(&parent->router->routes, sub, sibling);
            route_cancel(sub, -EINTR);
            continue;
        }
        dequeue(sub);
        route_leave_queues(sub);
        route_free(sub);
    }
    parent->outstanding = 0;
}

static void finish_subrequest(struct route *sub, const struct kv_reply *reply)
{
    struct route *parent = sub->parent;
    if (reply != &sub->result.reply)
        reply_copy_set(&sub->result, reply);
    sub->result.reply.primary = (struct bytes){0};
    route_drop_subrequests(sub);
    sub->state = ROUTE_DONE;
    parent->outstanding--;
    if (parent->cancel_code && sub->result.reply.error == parent->cancel_code)
        route_finish(parent, &sub->result.reply); /* its message identifies the shard */
    else
        parent->on_subrequest(parent, sub);
}

void route_finish(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    struct kv_reply partial;
    if (reply->error && route->written_at) {
        partial = (struct kv_reply){0};
        kv_reply_fail(&partial, reply->error, "some shards may lack the change, so repeat it: %s",
                      reply->text[0] ? reply->text : error_text(reply->error));
        partial.cause = reply->cause;
        reply = &partial;
    }
    dequeue(route);
    route_leave_queues(route);
    if (route->parent) {
        finish_subrequest(route, reply);
        return;
    }
    deadline_stop(route);
    TAILQ_REMOVE(&router->routes, route, sibling);
    router->call_count -= route->call != NULL;
    if (route->call && router->root) {
        struct kv_reply shown = *reply;
        subtree_root_reply(router->root, &shown);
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
    reply_copy_set(&route->result, reply);
    route->result.reply.primary = (struct bytes){0};
    if (reply->error && buf_append(&route->result.bytes, reply->primary.data, reply->primary.len) == 0)
        route->result.reply.primary = buf_bytes(&route->result.bytes);
    route->state = ROUTE_READY;
    TAILQ_INSERT_TAIL(&route->router->ready, route, by_state);
    router_wake_soon(route->router);
}

void route_finish_soon(struct route *route, const struct kv_reply *reply)
{
    make_ready(route, reply);
    route_drop_subrequests(route);
    route->shard = NULL;
    route->is_final = true;
}

void route_fail(struct route *route, int code, const char *format, ...)
{
    struct kv_reply reply = {.error = code};
    va_list args;
    va_start(args, format);
    vsnprintf(reply.text, sizeof reply.text, format, args);
    va_end(args);
    utf8_escape_message(reply.text, sizeof reply.text);
    route_finish_soon(route, &reply);
}

/* --- subrequests --- */

bool route_add_subrequest(struct route *parent, const struct kv_request *request, struct router_shard *shard)
{
    struct route *sub = route_new(parent->router, parent, request);
    if (!sub)
        route_fail(parent, -ENOMEM, "out of memory for the request");
    else if (shard)
        pin(sub, shard);
    else
        sub->queues.count = 0; /* it must not wait for requests that were submitted after its parent */
    return sub;
}

static void fail_as_cancelled(struct route *route);

void route_await_subrequests(struct route *parent, route_on_subrequest *on_subrequest, int64_t due_ms)
{
    struct router *router = parent->router;
    struct route *sub;
    if (parent->cancel_code) {
        fail_as_cancelled(parent);
        return;
    }
    dequeue(parent);
    parent->state = ROUTE_PARENT;
    parent->on_subrequest = on_subrequest;
    parent->invalidations = router->invalidations;
    parent->due_ms = due_ms;
    if (due_ms) {
        TAILQ_INSERT_TAIL(&router->timed, parent, by_state);
        router_wake_by(router, due_ms);
    }
    TAILQ_FOREACH(sub, &parent->subrequests, sibling)
        if (sub->state == ROUTE_NEW)
            route_admit(sub);
}

const struct kv_reply *route_subrequest_error(const struct route *parent)
{
    const struct route *sub;
    TAILQ_FOREACH(sub, &parent->subrequests, sibling)
        if (sub->state == ROUTE_DONE && sub->result.reply.error)
            return &sub->result.reply;
    return NULL;
}

/* --- sending ---------------------------------------------------------------------------------------------------- */

static void block(struct route *route)
{
    struct router *router = route->router;
    struct route *before = TAILQ_LAST(&router->blocked, route_list);
    while (before && before->sequence > route->sequence)
        before = TAILQ_PREV(before, route_list, by_state);
    if (before)
        TAILQ_INSERT_AFTER(&router->blocked, before, route, by_state);
    else
        TAILQ_INSERT_HEAD(&router->blocked, route, by_state);
    route->state = ROUTE_BLOCKED;
    order_queue_set_state(route->router->queues, &route->queues, ORDER_BLOCKED, 0);
    if (route->due_ms)
        router_wake_by(router, route->due_ms);
}

static void mark_sent(struct route *route, struct router_shard *shard)
{
    route->state = ROUTE_SENT;
    route->shard = shard;
    route->invalidations = route->router->invalidations;
    route->parts_cached = route->router->parts_cached;
    route->is_rerouting = false;
    if (!shard)
        return;
    route->connects = backend_connected(shard->backend) ? UINT32_MAX : shard->connects;
    TAILQ_INSERT_TAIL(&shard->in_flight, route, by_state);
    shard->in_flight_count++;
    order_queue_set_state(route->router->queues, &route->queues, ORDER_IN_FLIGHT, route->shard->number);
}

static void submit(struct route *route, struct router_shard *shard, const struct kv_request *request)
{
    mark_sent(route, shard);
    const struct kv_reply *reply =
        backend_submit(shard ? shard->backend : route->router->watch_backend, request, &route->shard_call);
    if (reply)
        make_ready(route, reply);
}

/* Fails a pinned route. The routing version in the error makes the submitter check the map again. */
static void fail_as_removed(struct route *route)
{
    struct kv_reply reply = {0};
    kv_reply_fail(&reply, KV_MOVED, "there is no shard %u", route->pinned->number);
    reply.routing_version = route->router->map->version;
    route_finish_soon(route, &reply);
}

static void fail_as_overdue(struct route *route)
{
    const struct map_shard *entry = slot_map_shard(route->router->map, route->overdue_shard);
    route_fail(route, -ETIMEDOUT, "shard %u (%s) has not replied for %g s", route->overdue_shard,
               entry ? entry->addresses : "removed", route->router->options.root_wait_ms / 1000.0);
}

/* Returns whether this is a stat that may lead to a divided directory indirectly, so that it needs the option `map`. */
static bool may_reach_divided_dir(const struct route *route)
{
    const struct kv_request *request = &route->request;
    return request->op == KV_OP_STAT && !route->pinned &&
           (request->options & KV_OPT_MAP || route->router->map->spreads.count) &&
           (route->redirects || request->options & KV_OPT_PARENT);
}

static void send_to(struct route *route, struct router_shard *shard)
{
    struct router *router = route->router;
    route->overdue_shard = partial_overdue_shard(route, shard);
    if (route->overdue_shard) {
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
        router_wake_by(router, router->fetch.due_ms); /* a newer map may have another route */
    if (!route->request.inode_count)
        keyless_on_send(route, shard);
    const struct kv_ref *target = route->pinned ? NULL : route_target(&route->request);
    if (may_reach_divided_dir(route)) {
        route->request.options |= KV_OPT_MAP;
        route->request.map_version = router->map->version;
    }
    if (!target && !(route->request.options & KV_OPT_SPLIT)) {
        submit(route, shard, &route->request);
        return;
    }
    struct kv_request request = route->request;
    request.options &= ~(KV_OPT_SPLIT | KV_OPT_SHARD);
    route->target_shard = request.shard = target ? route_shard_of(router, target)->number : shard->number;
    if (request.shard != shard->number && !router_in_cluster(router)) {
        route_fail(route, -EXDEV, "%s: the two keys are on different nodes; a {tag} in both names keeps them together",
                   kv_op_info(request.op)->name);
        return;
    }
    if (request.shard != shard->number && ref_has_id(target))
        request.options |= kv_op_info(request.op)->options & KV_OPT_SHARD;
    submit(route, shard, &request);
}

static void fail_as_cancelled(struct route *route)
{
    const char *last = route->result.reply.text;
    if (route->cancel_code != -ETIMEDOUT)
        route_fail(route, route->cancel_code, "%s", "");
    else if (!route->router->map)
        route_fail(route, -ETIMEDOUT, "timed out: the slot map could not be read");
    else if (last[0])
        route_fail(route, -ETIMEDOUT, "timed out: no shard accepted the request; last error: %s", last);
    else
        route_fail(route, -ETIMEDOUT, "timed out: earlier requests for the same key are still outstanding");
}

void route_admit(struct route *route)
{
    struct router *router = route->router;
    CHECK(route->state == ROUTE_NEW && route->queues.state == ORDER_NONE);
    if (route->due_ms && route->due_ms <= router_now_ms(router))
        route->due_ms = 0;
    if (route->cancel_code) {
        fail_as_cancelled(route);
    } else if (route->due_ms || (!router->map && !(route->pinned && route->pinned->backend))) {
        block(route);
    } else if (route->pinned) {
        send_to(route, route->pinned);
    } else if (route->request.op == KV_OP_WATCH && router->watch_backend &&
               (router->map->cluster || router->map->shard_count > 1)) {
        submit(route, NULL, &route->request);
    } else if (route->queues.count ? !keys_begin(route) : !session_mux_begin(route)) {
        struct router_shard *shard = route_destination(route);
        if (!order_queue_allows(route->router->queues, &route->queues, shard->number))
            block(route);
        else if (!route_dir_begin(route) && !all_begin(route))
            send_to(route, shard);
    }
}

/* Earlier routes may be blocked too, so the route is readmitted only by a tick, which processes them all in order. */
static void block_until(struct route *route, int64_t due_ms)
{
    dequeue(route);
    route_drop_subrequests(route);
    route->due_ms = due_ms;
    if (route->withdrawn && !route->cancel_code)
        route->cancel_code = -EINTR;
    deadline_start(route, 0);
    block(route);
    router_wake_soon(route->router);
}

void route_retry(struct route *route) { block_until(route, 0); }

static int64_t redirect_wait_ms(struct route *route)
{
    int64_t wait_ms = route->redirects < 16 ? 1 << route->redirects++ : REDIRECT_WAIT_MAX_MS;
    return wait_ms < REDIRECT_WAIT_MAX_MS ? wait_ms : REDIRECT_WAIT_MAX_MS;
}

void route_retry_later(struct route *route, struct router_shard *shard, const struct kv_reply *reply)
{
    if (reply != &route->result.reply)
        memcpy(route->result.reply.text, reply->text, sizeof reply->text);
    if (shard && reply->routing_version && reply->error != -ESTALE)
        router_hint_map(shard, reply->routing_version);
    block_until(route, router_now_ms(route->router) + redirect_wait_ms(route));
}

void route_recheck(struct route *route, const struct kv_reply *reply)
{
    route->rechecked = true;
    router_refresh(route->router, 0);
    route->redirects = 16;
    route_retry_later(route, NULL, reply);
}

static void requeue_all(struct route_list *routes)
{
    struct route *route;
    TAILQ_FOREACH(route, routes, sibling) {
        enum order_state state = route->queues.state;
        requeue_all(&route->subrequests);
        if (!route->queues.count)
            continue;
        order_queue_set_state(route->router->queues, &route->queues, ORDER_NONE, 0);
        assign_queues(route);
        order_queue_set_state(route->router->queues, &route->queues, state, route->shard ? route->shard->number : 0);
    }
}

/* A key may have changed its owner between the two maps although its new slot has not. */
void routes_requeue(struct router *router)
{
    requeue_all(&router->routes);
    for (unsigned i = 0; i < ORDER_QUEUES; i++)
        router->queues[i].serialized = true;
}

/* --- replies --- */

/* Returns whether the backend has had no connection since the route was submitted to it. */
static bool is_unsent(const struct route *route) { return route->shard && route->connects == route->shard->connects; }

bool route_can_reroute(const struct route *route)
{
    return is_unsent(route) || route->suits_any_shard || !(kv_op_info(route->request.op)->flags & KV_OP_W);
}

static void record_reply(struct route *route, const struct kv_reply *reply)
{
    struct router_shard *shard = route->shard;
    route_dir_record_reply(shard, route, reply);
    if (reply->error)
        return;
    session_mux_record_hold(shard, route->request.op, reply);
    const struct router_shard *linked =
        route->request.op == KV_OP_LINK ? router_shard(route->router, route->target_shard) : NULL;
    if (reply->kind == KV_REPLY_ATTR)
        route_record_location(linked ? linked : shard, reply->attr.id);
    /* After a short listing, a caller looks a name up before it uses the id. */
    bool lists_inodes =
        reply->kind == KV_REPLY_ENTRIES && reply->shape != KV_ENTRY_NAME && !(route->request.options & KV_OPT_SHORT);
    for (size_t i = 0; i < (lists_inodes ? reply->count : reply->descendant_count); i++)
        route_record_location(shard, reply->entries[i].attr.id);
    for (size_t i = 0; reply->post_op_attrs && i < reply->post_op_count; i++)
        if (reply->post_op_attrs[i].mode)
            route_record_location(shard, reply->post_op_attrs[i].id);
}

static void follow_symlink(struct route *route, const struct kv_reply *reply)
{
    struct kv_request *request = &route->request;
    struct kv_ref *inode = request->inode_count ? (struct kv_ref *)(route + 1) : &request->inode;
    route->rewritten.len = 0;
    if (++route->symlinks > SYMLINK_DEPTH_MAX) {
        route_fail(route, -ELOOP, "%s: %s", kv_op_info(request->op)->name, error_text(-ELOOP));
    } else if (buf_append(&route->rewritten, reply->primary.data, reply->primary.len) < 0) {
        route_fail(route, -ENOMEM, "out of memory for the request");
    } else {
        route_leave_queues(route);
        *inode = kv_ref_key(buf_bytes(&route->rewritten));
        assign_queues(route);
        route_retry(route);
    }
}

static void handle_moved(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    const struct kv_ref *inode = route_inode(&route->request);
    bool is_known = router->map && reply->routing_version <= router->map->version;
    order_queue_serialize(route->router->queues, &route->queues, true);
    route->has_crossslot |= reply->error == KV_CROSSSLOT;
    if (inode && ref_has_id(inode))
        id_shard_map_remove(&router->locations, id_shard_map_find(&router->locations, inode->id));
    if (is_known && route->request.op == KV_OP_MSET && !(route->request.options & KV_OPT_SPLIT) &&
        keys_are_spread(route))
        keys_reject(route);
    else if (is_known && !route->redirects++ && route_destination(route) != route->shard)
        route_retry(route);
    else
        route_retry_later(route, route->shard, reply);
}

/* Returns whether another shard may have the inode. Independent nodes, and a node that has left its cluster, send no
 * routing version. */
static bool should_locate(const struct route *route, const struct kv_reply *reply)
{
    const struct router *router = route->router;
    if (reply->error != -ESTALE || !route->shard)
        return false;
    return reply->routing_version ||
           (router->map && (router->map->cluster ? !route->shard->in_map : router->map->shard_count > 1));
}

static void finish_reroute(struct route *route)
{
    if (route->is_uncertain)
        route_fail(route, KV_UNCERTAIN, "shard %u has left the cluster: the write may or may not have been executed",
                   route->shard->number);
    else if (route->pinned)
        fail_as_removed(route);
    else
        route_retry(route);
}

/* The result is one part of a divided directory: the request reached it by ".." or a symlink, or was sent under an
 * older map. A write must not be repeated, and its post-op attributes cannot be kept, so its result only loses the
 * lease. */
static void merge_result(struct route *route, const struct kv_reply *reply)
{
    struct kv_request *request = &route->request;
    if (reply->has_post_op && reply->attr.id != ROOT_ID) {
        struct kv_reply unleased = *reply;
        unleased.attr.leased = unleased.attr.no_xattrs = false;
        route_finish(route, &unleased);
        return;
    }
    bool is_lookup = request->op == KV_OP_STAT && request->inode.kind == KV_REF_NAME &&
                     !(request->options & KV_OPT_PARENT) && route->router->map &&
                     route_dir_by_ref(route->router, &request->inode);
    *request = (struct kv_request){.op = KV_OP_STAT,
                                   .inode = is_lookup ? request->inode : kv_ref_id(reply->attr.id),
                                   .options = request->options & KV_OPT_LEASE};
    route_leave_queues(route);
    assign_queues(route);
    route_retry(route);
}

/* Handles the reply to an attempt: finishes the route, or retries it. */
static void handle_reply(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    bool has_version = reply->error && reply->routing_version;
    dequeue(route);
    if (route->shard && !has_version)
        record_reply(route, reply);
    if (route->is_rerouting && reply->error == KV_MOVED && !has_version) {
        finish_reroute(route);
    } else if (route->overdue_shard && reply->error == -ETIMEDOUT) {
        fail_as_overdue(route);
    } else if (route->pinned || (!route->call && !route->parent)) {
        if (has_version && route->shard && reply->error != -ESTALE)
            router_hint_map(route->shard, reply->routing_version);
        route_finish(route, reply);
    } else if (route->request.inode_count > 1 && has_version &&
               (reply->error == KV_DETOUR || reply->error == -ESTALE)) {
        route->split_each_key = true;
        route_retry(route);
    } else if (should_locate(route, reply)) {
        order_queue_set_state(route->router->queues, &route->queues, ORDER_BLOCKED, 0);
        locate_start(route);
    } else if (has_version && reply->error == KV_DETOUR) {
        follow_symlink(route, reply);
    } else if (has_version && (reply->error == KV_MOVED || reply->error == KV_CROSSSLOT)) {
        handle_moved(route, reply);
    } else if (reply->error == -ECONNREFUSED && router_in_cluster(router) && is_unsent(route) && !route->rechecked) {
        route_recheck(route, reply); /* the shard may have been removed since the map was read */
    } else if (!reply->error && reply->kind == KV_REPLY_ATTR && route_dir_by_id(router, reply->attr.id)) {
        merge_result(route, reply);
    } else {
        order_queue_serialize(route->router->queues, &route->queues, false);
        route_finish(route, reply);
    }
}

static void on_shard_reply(struct kv_call *call, const struct kv_reply *reply)
{
    handle_reply((struct route *)call, reply);
}

/* --- cancellation --- */

static struct backend *backend_of(const struct route *route)
{
    return route->shard ? route->shard->backend : route->router->watch_backend;
}

void route_cancel(struct route *route, int code)
{
    struct route *sub;
    if (route->cancel_code || route->state == ROUTE_DONE)
        return;
    route->cancel_code = code;
    deadline_stop(route);
    if (route->state == ROUTE_SENT && !route->is_rerouting && !route->router->closing)
        backend_cancel(backend_of(route), &route->shard_call, code);
    else if (route->state == ROUTE_BLOCKED)
        fail_as_cancelled(route);
    else if (route->state == ROUTE_PARENT)
        TAILQ_FOREACH(sub, &route->subrequests, sibling)
            route_cancel(sub, code);
}

void route_reroute(struct route *route, bool force)
{
    if (route->cancel_code || route->is_rerouting)
        return;
    if (!force && (route->pinned || !route_can_reroute(route) || route_destination(route) == route->shard))
        return;
    route->is_rerouting = true;
    route->is_uncertain = !route_can_reroute(route); /* the shard may connect before the backend reports */
    backend_cancel(route->shard->backend, &route->shard_call, KV_MOVED);
}

void route_withdraw(struct route *route)
{
    route->withdrawn = true;
    if (route->state == ROUTE_SENT && !route->cancel_code && !route->is_rerouting)
        backend_withdraw(backend_of(route), &route->shard_call);
    else if (route->state == ROUTE_BLOCKED || (route->state == ROUTE_PARENT && route->queues.state == ORDER_BLOCKED))
        route_cancel(route, -EINTR); /* no shard has the request: it is blocked, or its inode is being located */
}

/* --- calls ------------------------------------------------------------------------------------------------------ */

static void attach_call(struct route *route, struct kv_call *call, int64_t deadline_ms)
{
    route->call = call;
    route->shard_call.no_deadline = call->no_deadline;
    route->router->call_count++;
    call->backend_state = route;
    deadline_start(route, deadline_ms);
    if (route->request.op == KV_OP_LOCK) /* a lock migrates with its file, to a session that must be connected */
        router_connect_all(route->router);
}

void route_start(struct route *route, struct kv_call *call, struct router_shard *pinned)
{
    attach_call(route, call, 0);
    if (pinned)
        pin(route, pinned);
    route_admit(route);
}

struct kv_call *route_adopt(struct route *route, struct kv_call *call, const struct router_adoption *adoption)
{
    attach_call(route, call, adoption->deadline_ms);
    route->withdrawn = adoption->withdrawn;
    if (!adoption->is_sent) {
        route_admit(route);
        return NULL;
    }
    mark_sent(route, route->router->origin);
    route->connects = UINT32_MAX;
    return &route->shard_call;
}

/* --- timers --- */

/* While a request that may block is at a shard, the shard's backend enforces the deadline. */
static void expire(struct router *router, int64_t now_ms)
{
    struct route *route;
    while ((route = TAILQ_FIRST(&router->deadlines)) && route->deadline_ms <= now_ms) {
        deadline_stop(route);
        if (route->state != ROUTE_SENT || !route_may_block(&route->request))
            route_cancel(route, -ETIMEDOUT);
    }
    if (route)
        router_wake_by(router, route->deadline_ms);
}

/* Processes only the routes that are ready now, because callbacks could add more indefinitely. */
static void process_ready(struct router *router)
{
    size_t count = 0;
    struct route *route;
    TAILQ_FOREACH(route, &router->ready, by_state)
        count++;
    while (count-- && (route = TAILQ_FIRST(&router->ready)))
        if (route->is_final)
            route_finish(route, &route->result.reply);
        else
            handle_reply(route, &route->result.reply);
}

/* A callback may finish any other parent, so the scan restarts after each one. */
static void call_due_parents(struct router *router, int64_t now_ms)
{
    struct route *route = TAILQ_FIRST(&router->timed);
    while (route) {
        if (route->due_ms > now_ms || route->sequence > router->tick_sequence) {
            router_wake_by(router, route->due_ms);
            route = TAILQ_NEXT(route, by_state);
            continue;
        }
        dequeue(route);
        route->state = ROUTE_PARENT;
        route->on_subrequest(route, NULL);
        route = TAILQ_FIRST(&router->timed);
    }
}

/* Takes all blocked routes out of their ordering queues, and readmits them in order of submission. */
static void admit_blocked(struct router *router)
{
    struct route_list blocked = TAILQ_HEAD_INITIALIZER(blocked);
    struct route *route;
    TAILQ_CONCAT(&blocked, &router->blocked, by_state);
    TAILQ_FOREACH(route, &blocked, by_state)
        order_queue_set_state(route->router->queues, &route->queues, ORDER_NONE, 0);
    while ((route = TAILQ_FIRST(&blocked))) {
        TAILQ_REMOVE(&blocked, route, by_state);
        route->state = ROUTE_NEW;
        route_admit(route);
    }
}

void routes_tick(struct router *router)
{
    int64_t now_ms = router_now_ms(router);
    router->tick_sequence = router->sequence;
    expire(router, now_ms);
    process_ready(router);
    call_due_parents(router, now_ms);
    admit_blocked(router);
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
