/* The root, of which every shard has a part.
 *
 * ATTRIBUTES. The router keeps each shard's part while it is leased, and asks only for the others. So a change in the
 * root costs no question to the shards that it has not touched. The whole is leased only if all parts are.
 *
 * A kernel asks for the root's attributes on its way to any name. So for a mount the router does without a shard that
 * is down, and waits only once for one that is silent: until that has answered, its last known part stands in.
 *
 * A kernel also keeps the root's listing as long as the mtime is the same. But the newest mtime need not change when a
 * shard with a slower clock does, and a shard that does not answer may have changed, too. In both cases the router adds
 * a nanosecond.
 *
 * LISTINGS need every shard that has slots, and wait for it. A page of `ls` is filled if there are names enough: a
 * script that asks once for a small directory expects all of it.
 */
#include "kvcore/client/route/merge.h"
#include "kvcore/client/route/router_internal.h"

enum {
    ROOT_PATIENCE_MS = 300, /* for a shard's part of the root's attributes */
    READDIR_LIMIT_MIN = 64,
};

/* --- doing without silent shards -------------------------------------------------------------------------------- */

static void on_probed(struct route *route, const struct kv_reply *reply)
{
    (void)reply;
    route->pinned->silent = false;
}

void root_mark_silent(struct router_shard *shard)
{
    static const struct kv_request stat = {.op = KV_OP_STAT};
    if (shard_is_lively(shard))
        shard->lively_ms = router_now_ms(shard->router);
    router_wake_soon(shard->router);
    if (!shard->silent)
        shard->silent = route_errand(shard, &stat, on_probed, 0);
}

static bool any_is_lively(const struct router *router)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (shard->slots && shard_is_lively(shard))
            return true;
    return false;
}

bool lenient_add_parts(struct route *parent, const struct kv_request *request,
                       bool (*wanted)(const struct router_shard *shard))
{
    struct router *router = parent->router;
    struct router_shard *shard;
    bool takes_all = !router->options.for_mount || !any_is_lively(router);
    TAILQ_FOREACH(shard, &router->shards, list)
        if (wanted(shard) && (takes_all || shard_is_lively(shard)) && !route_add_part(parent, request, shard))
            return false;
    return true;
}

bool lenient_is_over(struct route *parent, const struct route *part, bool has_some)
{
    bool is_lenient = parent->router->options.for_mount, awaits = false;
    const struct route *each;
    TAILQ_FOREACH(each, &parent->parts, sibling) {
        if (!part && is_lenient && each->state == ROUTE_SENT)
            root_mark_silent(each->pinned);
        if (each->state == ROUTE_DONE)
            has_some = has_some || !each->answer.reply.error;
        else
            awaits = awaits || shard_is_lively(each->pinned);
    }
    const struct kv_reply *error = route_parts_error(parent);
    if (error && (!is_lenient || (!has_some && !parent->open))) {
        route_finish(parent, error);
        return false;
    }
    return !parent->open || (is_lenient && has_some && !awaits);
}

/* --- not waiting for ever ---------------------------------------------------------------------------------------- */

static int64_t overdue_ms(const struct router_shard *shard)
{
    uint32_t wait_ms = shard->router->options.root_wait_ms;
    return wait_ms && shard->in_map && !shard_is_lively(shard) ? shard->lively_ms + wait_ms : INT64_MAX;
}

static bool is_overdue(const struct router_shard *shard)
{
    return overdue_ms(shard) != INT64_MAX && overdue_ms(shard) <= router_now_ms(shard->router) &&
           any_is_lively(shard->router);
}

static bool is_name_in_root(const struct kv_ref *ref) { return ref && ref->kind == KV_REF_NAME && ref->id == ROOT_ID; }

static bool locks_root(const struct route *route)
{
    const struct kv_request *request = &route->request;
    const struct kv_ref *node = route_node(request);
    if (is_name_in_root(node) || is_name_in_root(route_target(request)))
        return true;
    return node && ref_is_root(node) && (request->op == KV_OP_READDIR || kv_op_info(request->op)->flags & KV_OP_W);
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
        TAILQ_FOREACH(route, &shard->legs, queue)
            if (!route->ending && (route->waited_for = root_overdue_shard(route, shard)))
                route_end(route, -ETIMEDOUT);
}

/* --- attributes ------------------------------------------------------------------------------------------------- */

void root_forget(struct router_shard *shard)
{
    shard->root.leased = shard->root.plain = false;
    shard->root_broken_at = ++shard->router->breaks;
}

/* `is_partial`: some part may be out of date. False: no part is known. */
static bool root_whole(struct router *router, bool is_partial, struct kv_attr *ret_attr)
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
    /* A shard that has gained slots may be missing until the map has been read. */
    whole.leased = whole.leased && !router_is_behind(router);
    whole.plain = whole.plain && whole.leased;
    *ret_attr = whole;
    return true;
}

