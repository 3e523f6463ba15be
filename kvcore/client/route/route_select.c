/* Selects the shard for a routed request, and caches the locations of inodes that are not at their origin slot's
 * owner. */
#include "kvcore/client/route/router_internal.h"

struct router_shard *route_shard_of(const struct router *router, const struct kv_ref *ref)
{
    int slot = ref_slot(&router->map->spreads, ref);
    if (slot >= 0)
        return router_shard(router, router->map->owners[slot]);
    const struct id_shard_entry *location = id_shard_map_find(&router->locations, ref->id);
    struct router_shard *seen = location ? router_shard(router, location->shard) : NULL;
    if (seen && (seen->in_map || (seen->backend && !seen->down))) /* a removed shard keeps its unlinked inodes */
        return seen;
    return router_shard(router, router->map->owners[id_slot(ref->id) % SLOTS]);
}

void route_record_location(const struct router_shard *shard, uint64_t id)
{
    struct router *router = shard->router;
    if (!router->map || spread_by_id(&router->map->spreads, id))
        return;
    if (router->map->owners[id_slot(id) % SLOTS] == shard->number) {
        id_shard_map_remove(&router->locations, id_shard_map_find(&router->locations, id));
        return;
    }
    struct id_shard_entry *location = id_shard_map_add(&router->locations, id);
    if (location)
        location->shard = shard->number;
}

/* The kernel reads a directory's ACL on a path lookup, so any copy replies while the home is unresponsive. */
static struct router_shard *any_copy(const struct router *router, const struct merged_dir *dir)
{
    struct router_shard *shard;
    if (!dir->index)
        return router_any_shard(router, dir->home);
    TAILQ_FOREACH(shard, &router->shards, list)
        if (!shard_is_responsive(dir->home) && dir_part_at(dir, shard)->is_merged && shard_is_responsive(shard))
            return shard;
    return dir->home;
}

struct router_shard *route_destination(const struct route *route)
{
    struct router *router = route->router;
    enum kv_op op = route->request.op;
    const struct kv_ref *inode = &route->request.inode;
    bool reads_xattrs =
        (op == KV_OP_GETXATTR || op == KV_OP_LISTXATTR) && (inode->kind == KV_REF_ID || ref_is_root(inode));
    const struct merged_dir *dir = reads_xattrs ? route_dir_by_ref(router, inode) : NULL;
    if (dir)
        return any_copy(router, dir);
    if (route->queues.count && route->queues.indexes[0] < SLOTS)
        return router_shard(router, router->map->owners[route->queues.indexes[0]]);
    inode = route_inode(&route->request);
    return inode ? route_shard_of(router, inode) : router_any_shard(router, router->origin);
}
