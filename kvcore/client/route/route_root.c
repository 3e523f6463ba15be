/* Routes requests for the root directory, whose entries are spread over all shards.
 *
 * Attributes: the router caches each shard's attributes of the root while they are leased, and queries only the other
 * shards. A write in the root therefore causes no request to the shards that it did not touch. The merged attributes
 * are leased only if those of all shards are.
 *
 * The kernel reads the root's attributes on every path lookup. For a mount, the router therefore skips a shard that is
 * down, and waits only once for an unresponsive shard. Until that shard replies, its last known attributes are used.
 *
 * The kernel also caches the root's listing while the mtime is unchanged. But the newest mtime need not change after a
 * write at a shard with a slower clock, and an unresponsive shard may have changed as well. In both cases the router
 * adds a nanosecond to the mtime.
 *
 * Listings: a listing waits for every shard that has slots. A page of `ls` is filled completely if there are enough
 * names, because a script that lists a small directory with one request expects all of it.
 */
#include "kvcore/client/route/merge.h"
#include "kvcore/client/route/router_internal.h"

enum {
    ROOT_STAT_WAIT_MS = 300, /* how long a mount waits for one shard's attributes of the root */
    READDIR_LIMIT_MIN = 64,
};

/* --- partial results without unresponsive shards --- */

static void on_probed(struct route *route, const struct kv_reply *reply)
{
    (void)reply;
    route->pinned->unresponsive = false;
}

void root_mark_unresponsive(struct router_shard *shard)
{
    static const struct kv_request stat = {.op = KV_OP_STAT};
    if (shard_is_responsive(shard))
        shard->down_since_ms = router_now_ms(shard->router);
    router_wake_soon(shard->router);
    if (!shard->unresponsive)
        shard->unresponsive = route_send_internal(shard, &stat, on_probed, 0);
}

static bool any_is_responsive(const struct router *router)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->slots && shard_is_responsive(shard))
            return true;
    return false;
}

bool partial_add_subrequests(struct route *parent, const struct kv_request *request,
                             bool (*wanted)(const struct router_shard *shard))
{
    struct router *router = parent->router;
    struct router_shard *shard;
    bool takes_all = !router->options.for_mount || !any_is_responsive(router);
    TAILQ_FOREACH(shard, &router->shards, list)
        if (wanted(shard) && (takes_all || shard_is_responsive(shard)) && !route_add_subrequest(parent, request, shard))
            return false;
    return true;
}

bool partial_is_complete(struct route *parent, const struct route *sub, bool has_some)
{
    bool allows_partial = parent->router->options.for_mount, awaits = false;
    const struct route *each;
    TAILQ_FOREACH(each, &parent->subrequests, sibling) {
        if (!sub && allows_partial && each->state == ROUTE_SENT)
            root_mark_unresponsive(each->pinned);
        if (each->state == ROUTE_DONE)
            has_some = has_some || !each->result.reply.error;
        else
            awaits = awaits || shard_is_responsive(each->pinned);
    }
    const struct kv_reply *error = route_subrequest_error(parent);
    if (error && (!allows_partial || (!has_some && !parent->outstanding))) {
        route_finish(parent, error);
        return false;
    }
    return !parent->outstanding || (allows_partial && has_some && !awaits);
}

/* --- limiting the wait (root_wait_ms) --- */

static int64_t overdue_ms(const struct router_shard *shard)
{
    uint32_t wait_ms = shard->router->options.root_wait_ms;
    return wait_ms && shard->in_map && !shard_is_responsive(shard) ? shard->down_since_ms + wait_ms : INT64_MAX;
}

static bool is_overdue(const struct router_shard *shard)
{
    return overdue_ms(shard) != INT64_MAX && overdue_ms(shard) <= router_now_ms(shard->router) &&
           any_is_responsive(shard->router);
}

static bool is_name_in_root(const struct kv_ref *ref) { return ref && ref->kind == KV_REF_NAME && ref->id == ROOT_ID; }

static bool locks_root(const struct route *route)
{
    const struct kv_request *request = &route->request;
    const struct kv_ref *inode = route_inode(request);
    if (is_name_in_root(inode) || is_name_in_root(route_target(request)))
        return true;
    return inode && ref_is_root(inode) && (request->op == KV_OP_READDIR || kv_op_info(request->op)->flags & KV_OP_W);
}

