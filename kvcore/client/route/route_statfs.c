/* Routes statfs. A mount names an inode in the request. The reply then covers only the shards that can store data
 * there: one for an ordinary inode, and the owners of its ranges for a spread directory. A directory with a limit is on
 * one shard, whose reply is passed on unchanged.
 *
 * A stat of the inode comes first, which updates its location and the map if they are stale. Its result does not
 * matter: without one, the last known location counts.
 */
#include "kvcore/client/route/merge.h"
#include "kvcore/client/route/route_kinds.h"

#include <sys/param.h>

enum {
    /* A mount waits this long, once, for an unresponsive shard. It gives up on the whole request after a second. */
    LOCATE_WAIT_MS = 200,
    STATFS_WAIT_MS = 700,
};

static void cache_statfs(struct route *route, const struct kv_reply *reply)
{
    if (!reply->error)
        reply_copy_set(&route->pinned->statfs, reply);
}

void statfs_prefetch(struct router_shard *shard)
{
    static const struct kv_request statfs = {.op = KV_OP_STATFS};
    route_send_internal(shard, &statfs, cache_statfs, router_now_ms(shard->router) + 1);
}

static bool is_counted(const struct route *parent, const struct router_shard *shard)
{
    struct router *router = parent->router;
    const struct kv_ref *inode = &parent->request.inode;
    if (ref_is_root(inode))
        return shard->in_map;
    const struct merged_dir *dir = route_dir_by_ref(router, inode);
    if (!dir)
        return shard == route_shard_of(router, inode);
    for (const struct merged_dir *nested = dir; nested < router->dirs + router->dir_count; nested++)
        if ((nested == dir || spread_contains(dir->entry, nested->entry->key)) && dir_part_at(nested, shard)->slots)
            return true;
    return false;
}

static uint64_t available_bytes(const struct kv_reply *statfs)
{
    return MAX(kv_reply_number(statfs, "bytes_available"), kv_reply_number(statfs, "bytes_free"));
}

/* New names are distributed like the slots, so writes begin to fail when the first shard is full. */
static uint64_t usable_bytes(const struct route *parent, uint64_t free_bytes)
{
    const struct merged_dir *dir = route_dir_by_ref(parent->router, &parent->request.inode);
    const struct router_shard *shard;
    if (!dir || !dir->index || dir->entry->count == 1)
        return free_bytes;
    TAILQ_FOREACH(shard, &parent->router->shards, list) {
        uint32_t slots = dir_part_at(dir, shard)->slots;
        uint64_t per_slot = slots && shard->statfs.items ? available_bytes(&shard->statfs.reply) / slots : UINT64_MAX;
        if (per_slot < free_bytes / dir->entry->count)
            free_bytes = per_slot * dir->entry->count;
    }
    return free_bytes;
}

/* A shard that does not reply counts with its last result, so that a brief delay does not shrink the store. */
static int merge_shards(const struct route *parent, struct reply_copy *whole)
{
    const struct router_shard *shard;
    int rc = 0;
    TAILQ_FOREACH(shard, &parent->router->shards, list)
        if (rc == 0 && shard->statfs.items && is_counted(parent, shard))
            rc =
                whole->items ? merge_metrics(whole, &shard->statfs.reply) : reply_copy_set(whole, &shard->statfs.reply);
    uint64_t free_bytes = available_bytes(&whole->reply);
    const struct kv_field unusable = {.name = "bytes_unusable",
                                      .number = free_bytes - usable_bytes(parent, free_bytes)};
    return rc < 0 || !unusable.number ? rc : merge_metrics(whole, &(struct kv_reply){.fields = &unusable, .count = 1});
}

static void on_statfs(struct route *parent, struct route *sub)
{
    struct reply_copy whole = {0};
    if (sub && !sub->result.reply.error && kv_reply_number(&sub->result.reply, "limited")) {
        route_finish(parent, &sub->result.reply);
        return;
    }
    if (sub)
        cache_statfs(sub, &sub->result.reply);
    if (!fanout_is_complete(parent, sub, !ref_is_root(&parent->request.inode)))
        return;
    if (merge_shards(parent, &whole) < 0)
        kv_reply_fail(&whole.reply, -ENOMEM, "out of memory for the reply");
    whole.reply.kind = KV_REPLY_MAP;
    route_finish(parent, &whole.reply);
    reply_copy_close(&whole);
}

static void query_shards(struct route *route)
{
    route_drop_subrequests(route);
    if (fanout_add_responsive(route, NULL, &route->request, is_counted))
        route_await_subrequests(route, route->outstanding ? router_now_ms(route->router) + STATFS_WAIT_MS : 1);
}

static void on_subrequest(struct route *parent, struct route *sub)
{
    const struct route *first = TAILQ_FIRST(&parent->subrequests);
    if (first && first->request.op == KV_OP_STAT)
        query_shards(parent);
    else
        on_statfs(parent, sub);
}

static void start(struct route *route)
{
    const struct kv_request stat = {.op = KV_OP_STAT, .options = KV_OPT_PEEK, .inode = route->request.inode};
    if (ref_is_root(&stat.inode) || !shard_is_responsive(route_shard_of(route->router, &stat.inode)))
        query_shards(route);
    else if (route_add_subrequest(route, &stat, NULL))
        route_await_subrequests(route, router_now_ms(route->router) + LOCATE_WAIT_MS);
}

const struct route_kind route_statfs_kind = {
    .applies = fanout_has_shards, .start = start, .on_subrequest = on_subrequest};
