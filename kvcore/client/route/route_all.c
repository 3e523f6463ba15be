/* Requests about the store as a whole, which every shard answers for itself. */
#include "kvcore/client/route/merge.h"
#include "kvcore/client/route/router_internal.h"

#include <stdlib.h>

enum { STATFS_PATIENCE_MS = 700 }; /* a mount waits so long for a shard's figures, once */

/* A row of `clients` or `locks`. */
struct row {
    const struct kv_field *fields;
    size_t count;
    uint32_t shard;
    uint64_t order;
};

static bool is_in_map(const struct router_shard *shard) { return shard->in_map; }

/* The fields are those of the first shard. */
static void finish_info(struct route *parent)
{
    struct route *first = TAILQ_FIRST(&parent->parts);
    for (const struct route *part = first; (part = TAILQ_NEXT(part, sibling));)
        merge_figures(first->answer.items, first->answer.reply.count, &part->answer.reply);
    route_finish(parent, &first->answer.reply);
}

static void on_figures(struct route *route, const struct kv_reply *reply)
{
    if (!reply->error)
        reply_copy_set(&route->pinned->figures, reply);
}

void all_ask_figures(struct router_shard *shard)
{
    static const struct kv_request statfs = {.op = KV_OP_STATFS};
    route_errand(shard, &statfs, on_figures, router_now_ms(shard->router) + 1);
}

/* A shard that does not answer counts as it last was, so that a moment's delay does not shrink the store. */
static void on_statfs(struct route *parent, struct route *part)
{
    const struct router_shard *shard;
    struct reply_copy whole = {0};
    if (part)
        on_figures(part, &part->answer.reply);
    if (!lenient_is_over(parent, part, false))
        return;
    TAILQ_FOREACH(shard, &parent->router->shards, list) {
        if (!shard->in_map || !shard->figures.items || whole.reply.error)
            continue;
        if (whole.items)
            merge_figures(whole.items, whole.reply.count, &shard->figures.reply);
        else
            reply_copy_set(&whole, &shard->figures.reply);
    }
    whole.reply.kind = KV_REPLY_MAP;
    route_finish(parent, &whole.reply);
    reply_copy_close(&whole);
}

static int compare_rows(const void *a, const void *b)
{
    const struct row *x = a, *y = b;
    if (x->order != y->order)
        return x->order < y->order ? -1 : 1;
    return (x->shard > y->shard) - (x->shard < y->shard);
}

/* Sessions are in the order of their numbers, by which their pages go. Locks stay in the order of the shards. */
static int collect_rows(const struct route *parent, struct buf *rows)
{
    const struct route *part;
    TAILQ_FOREACH(part, &parent->parts, sibling) {
        const struct kv_reply *reply = &part->answer.reply;
        for (size_t first = 0, end; first < reply->count; first = end) {
            for (end = first + 1; end < reply->count && !reply->fields[end].begins;)
                end++;
            struct row row = {&reply->fields[first], end - first, part->pinned->number,
                              parent->request.op == KV_OP_CLIENTS ? reply->fields[first].number : rows->len};
            if (buf_append(rows, &row, sizeof row) < 0)
                return -ENOMEM;
        }
    }
    if (rows->len)
        qsort(rows->data, rows->len / sizeof(struct row), sizeof(struct row), compare_rows);
    return 0;
}

/* Each row gets the field `shard`. */
static void finish_rows(struct route *parent)
{
    const struct kv_request *request = &parent->request;
    struct buf rows = {0}, fields = {0};
    size_t limit = request->options & KV_OPT_LIMIT && request->limit && request->limit < LISTING_MAX ? request->limit
                                                                                                     : LISTING_MAX;
    int rc = collect_rows(parent, &rows);
    for (size_t i = 0; rc == 0 && i < rows.len / sizeof(struct row) && i < limit; i++) {
        const struct row *row = (const struct row *)(const void *)rows.data + i;
        const struct kv_field shard = {.name = "shard", .number = row->shard};
        rc = buf_append(&fields, row->fields, row->count * sizeof shard);
        if (rc == 0)
            rc = buf_append(&fields, &shard, sizeof shard);
    }
    const struct kv_reply reply = {.kind = KV_REPLY_ROWS,
                                   .fields = (const struct kv_field *)(const void *)fields.data,
                                   .count = fields.len / sizeof(struct kv_field)};
    if (rc < 0)
        route_fail(parent, rc, "no memory for the answer");
    else
        route_finish(parent, &reply);
    buf_close(&rows);
    buf_close(&fields);
}

static void on_part(struct route *parent, struct route *part)
{
    enum kv_reply_kind kind = kv_op_info(parent->request.op)->reply;
    if (part->answer.reply.error == KV_MOVED && part->answer.reply.stamp)
        route_again_later(parent, part->pinned, &part->answer.reply);
    else if (part->answer.reply.error)
        route_finish(parent, &part->answer.reply);
    else if (parent->open)
        return;
    else if (kind == KV_REPLY_MAP)
        finish_info(parent);
    else if (kind == KV_REPLY_ROWS)
        finish_rows(parent);
    else
        route_finish(parent, &TAILQ_FIRST(&parent->parts)->answer.reply);
}

static void ask_all(struct route *route)
{
    const struct router *router = route->router;
    for (uint32_t i = 0; i < router->map->shard_count; i++)
        if (!route_add_part(route, &route->request, router_shard(router, router->map->shards[i].number)))
            return;
    route_await_parts(route, on_part, 0);
}

/* Independent nodes know nothing of their map. */
static void tell_map(struct route *route)
{
    struct buf map = {0};
    int rc = slot_map_encode(&map, route->router->map);
    struct bytes piece = buf_bytes(&map);
    if (rc < 0)
        route_fail(route, rc, "no memory for the answer");
    else
        route_finish_soon(route,
                          &(struct kv_reply){.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = piece.len});
    buf_close(&map);
}

bool all_begin(struct route *route)
{
    struct router *router = route->router;
    if (router->map->shard_count == 1)
        return false;
    switch (route->request.op) {
    case KV_OP_STATFS:
        if (lenient_add_parts(route, &route->request, is_in_map))
            route_await_parts(route, on_statfs, router_now_ms(router) + STATFS_PATIENCE_MS);
        return true;
    case KV_OP_SYNC:
    case KV_OP_LOCKS:
    case KV_OP_SNAPSHOT:
    case KV_OP_INFO:
    case KV_OP_CLIENTS:
        if (!ref_is_root(&route->request.node))
            return false;
        ask_all(route);
        return true;
    case KV_OP_KILL:
        route_fail(route, -ENOTSUP, "kill: each shard numbers its sessions by itself; ask the node that has this one");
        return true;
    case KV_OP_SLOT_MAP:
        if (!router_in_cluster(router))
            tell_map(route);
        return !router_in_cluster(router);
    default:
        return false;
    }
}
