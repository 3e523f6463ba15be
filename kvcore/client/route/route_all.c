/* Sends requests about the whole store (info, clients, sync and so on) to every shard, and merges the replies. */
#include "kvcore/client/route/merge.h"
#include "kvcore/client/route/route_kinds.h"

#include <stdlib.h>

/* A row of a reply. */
struct row {
    const struct kv_field *fields;
    size_t count;
    uint32_t shard;
    uint64_t order;
};

/* Fields that have no total are those of the first shard. */
static void finish_info(struct route *parent)
{
    struct route *first = TAILQ_FIRST(&parent->subrequests);
    int rc = 0;
    for (const struct route *sub = first; rc == 0 && (sub = TAILQ_NEXT(sub, sibling));)
        rc = merge_metrics(&first->result, &sub->result.reply);
    if (rc < 0)
        route_fail(parent, rc, "out of memory for the reply");
    else
        route_finish(parent, &first->result.reply);
}

static int compare_rows(const void *a, const void *b)
{
    const struct row *x = a, *y = b;
    if (x->order != y->order)
        return x->order < y->order ? -1 : 1;
    if (x->shard != y->shard)
        return x->shard < y->shard ? -1 : 1;
    return (x->fields > y->fields) - (x->fields < y->fields);
}

/* Sessions are sorted by number, which their paging relies on. Slow requests come newest first, and prefixes busiest
 * first. Locks stay in shard order. */
static uint64_t order_of(enum kv_op op, const struct row *row, size_t arrival)
{
    const struct kv_reply fields = {.fields = row->fields, .count = row->count};
    if (op == KV_OP_SLOWLOG || op == KV_OP_PREFIXES)
        return UINT64_MAX - kv_reply_number(&fields, op == KV_OP_SLOWLOG ? "time_ms" : "per_s");
    return op == KV_OP_CLIENTS ? row->fields[0].number : arrival;
}

static int collect_rows(const struct route *parent, struct buf *rows)
{
    const struct route *sub;
    TAILQ_FOREACH(sub, &parent->subrequests, sibling) {
        const struct kv_reply *reply = &sub->result.reply;
        for (size_t first = 0, end; first < reply->count; first = end) {
            for (end = first + 1; end < reply->count && !reply->fields[end].starts_row;)
                end++;
            struct row row = {&reply->fields[first], end - first, sub->pinned->number, 0};
            row.order = order_of(parent->request.op, &row, rows->len);
            if (buf_append(rows, &row, sizeof row) < 0)
                return -ENOMEM;
        }
    }
    if (rows->len)
        qsort(rows->data, rows->len / sizeof(struct row), sizeof(struct row), compare_rows);
    return 0;
}

/* Finishes with the merged rows, adding the field `shard` to each. */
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
        route_fail(parent, rc, "out of memory for the reply");
    else
        route_finish(parent, &reply);
    buf_close(&rows);
    buf_close(&fields);
}

static void on_subrequest(struct route *parent, struct route *sub)
{
    enum kv_reply_kind kind = kv_op_info(parent->request.op)->reply;
    if (sub->result.reply.error == KV_MOVED && sub->result.reply.routing_version)
        route_retry_later(parent, sub->pinned, &sub->result.reply);
    else if (sub->result.reply.error)
        route_finish(parent, &sub->result.reply);
    else if (parent->outstanding)
        return;
    else if (kind == KV_REPLY_MAP)
        finish_info(parent);
    else if (kind == KV_REPLY_ROWS)
        finish_rows(parent);
    else
        route_finish(parent, &TAILQ_FIRST(&parent->subrequests)->result.reply);
}

static void send_to_all(struct route *route)
{
    const struct router *router = route->router;
    for (uint32_t i = 0; i < router->map->shard_count; i++)
        if (!route_add_subrequest(route, &route->request, router_shard(router, router->map->shards[i].number)))
            return;
    route_await_subrequests(route, 0);
}

static bool is_about_store(const struct route *route)
{
    return fanout_has_shards(route) && ref_is_root(&route->request.inode);
}

const struct route_kind route_all_kind = {
    .applies = is_about_store, .start = send_to_all, .on_subrequest = on_subrequest};

/* --- sync and du of a directory --- */

static void on_copy_replied(struct route *parent, struct route *sub)
{
    if (fanout_all_succeeded(parent, sub))
        route_finish(parent, &sub->result.reply);
}