/* An answer may have waited at the shard while a recall or a later answer overtook it. */
static void take_part(struct router_shard *shard, const struct route *route, const struct kv_attr *attr)
{
    if (shard->root.leased && attr->version < shard->root.version)
        return;
    bool was_plain = shard->root.plain && attr->version == shard->root.version;
    shard->root = *attr;
    shard->root.leased = attr->leased && shard->root_broken_at <= route->breaks;
    shard->root.plain = shard->root.leased && (attr->plain || was_plain);
}

/* A session's own changes recall nothing. So unless the answer says what a change has touched, that may be the root. */
void root_learn(struct router_shard *shard, const struct route *route, const struct kv_reply *reply)
{
    struct router *router = shard->router;
    struct kv_attr *touched = reply->error ? NULL : (struct kv_attr *)(uintptr_t)reply->touched;
    if (shard->root.leased && !touched && kv_op_info(route->request.op)->flags & KV_OP_W &&
        route->request.op != KV_OP_RELEASE)
        root_forget(shard);
    if (!reply->error && reply->kind == KV_REPLY_ATTR && reply->attr.id == ROOT_ID)
        take_part(shard, route, &reply->attr);
    for (size_t i = 0; touched && i < reply->touched_count; i++) {
        if (touched[i].id != ROOT_ID)
            continue;
        take_part(shard, route, &touched[i]);
        if (!router->map || !root_whole(router, false, &touched[i]) || !touched[i].leased) {
            touched[i].leased = touched[i].plain = false;
            touched[i].version = UINT64_MAX; /* newer than whatever the caller keeps */
        }
    }
}

static bool lacks_part(const struct router_shard *shard) { return shard->slots && !shard->root.leased; }

static bool has_leased_part(const struct router *router)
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
        if (lacks_part(shard) && !shard_is_lively(shard))
            return true;
    return route_parts_error(parent);
}

static bool is_redirect(const struct route *part)
{
    return part && part->answer.reply.error == KV_MOVED && part->answer.reply.stamp;
}

/* True: the part has failed, so the parent has ended or begins again. */
static bool passes_on_error(struct route *parent, struct route *part)
{
    bool has_failed = part->answer.reply.error;
    if (is_redirect(part))
        route_again_later(parent, part->pinned, &part->answer.reply);
    else if (has_failed)
        route_finish(parent, &part->answer.reply);
    return has_failed;
}

static void on_stat(struct route *parent, struct route *part)
{
    struct kv_reply reply = {.kind = KV_REPLY_ATTR};
    if (is_redirect(part))
        route_again_later(parent, part->pinned, &part->answer.reply);
    else if (!lenient_is_over(parent, part, has_leased_part(parent->router)))
        return;
    else if (root_whole(parent->router, is_partial(parent), &reply.attr))
        route_finish(parent, &reply);
    else
        route_again(parent);
}

static void stat_begin(struct route *route)
{
    struct router *router = route->router;
    const struct kv_request stat = {.op = KV_OP_STAT,
                                    .node = kv_ref_id(ROOT_ID), /* a shard grants no lease for a key */
                                    .options = (route->request.options & (KV_OPT_LEASE | KV_OPT_TRAVERSE)) |
                                               (router_in_cluster(router) ? KV_OPT_MAP : 0),
                                    .map_version = router->map->version};
    route->request.options &= ~KV_OPT_TRAVERSE; /* a retry could reach a shard after a readdir that was sent later */
    if (lenient_add_parts(route, &stat, lacks_part))
        route_await_parts(route, on_stat, route->open ? router_now_ms(router) + ROOT_PATIENCE_MS : 1);
}

/* --- changes of the attributes ---------------------------------------------------------------------------------- */

static void on_changed_everywhere(struct route *parent, struct route *part)
{
    struct kv_reply reply = {.kind = kv_op_info(parent->request.op)->reply,
                             .tells_touched = kv_tells_touched(parent->request.op, parent->request.options)};
    if (parent->open)
        return;
    TAILQ_FOREACH(part, &parent->parts, sibling) {
        int error = part->answer.reply.error;
        if (error && error != -ENODATA && !is_redirect(part)) {
            route_finish(parent, &part->answer.reply);
            return;
        }
    }
    if (reply.kind == KV_REPLY_ATTR && !root_whole(parent->router, false, &reply.attr))
        reply.attr = TAILQ_FIRST(&parent->parts)->answer.reply.attr;
    route_finish(parent, &reply);
}