uint32_t root_overdue_shard(const struct route *route, const struct router_shard *shard)
{
    const struct kv_ref *target = route_target(&route->request);
    if (!route->router->options.root_wait_ms || !route->router->map || !locks_root(route))
        return 0;
    if (!is_overdue(shard) && target)
        shard = route_shard_of(route->router, target);
    return is_overdue(shard) ? shard->number : 0;
}

void root_tick(struct router *router)
{
    const struct router_shard *shard;
    struct route *route;
    bool any_overdue = false;
    TAILQ_FOREACH(shard, &router->shards, list) {
        if (overdue_ms(shard) > router_now_ms(router))
            router_wake_by(router, overdue_ms(shard));
        else
            any_overdue = true;
    }
    if (!any_overdue)
        return;
    TAILQ_FOREACH(shard, &router->shards, list)
        TAILQ_FOREACH(route, &shard->in_flight, by_state)
            if (!route->cancel_code && (route->overdue_shard = root_overdue_shard(route, shard)))
                route_cancel(route, -ETIMEDOUT);
}

/* --- attributes ------------------------------------------------------------------------------------------------- */

void root_invalidate(struct router_shard *shard)
{
    shard->root.leased = shard->root.no_xattrs = false;
    shard->root_invalidated_at = ++shard->router->invalidations;
}

/* Merges the cached attributes of all shards. `is_partial` means that some may be stale. Returns false if none are
 * cached. */
static bool merged_root(struct router *router, bool is_partial, struct kv_attr *ret_attr)
{
    const struct router_shard *shard, *first = router_shard(router, router->map->owners[0]);
    TAILQ_FOREACH(shard, &router->shards, list)
        if (!first->root.id && shard->slots)
            first = shard;
    if (!first->root.id)
        return false;
    struct kv_attr whole = first->root;
    uint64_t sum = 0;
    TAILQ_FOREACH(shard, &router->shards, list) {
        if (shard->slots && shard != first)
            merge_root(&whole, &shard->root);
        sum += shard->slots ? (uint64_t)shard->root.mtime_ns : 0;
    }
    if (whole.mtime_ns != router->mtime.newest_ns)
        router->mtime.added_ns = 0;
    else if (is_partial || sum != router->mtime.sum)
        router->mtime.added_ns++;
    router->mtime.newest_ns = whole.mtime_ns;
    router->mtime.sum = sum;
    if (whole.mtime_ns <= INT64_MAX - router->mtime.added_ns)
        whole.mtime_ns += router->mtime.added_ns;
    /* A shard that has gained slots may be missing until the new map has been read. */
    whole.leased = whole.leased && !router_map_is_stale(router);
    whole.no_xattrs = whole.no_xattrs && whole.leased;
    *ret_attr = whole;
    return true;
}

/* Caches a shard's attributes of the root. A recall or a later reply may have overtaken this reply while it was delayed
 * at the shard. */
static void cache_attr(struct router_shard *shard, const struct route *route, const struct kv_attr *attr)
{
    if (shard->root.leased && attr->version < shard->root.version)
        return;
    bool was_plain = shard->root.no_xattrs && attr->version == shard->root.version;
    shard->root = *attr;
    shard->root.leased = attr->leased && shard->root_invalidated_at <= route->invalidations;
    shard->root.no_xattrs = shard->root.leased && (attr->no_xattrs || was_plain);
}

/* A session's own writes cause no recall. So unless the reply lists the modified inodes, any write may have modified
 * the root. */
void root_update(struct router_shard *shard, const struct route *route, const struct kv_reply *reply)
{
    struct router *router = shard->router;
    struct kv_attr *touched = reply->error ? NULL : (struct kv_attr *)(uintptr_t)reply->post_op_attrs;
    if (shard->root.leased && !touched && kv_op_info(route->request.op)->flags & KV_OP_W &&
        route->request.op != KV_OP_RELEASE)
        root_invalidate(shard);
    if (!reply->error && reply->kind == KV_REPLY_ATTR && reply->attr.id == ROOT_ID)
        cache_attr(shard, route, &reply->attr);
    for (size_t i = 0; touched && i < reply->post_op_count; i++) {
        if (touched[i].id != ROOT_ID)
            continue;
        cache_attr(shard, route, &touched[i]);
        if (!router->map || !merged_root(router, false, &touched[i]) || !touched[i].leased) {
            touched[i].leased = touched[i].no_xattrs = false;
            touched[i].version = UINT64_MAX; /* newer than any version that the caller has cached */
        }
    }
}

static bool lacks_lease(const struct router_shard *shard) { return shard->slots && !shard->root.leased; }