/* The names that were created in a directory are in the logs of all its shards. A shard syncs its whole log, so only
 * the home needs the caller's request, for the directory's locks and permissions. */
static void send_sync_of_dir(struct route *route)
{
    static const struct kv_request sync = {.op = KV_OP_SYNC};
    const struct merged_dir *dir = fanout_dir(route);
    struct router_shard *shard;
    TAILQ_FOREACH(shard, &route->router->shards, list)
        if (dir_part_at(dir, shard)->is_merged &&
            !route_add_subrequest(route, shard == dir->home ? &route->request : &sync, shard))
            return;
    route_await_subrequests(route, 0);
}

static bool is_sync_of_dir(const struct route *route) { return fanout_has_shards(route) && fanout_has_dir(route); }

const struct route_kind route_sync_dir_kind = {
    .applies = is_sync_of_dir, .start = send_sync_of_dir, .on_subrequest = on_copy_replied};

/* Returns the root or the spread directory that a `du` walks on one shard, or NULL if it needs no such routing. */
static const struct merged_dir *du_dir(const struct route *route)
{
    const struct merged_dir *dir =
        route_dir_of_entry(route->router, ref_spread_dir(&route->router->map->spreads, &route->request.inode));
    return dir && (dir->is_divided || route->request.options & KV_OPT_SHARD) ? dir : NULL;
}

static bool is_du_of_dir(const struct route *route) { return fanout_has_shards(route) && du_dir(route); }

/* The cursor of `du` is valid for one shard, so the client walks a spread directory once for each. */
static void send_du_of_dir(struct route *route)
{
    static const struct kv_field nothing[] = {
        {.name = "key", .text = {"", 0}, .starts_row = true}, {.name = "bytes"}, {.name = "keys"}, {.name = "dirs"}};
    const struct merged_dir *dir = du_dir(route);
    struct kv_request request = route->request;
    struct router_shard *shard = router_shard(route->router, request.shard);
    if (dir->index) {
        request.options |= KV_OPT_MAP;
        request.map_version = route->router->map->version;
    }
    if (!(request.options & KV_OPT_SHARD))
        route_fail(route, -EINVAL, "du: %s; name each in turn with the option shard",
                   dir->index ? "the directory is on several shards" : "the root is on all shards");
    else if (!slot_map_shard(route->router->map, request.shard))
        route_fail(route, -EINVAL, "du: there is no shard %u any more; start again", request.shard);
    else if (!dir_part_at(dir, shard)->has_copy)
        route_finish_soon(route, &(struct kv_reply){.kind = KV_REPLY_ROWS, .fields = nothing, .count = 4});
    else if (fanout_add(route, dir, &request, shard))
        route_await_subrequests(route, 0);
}

const struct route_kind route_du_kind = {
    .applies = is_du_of_dir, .start = send_du_of_dir, .on_subrequest = on_copy_replied};

/* --- requests that are specific to a shard or a node --- */

static void send_dump(struct route *route)
{
    const struct kv_request *request = &route->request;
    if (!(request->options & KV_OPT_SHARD))
        route_fail(route, -EINVAL, "dump: the store has several shards; name one with the option shard");
    else if (!slot_map_shard(route->router->map, request->shard))
        route_fail(route, -ENOENT, "dump: there is no shard %u", request->shard);
    else if (route_add_subrequest(route, request, router_shard(route->router, request->shard)))
        route_await_subrequests(route, 0);
}

const struct route_kind route_dump_kind = {
    .applies = fanout_has_shards, .start = send_dump, .on_subrequest = on_subrequest};

static void reject_kill(struct route *route)
{
    route_fail(route, -ENOTSUP,
               "kill: session numbers are per shard; send the request to the node that has this session");
}

const struct route_kind route_kill_kind = {.applies = fanout_has_shards, .start = reject_kill};

static bool has_independent_nodes(const struct route *route)
{
    return fanout_has_shards(route) && !router_in_cluster(route->router);
}

/* Replies with the client's own map, because independent nodes have none. */
static void reply_with_map(struct route *route)
{
    struct buf map = {0};
    int rc = slot_map_encode(&map, route->router->map);
    struct bytes piece = buf_bytes(&map);
    if (rc < 0)
        route_fail(route, rc, "out of memory for the reply");
    else
        route_finish_soon(route,
                          &(struct kv_reply){.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = piece.len});
    buf_close(&map);
}

const struct route_kind route_own_map_kind = {.applies = has_independent_nodes, .start = reply_with_map};
