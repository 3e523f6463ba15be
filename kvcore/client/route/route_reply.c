/* Handles the reply to an attempt: caches what it shows, and then finishes the route or follows a redirect. */
#include "kvcore/client/route/router_internal.h"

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
    route->symlink_target.len = 0;
    if (++route->symlinks > SYMLINK_DEPTH_MAX) {
        route_fail(route, -ELOOP, "%s: %s", kv_op_info(request->op)->name, error_text(-ELOOP));
    } else if (buf_append(&route->symlink_target, reply->primary.data, reply->primary.len) < 0) {
        route_fail(route, -ENOMEM, "out of memory for the request");
    } else {
        route_leave_queues(route);
        *inode = kv_ref_key(buf_bytes(&route->symlink_target));
        route_assign_queues(route);
        route_retry(route);
    }
}

void route_reject_mset(struct route *route)
{
    route_fail(route, KV_CROSSSLOT,
               "mset: the keys are on different shards, so they cannot be set atomically; give them one {tag}, or "
               "allow one write per shard with --split (the option `split`)");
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
        route_spans_shards(route))
        route_reject_mset(route);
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
        route_fail_as_removed(route);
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
    route_assign_queues(route);
    route_retry(route);
}

void route_handle_reply(struct route *route, const struct kv_reply *reply)
{
    struct router *router = route->router;
    bool has_version = reply->error && reply->routing_version;
    route_dequeue(route);
    if (route->shard && !has_version)
        record_reply(route, reply);
    if (route->is_rerouting && reply->error == KV_MOVED && !has_version) {
        finish_reroute(route);
    } else if (route->overdue_shard && reply->error == -ETIMEDOUT) {
        route_fail_as_overdue(route);
    } else if (route->pinned || (!route->call && !route->parent)) {
        if (has_version && route->shard && reply->error != -ESTALE)
            router_hint_map(route->shard, reply->routing_version);
        route_finish(route, reply);
    } else if (route->request.inode_count > 1 && has_version &&
               (reply->error == KV_DETOUR || reply->error == -ESTALE)) {
        route->split_each_key = true;
        route_retry(route);
    } else if (should_locate(route, reply)) {
        order_queue_set_state(router->queues, &route->queues, ORDER_BLOCKED, 0);
        route_start_kind(route, router->kinds->locate);
    } else if (has_version && reply->error == KV_DETOUR) {
        follow_symlink(route, reply);
    } else if (has_version && (reply->error == KV_MOVED || reply->error == KV_CROSSSLOT)) {
        handle_moved(route, reply);
    } else if (reply->error == -ECONNREFUSED && router_in_cluster(router) && route_is_unsent(route) &&
               !route->rechecked) {
        route_recheck(route, reply); /* the shard may have been removed since the map was read */
    } else if (!reply->error && reply->kind == KV_REPLY_ATTR && route_dir_by_id(router, reply->attr.id)) {
        merge_result(route, reply);
    } else {
        order_queue_serialize(route->router->queues, &route->queues, false);
        route_finish(route, reply);
    }
}