static bool any_has_lease(const struct router *router)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->slots && shard->root.leased)
            return true;
    return false;
}

static bool is_partial(const struct route *parent)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &parent->router->shards, list)
        if (lacks_lease(shard) && !shard_is_responsive(shard))
            return true;
    return route_subrequest_error(parent);
}

static bool is_redirect(const struct route *sub)
{
    return sub && sub->result.reply.error == KV_MOVED && sub->result.reply.routing_version;
}

/* Returns true if the subrequest failed, in which case the parent has been finished or will be retried. */
static bool propagate_error(struct route *parent, struct route *sub)
{
    bool has_failed = sub->result.reply.error;
    if (is_redirect(sub))
        route_retry_later(parent, sub->pinned, &sub->result.reply);
    else if (has_failed)
        route_finish(parent, &sub->result.reply);
    return has_failed;
}

static void on_stat(struct route *parent, struct route *sub)
{
    struct kv_reply reply = {.kind = KV_REPLY_ATTR};
    if (is_redirect(sub))
        route_retry_later(parent, sub->pinned, &sub->result.reply);
    else if (!partial_is_complete(parent, sub, any_has_lease(parent->router)))
        return;
    else if (merged_root(parent->router, is_partial(parent), &reply.attr))
        route_finish(parent, &reply);
    else
        route_retry(parent);
}

static void stat_begin(struct route *route)
{
    struct router *router = route->router;
    const struct kv_request stat = {.op = KV_OP_STAT,
                                    .inode = kv_ref_id(ROOT_ID), /* a shard grants no lease for a key */
                                    .options = (route->request.options & (KV_OPT_LEASE | KV_OPT_TRAVERSE)) |
                                               (router_in_cluster(router) ? KV_OPT_MAP : 0),
                                    .map_version = router->map->version};
    route->request.options &= ~KV_OPT_TRAVERSE; /* a retry could reach a shard after a readdir that was sent later */
    if (partial_add_subrequests(route, &stat, lacks_lease))
        route_await_subrequests(route, on_stat, route->outstanding ? router_now_ms(router) + ROOT_STAT_WAIT_MS : 1);
}

/* --- writes to the attributes --- */

static void on_written_all(struct route *parent, struct route *sub)
{
    struct kv_reply reply = {.kind = kv_op_info(parent->request.op)->reply,
                             .has_post_op = kv_op_has_post_op(parent->request.op, parent->request.options)};
    if (parent->outstanding)
        return;
    TAILQ_FOREACH(sub, &parent->subrequests, sibling) {
        int error = sub->result.reply.error;
        if (error && error != -ENODATA && !is_redirect(sub)) {
            route_finish(parent, &sub->result.reply);
            return;
        }
    }
    if (reply.kind == KV_REPLY_ATTR && !merged_root(parent->router, false, &reply.attr))
        reply.attr = TAILQ_FIRST(&parent->subrequests)->result.reply.attr;
    route_finish(parent, &reply);
}

/* The owner of slot 0 has checked the write's conditions. The other shards apply it unconditionally. */
static void on_written_first(struct route *parent, struct route *sub)
{
    struct kv_request request = parent->request;
    struct router_shard *shard;
    if (propagate_error(parent, sub))
        return;
    request.options &= ~(KV_OPT_NX | KV_OPT_XX | KV_OPT_IF_OWNER);
    TAILQ_FOREACH(shard, &parent->router->shards, list)
        if (shard->in_map && shard != sub->pinned && !route_add_subrequest(parent, &request, shard))
            return;
    route_await_subrequests(parent, on_written_all, parent->outstanding ? 0 : 1);
}

static void write_begin(struct route *route)
{
    if (route_add_subrequest(route, &route->request, router_shard(route->router, route->router->map->owners[0])))
        route_await_subrequests(route, on_written_first, 0);
}

/* --- listings --------------------------------------------------------------------------------------------------- */

static uint32_t limit_of(const struct kv_request *request)
{
    uint32_t least = request->op == KV_OP_READDIR ? READDIR_LIMIT_MIN : 1;
    uint32_t limit = request->options & KV_OPT_LIMIT ? request->limit : LISTING_DEFAULT;
    return limit < least ? least : limit < LISTING_MAX ? limit : LISTING_MAX;
}

/* An independent node may still have keys from a time when the address listed other nodes. No request could reach those
 * keys, so listings omit them. */
