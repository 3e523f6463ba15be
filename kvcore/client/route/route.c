/* The lifecycle of a route: creation, deadline, subrequests, cancellation and final reply. Sends nothing. */
#include "kvcore/base/utf8.h"
#include "kvcore/base/zero.h"
#include "kvcore/client/route/router_internal.h"
#include "kvcore/client/route/subtree_root.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

/* --- lifecycle --- */

/* A single allocation holds the route, then its refs, values and queue indexes, then all byte strings. */
struct route *route_new(struct router *router, struct route *parent, const struct kv_request *request)
{
    size_t count = request->inode_count;
    size_t arrays = count * (sizeof(struct kv_ref) + sizeof(struct bytes));
    size_t queues = (count + 2) * sizeof(uint16_t), bytes = arrays + queues + route_request_bytes(request);
    struct route *route = malloc(sizeof *route + bytes);
    if (!route)
        return NULL;
    struct kv_ref *refs = (struct kv_ref *)(route + 1);
    struct bytes *values = (struct bytes *)(refs + count);
    zero_struct(route, sizeof *route);
    route->shard_call.no_deadline = parent && parent->shard_call.no_deadline;
    route->shard_call.fails_in_outage = parent && parent->shard_call.fails_in_outage;
    route->router = router;
    route->request = *request;
    route->sequence = parent ? parent->sequence : ++router->sequence;
    route->parent = parent;
    route->queues.indexes = (uint16_t *)(values + count);
    route->bytes = parent ? 0 : bytes;
    route_request_copy(&route->request, refs, values, (char *)route->queues.indexes + queues);
    route_assign_queues(route);
    TAILQ_INIT(&route->subrequests);
    TAILQ_INSERT_TAIL(parent ? &parent->subrequests : &router->routes, route, sibling);
    if (parent)
        parent->outstanding++;
    router->request_bytes += route->bytes;
    return route;
}

void route_dequeue(struct route *route)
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

void route_start_deadline(struct route *route, int64_t deadline_ms)
{
    struct router *router = route->router;
    if (!route->call || route->call->no_deadline || !router->options.timeout_ms || route->deadline_ms)
        return;
    route->deadline_ms = deadline_ms ? deadline_ms : router_now_ms(router) + router->options.timeout_ms;
    TAILQ_INSERT_TAIL(&router->deadlines, route, by_deadline);
    router_wake_by(router, route->deadline_ms);
}

void route_stop_deadline(struct route *route)
{
    if (route->deadline_ms)
        TAILQ_REMOVE(&route->router->deadlines, route, by_deadline);
    route->deadline_ms = 0;
}

static void free_kind_state(struct route *route)
{
    if (!route->kind)
        return;
    if (route->kind->free)
        route->kind->free(route);
    free(route->kind_state);
}

void route_start_kind(struct route *route, const struct route_kind *kind)
{
    if (route->kind != kind) {
        void *state = kind->state_bytes ? calloc(1, kind->state_bytes) : NULL;
        if (kind->state_bytes && !state) {
            route_fail(route, -ENOMEM, "out of memory for the request");
            return;
        }
        free_kind_state(route);
        route->kind = kind;
        route->kind_state = state;
    }
    kind->start(route);
}

/* The route must not be in any list. */
static void route_free(struct route *route)
{
    route_drop_subrequests(route);
    free_kind_state(route);
    route->router->request_bytes -= route->bytes;
    if (route->result.items || route->result.bytes.data)
        reply_copy_close(&route->result);
    buf_close(&route->symlink_target);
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
        route_dequeue(sub);
        route_leave_queues(sub);
        route_free(sub);
    }
    parent->outstanding = parent->failures = 0;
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
    parent->failures += sub->result.reply.error != 0;
    if (parent->cancel_code && sub->result.reply.error == parent->cancel_code)
        route_finish(parent, &sub->result.reply); /* its message identifies the shard */
    else
        parent->kind->on_subrequest(parent, sub);
}

void route_finish(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    struct kv_reply partial;
    if (reply->error && route->is_partly_applied) {
        partial = (struct kv_reply){0};
        kv_reply_fail(&partial, reply->error, "some shards may lack the change, so repeat it: %s",
                      reply->text[0] ? reply->text : error_text(reply->error));
        partial.cause = reply->cause;
        reply = &partial;
    }
    route_dequeue(route);
    route_leave_queues(route);
    if (route->parent) {
        finish_subrequest(route, reply);
        return;
    }
    route_stop_deadline(route);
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

void route_make_ready(struct route *route, const struct kv_reply *reply)
{
    route_dequeue(route);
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
    route_make_ready(route, reply);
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
        route_pin(sub, shard);
    else
        sub->queues.count = 0; /* it must not wait for requests that were submitted after its parent */
    return sub;
}

const struct kv_reply *route_subrequest_error(const struct route *parent)
{
    const struct route *sub;
    if (!parent->failures)
        return NULL;
    TAILQ_FOREACH(sub, &parent->subrequests, sibling)
        if (sub->state == ROUTE_DONE && sub->result.reply.error)
            return &sub->result.reply;
    return NULL;
}

/* --- cancellation --- */

void route_fail_as_cancelled(struct route *route)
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

static struct backend *backend_of(const struct route *route)
{
    return route->shard ? route->shard->backend : route->router->watch_backend;
}

/* Returns whether a shard may have applied a part of the write. A channel can tell that only for its own part. */
static bool may_be_partly_applied(const struct route *route)
{
    const struct route *sub;
    TAILQ_FOREACH(sub, &route->subrequests, sibling)
        if (kv_op_info(sub->request.op)->flags & KV_OP_W && sub->state != ROUTE_BLOCKED)
            return true;
    return route->is_partly_applied;
}

void route_cancel(struct route *route, int code)
{
    struct route *sub;
    if (route->cancel_code || route->state == ROUTE_DONE)
        return;
    if (code == -EINTR && may_be_partly_applied(route))
        code = KV_UNCERTAIN;
    route->cancel_code = code;
    route_stop_deadline(route);
    if (route->state == ROUTE_SENT && !route->is_rerouting && !route->router->closing)
        backend_cancel(backend_of(route), &route->shard_call, code);
    else if (route->state == ROUTE_BLOCKED)
        route_fail_as_cancelled(route);
    else if (route->state == ROUTE_PARENT)
        TAILQ_FOREACH(sub, &route->subrequests, sibling)
            route_cancel(sub, code);
}

void route_withdraw(struct route *route)
{
    route->withdrawn = true;
    if (route->state == ROUTE_SENT && !route->cancel_code && !route->is_rerouting)
        backend_withdraw(backend_of(route), &route->shard_call);
    else if (route->state == ROUTE_BLOCKED || (route->state == ROUTE_PARENT && route->queues.state == ORDER_BLOCKED))
        route_cancel(route, -EINTR); /* no shard has the request: it is blocked, or its inode is being located */
}