/* The owner of slot 0 has decided. The others follow without conditions. */
static void on_changed_first(struct route *parent, struct route *part)
{
    struct kv_request request = parent->request;
    struct router_shard *shard;
    if (passes_on_error(parent, part))
        return;
    request.options &= ~(KV_OPT_NX | KV_OPT_XX | KV_OPT_IF_OWNER);
    TAILQ_FOREACH(shard, &parent->router->shards, list)
        if (shard->in_map && shard != part->pinned && !route_add_part(parent, &request, shard))
            return;
    route_await_parts(parent, on_changed_everywhere, parent->open ? 0 : 1);
}

static void change_begin(struct route *route)
{
    if (route_add_part(route, &route->request, router_shard(route->router, route->router->map->owners[0])))
        route_await_parts(route, on_changed_first, 0);
}

/* --- listings --------------------------------------------------------------------------------------------------- */

static uint32_t limit_of(const struct kv_request *request)
{
    uint32_t least = request->op == KV_OP_READDIR ? READDIR_LIMIT_MIN : 1;
    uint32_t limit = request->options & KV_OPT_LIMIT ? request->limit : LISTING_DEFAULT;
    return limit < least ? least : limit < LISTING_MAX ? limit : LISTING_MAX;
}

/* An independent node may have names from a time when the address named other nodes. No request would find them. */
static bool belongs(const void *user, struct bytes name)
{
    const struct router_shard *shard = user;
    return shard->router->map->owners[key_slot(name)] == shard->number;
}

static void list_behind(struct route *parent, const struct kv_entry *end)
{
    parent->changed.len = 0;
    if (parent->request.op == KV_OP_READDIR) {
        parent->request.cookie = end->cookie;
    } else if (buf_append(&parent->changed, end->name.data, end->name.len) == 0) {
        parent->request.after = buf_bytes(&parent->changed);
        parent->request.options |= KV_OPT_AFTER;
    } else {
        route_fail(parent, -ENOMEM, "no memory for the request");
        return;
    }
    route_again(parent);
}

/* Asks for the next page of the shard at which the merged page ends, and of those that have probably no more. */
static void list_more(struct route *parent, const struct kv_entry *end)
{
    struct route *part;
    TAILQ_FOREACH(part, &parent->parts, sibling) {
        const struct kv_reply *page = &part->answer.reply;
        if (part->state != ROUTE_DONE || part->continued || !page->count)
            continue;
        struct kv_request request = part->request;
        request.after = page->entries[page->count - 1].name;
        request.options |= KV_OPT_AFTER;
        part->continued = page->count < request.limit || bytes_equal(request.after, end->name);
        if (part->continued && !route_add_part(parent, &request, part->pinned))
            return;
    }
    route_await_parts(parent, parent->on_part, 0);
}

/* The first parts have waited for the last, and a recall that came meanwhile would seem older than they are. */
static void finish_page(struct route *parent, struct merged_page *page)
{
    struct kv_entry *entries = (struct kv_entry *)(void *)page->entries.data;
    struct kv_reply reply = {.kind = KV_REPLY_ENTRIES,
                             .shape = TAILQ_FIRST(&parent->parts)->answer.reply.shape,
                             .count = merged_page_finish(page, limit_of(&parent->request)),
                             .entries = entries};
    for (size_t i = 0; i < reply.count && parent->breaks != parent->router->breaks; i++)
        entries[i].attr.leased = entries[i].attr.plain = false;
    if (!reply.count && page->has_end)
        list_behind(parent, &page->end);
    else if (!page->by_cookie && page->has_end && reply.count < limit_of(&parent->request))
        list_more(parent, &page->end);
    else
        route_finish(parent, &reply);
}

static void on_page(struct route *parent, struct route *part)
{
    struct merged_page page = {.by_cookie = parent->request.op == KV_OP_READDIR};
    int rc = 0;
    if (passes_on_error(parent, part))
        return;
    if (parent->open)
        return;
    TAILQ_FOREACH(part, &parent->parts, sibling)
        if (rc == 0)
            rc = merged_page_add(&page, &part->answer.reply, part->continued,
                                 router_in_cluster(parent->router) ? NULL : belongs, part->pinned);
    if (rc < 0)
        route_fail(parent, rc, "no memory for the answer");
    else
        finish_page(parent, &page);
    buf_close(&page.entries);
}

/* Each shard is asked for twice its share of a page, and some more: mostly that fills the page. */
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
        if (shard->slots && !route_add_part(route, &request, shard))
            return;
    }
    route_await_parts(route, on_page, 0);
}

bool root_begin(struct route *route)
{
    const struct kv_ref *node = route_node(&route->request);
    if (!node || !ref_is_root(node))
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
        change_begin(route);
        return true;
    default:
        return false;
    }
}