static bool belongs(const void *user, struct bytes name)
{
    const struct router_shard *shard = user;
    return shard->router->map->owners[key_slot(name)] == shard->number;
}

static void list_after(struct route *parent, const struct kv_entry *end)
{
    parent->rewritten.len = 0;
    if (parent->request.op == KV_OP_READDIR) {
        parent->request.cookie = end->cookie;
    } else if (buf_append(&parent->rewritten, end->name.data, end->name.len) == 0) {
        parent->request.after = buf_bytes(&parent->rewritten);
        parent->request.options |= KV_OPT_AFTER;
    } else {
        route_fail(parent, -ENOMEM, "out of memory for the request");
        return;
    }
    route_retry(parent);
}

/* Requests the next page from the shard at which the merged page ends, and from the shards that probably have no more
 * entries. */
static void list_more(struct route *parent, const struct kv_entry *end)
{
    struct route *sub;
    TAILQ_FOREACH(sub, &parent->subrequests, sibling) {
        const struct kv_reply *page = &sub->result.reply;
        if (sub->state != ROUTE_DONE || sub->continued || !page->count)
            continue;
        struct kv_request request = sub->request;
        request.after = page->entries[page->count - 1].name;
        request.options |= KV_OPT_AFTER;
        sub->continued = page->count < request.limit || bytes_equal(request.after, end->name);
        if (sub->continued && !route_add_subrequest(parent, &request, sub->pinned))
            return;
    }
    route_await_subrequests(parent, parent->on_subrequest, 0);
}

/* Early replies have waited for the last one. A recall delivered in between would appear to predate them, so the
 * entries then lose their leases. */
static void finish_page(struct route *parent, struct merged_page *page)
{
    struct kv_entry *entries = (struct kv_entry *)(void *)page->entries.data;
    struct kv_reply reply = {.kind = KV_REPLY_ENTRIES,
                             .shape = TAILQ_FIRST(&parent->subrequests)->result.reply.shape,
                             .count = merged_page_finish(page, limit_of(&parent->request)),
                             .entries = entries};
    for (size_t i = 0; i < reply.count && parent->invalidations != parent->router->invalidations; i++)
        entries[i].attr.leased = entries[i].attr.no_xattrs = false;
    if (!reply.count && page->has_end)
        list_after(parent, &page->end);
    else if (!page->by_cookie && page->has_end && reply.count < limit_of(&parent->request))
        list_more(parent, &page->end);
    else
        route_finish(parent, &reply);
}

static void on_page(struct route *parent, struct route *sub)
{
    struct merged_page page = {.by_cookie = parent->request.op == KV_OP_READDIR};
    int rc = 0;
    if (propagate_error(parent, sub))
        return;
    if (parent->outstanding)
        return;
    TAILQ_FOREACH(sub, &parent->subrequests, sibling)
        if (rc == 0)
            rc = merged_page_add(&page, &sub->result.reply, sub->continued,
                                 router_in_cluster(parent->router) ? NULL : belongs, sub->pinned);
    if (rc < 0)
        route_fail(parent, rc, "out of memory for the reply");
    else
        finish_page(parent, &page);
    buf_close(&page.entries);
}

/* Requests twice each shard's share of a page, plus a margin, which usually fills the page. */
static void list_begin(struct route *route)
{
    struct router *router = route->router;
    struct router_shard *shard;
    struct kv_request request = route->request;
    uint32_t limit = limit_of(&request);
    request.options = (request.options & ~KV_OPT_MAP) | KV_OPT_LIMIT | (router_in_cluster(router) ? KV_OPT_MAP : 0);
    request.map_version = router->map->version;
    TAILQ_FOREACH(shard, &router->shards, list) {
        uint32_t share = 2 * limit * shard->slots / SLOTS + READDIR_LIMIT_MIN;
        request.limit = share < limit ? share : limit;
        if (shard->slots && !route_add_subrequest(route, &request, shard))
            return;
    }
    route_await_subrequests(route, on_page, 0);
}

bool root_begin(struct route *route)
{
    const struct kv_ref *inode = route_inode(&route->request);
    if (!inode || !ref_is_root(inode))
        return false;
    switch (route->request.op) {
    case KV_OP_STAT:
        stat_begin(route);
        return true;
    case KV_OP_LS:
    case KV_OP_READDIR:
        list_begin(route);
        return true;
    case KV_OP_SETATTR:
    case KV_OP_SETXATTR:
    case KV_OP_REMOVEXATTR:
        write_begin(route);
        return true;
    default:
        return false;
    }
}
