/* Routes requests for a divided directory: the root, or a spread directory (spread.h) of which several shards have a
 * copy. A spread directory with a single copy is routed like any other inode.
 *
 * Attributes: the router caches each shard's part of the attributes while it is leased, and queries only the other
 * shards. A write in the directory therefore causes no request to the shards that it did not touch. The merged
 * attributes are leased only if all parts are. Mode and owner are those at the directory's home, the owner of the slot
 * of its name. No reply shows the caller a single part with a lease, because a kernel would keep that mtime, and with
 * it an old listing.
 *
 * The kernel caches a listing while the mtime is unchanged. But the newest mtime need not change after a write at a
 * shard with a slower clock, and an unresponsive shard may have changed as well. In both cases the router adds a
 * nanosecond to the mtime.
 *
 * A write to the attributes first waits for the copies that may be down. It then goes to the home, which checks its
 * conditions, and then to all other copies. The writes of two clients may reach a copy in the opposite order, and new
 * files there would inherit the wrong group, ACL or cache settings. So the router finally reads the value back from the
 * home, and corrects the copies if it has changed.
 */
#include "kvcore/client/route/merge.h"
#include "kvcore/client/route/router_internal.h"

#include <stdlib.h>

enum {
    STAT_WAIT_MS = 300, /* how long a mount waits for one shard's part of the attributes */
    READ_BACKS_MAX = 16,
};

#define TIME_OPTIONS (KV_OPT_ATIME | KV_OPT_MTIME | KV_OPT_ATIME_NOW | KV_OPT_MTIME_NOW)

/* --- the table of directories --- */

struct merged_dir *route_dir_of_entry(struct router *router, const struct spread_dir *entry)
{
    return entry ? &router->dirs[entry == &spread_root ? 0 : entry - router->map->spreads.dirs + 1] : NULL;
}

static struct merged_dir *divided_dir(struct router *router, const struct spread_dir *entry)
{
    struct merged_dir *dir = route_dir_of_entry(router, entry);
    return dir && dir->is_divided ? dir : NULL;
}

struct merged_dir *route_dir_by_id(struct router *router, uint64_t id)
{
    if (id == ROOT_ID)
        return &router->dirs[0];
    return router->map ? divided_dir(router, spread_by_id(&router->map->spreads, id)) : NULL;
}

struct merged_dir *route_dir_by_ref(struct router *router, const struct kv_ref *ref)
{
    return divided_dir(router, ref_spread_dir(&router->map->spreads, ref));
}

static void invalidate_part(struct router *router, struct dir_part *part)
{
    part->attr.leased = part->attr.no_xattrs = false;
    part->invalidated_at = ++router->invalidations;
}

void route_dir_invalidate(struct router_shard *shard, const struct merged_dir *dir)
{
    invalidate_part(shard->router, dir_part_at(dir, shard));
}

void route_dir_invalidate_all(struct router_shard *shard)
{
    for (uint32_t i = 0; i < shard->router->dir_count; i++)
        invalidate_part(shard->router, &shard->parts[i]);
}

bool route_dir_reserve_parts(struct router_shard *shard, uint32_t count)
{
    if (count <= shard->part_capacity)
        return true;
    struct dir_part *parts = reallocarray(shard->parts, count, sizeof *parts);
    if (!parts)
        return false;
    memset(parts + shard->part_capacity, 0, (count - shard->part_capacity) * sizeof *parts);
    shard->parts = parts;
    shard->part_capacity = count;
    return true;
}

/* Counts the slots of a range at their owners. */
static void assign_range(struct router *router, const struct merged_dir *dir, const struct spread_dir *range)
{
    for (unsigned slot = range->first; slot < range->first + range->count; slot++) {
        struct dir_part *part = dir_part_at(dir, router_shard(router, router->map->owners[slot]));
        part->has_copy = true;
        part->slots += range == dir->entry;
    }
}

static void assign_parts(struct router *router, struct merged_dir *dir)
{
    const struct spread_table *table = &router->map->spreads;
    const struct router_shard *shard;
    bool is_root = dir->entry == &spread_root;
    dir->home = router_shard(router, router->map->owners[spread_key_slot(table, dir->entry->key)]);
    dir->is_divided = is_root;
    TAILQ_FOREACH(shard, &router->shards, list) {
        dir_part_at(dir, shard)->slots = is_root ? shard->slots : 0;
        dir_part_at(dir, shard)->has_copy = is_root ? shard->in_map : shard == dir->home;
    }
    for (uint32_t i = 0; !is_root && i < table->count; i++)
        if (&table->dirs[i] == dir->entry || spread_contains(dir->entry, table->dirs[i].key))
            assign_range(router, dir, &table->dirs[i]);
    TAILQ_FOREACH(shard, &router->shards, list) {
        struct dir_part *part = dir_part_at(dir, shard);
        part->is_merged = part->slots || shard == dir->home;
        dir->is_divided |= part->has_copy && shard != dir->home;
    }
}

void route_dir_adopt_map(struct router *router, bool has_new_entries)
{
    const struct spread_table *table = &router->map->spreads;
    struct router_shard *shard;
    router->dir_count = 1 + table->count;
    if (has_new_entries)
        router->spreads_version = router->map->version;
    for (uint32_t i = 1; has_new_entries && i < router->dir_count; i++) {
        router->dirs[i] = (struct merged_dir){.index = i};
        TAILQ_FOREACH(shard, &router->shards, list)
            shard->parts[i] = (struct dir_part){.invalidated_at = ++router->invalidations};
    }
    for (uint32_t i = 0; i < router->dir_count; i++) {
        router->dirs[i].entry = i ? &table->dirs[i - 1] : &spread_root;
        assign_parts(router, &router->dirs[i]);
    }
}

/* --- subrequests --- */

/* Only the home can resolve the directory's name, and reports errors as a single node would. */
bool route_dir_add_subrequest(struct route *parent, const struct kv_request *request, struct router_shard *shard)
{
    const struct merged_dir *dir = route_dir_by_id(parent->router, parent->dir_id);
    struct kv_request part = *request;
    if (dir && dir->index && shard != dir->home)
        part.inode = kv_ref_id(parent->dir_id);
    return route_add_subrequest(parent, &part, shard);
}

static bool is_redirect(const struct route *sub)
{
    return sub && sub->result.reply.routing_version &&
           (sub->result.reply.error == KV_MOVED || sub->result.reply.error == KV_DETOUR);
}

/* A shard that has no copy may know a newer map, in which the directory is no longer spread. */
static void fail_or_recheck(struct route *parent, const struct kv_reply *error)
{
    if (error->error == -ESTALE && error->routing_version && !parent->rechecked)
        route_recheck(parent, error);
    else if (error->error == -ESTALE && parent->written_at && !route_dir_by_id(parent->router, parent->dir_id))
        route_retry(parent);
    else
        route_finish(parent, error);
}

/* -ESTALE waits for the other replies, because the home may have a better error, such as -EACCES. */
bool route_dir_all_succeeded(struct route *parent, struct route *sub)
{
    const struct kv_reply *error = sub->result.reply.error ? &sub->result.reply : NULL;
    if (is_redirect(sub))
        route_retry_later(parent, sub->pinned, error);
    else if (error && error->error != -ESTALE)
        route_finish(parent, error);
    else if (!parent->outstanding && (error = route_subrequest_error(parent)))
        fail_or_recheck(parent, error);
    else
        return !parent->outstanding;
    return false;
}

/* --- attributes ------------------------------------------------------------------------------------------------- */

/* Merges the cached parts. Returns false if there are none. `is_partial` means that those without a lease may be stale.
 * The root then shows its last known attributes. A spread directory takes its mode and owner from a leased part, and
 * has the link count 1, which find(1) takes as unknown. A mount also gets that count while the map is stale: a
 * migration recalls no lease, so a subdirectory that has migrated may be in none of the cached parts. */
static bool merge_parts(struct router *router, struct merged_dir *dir, bool is_partial, struct kv_attr *ret_attr)
{
    const struct router_shard *shard;
    const struct dir_part *first = dir_part_at(dir, dir->home);
    bool avoids_stale = is_partial && dir->index && router->options.for_mount;
    TAILQ_FOREACH(shard, &router->shards, list) {
        const struct dir_part *part = dir_part_at(dir, shard);
        if (part->is_merged && (!first->attr.id || (avoids_stale && !first->attr.leased && part->attr.leased)))
            first = part;
    }
    if (!first->attr.id)
        return false;
    struct kv_attr whole = first->attr;
    uint64_t sum = 0;
    TAILQ_FOREACH(shard, &router->shards, list) {
        const struct dir_part *part = dir_part_at(dir, shard);
        if (part->is_merged && part != first)
            merge_dir_attr(&whole, &part->attr);
        sum += part->is_merged ? (uint64_t)part->attr.mtime_ns : 0;
    }
    if ((avoids_stale && !whole.leased) || (dir->index && router->options.for_mount && router_map_is_stale(router)))
        whole.nlink = 1;
    if (whole.mtime_ns != dir->mtime.newest_ns)
        dir->mtime.added_ns = 0;
    else if (is_partial || sum != dir->mtime.sum)
        dir->mtime.added_ns++;
    dir->mtime.newest_ns = whole.mtime_ns;
    dir->mtime.sum = sum;
    if (whole.mtime_ns <= INT64_MAX - dir->mtime.added_ns)
        whole.mtime_ns += dir->mtime.added_ns;
    /* A shard that has gained slots may be missing until the new map has been read. */
    whole.leased = whole.leased && !router_map_is_stale(router);
    whole.no_xattrs = whole.no_xattrs && whole.leased;
    *ret_attr = whole;
    return true;
}

/* Caches a shard's part. A recall or a later reply may have overtaken this reply while it was delayed at the shard.
 * A lower version is accepted only for a request that was sent later, because a shard can lose writes or its copy. */
static void cache_part(struct dir_part *part, const struct route *route, const struct kv_attr *attr)
{
    if (attr->version < part->attr.version && (part->attr.leased || part->cached_at > route->parts_cached))
        return;
    part->cached_at = ++route->router->parts_cached;
    bool was_plain = part->attr.no_xattrs && attr->version == part->attr.version;
    part->attr = *attr;
    part->attr.leased = attr->leased && part->invalidated_at <= route->invalidations;
    part->attr.no_xattrs = part->attr.leased && (attr->no_xattrs || was_plain);
}

/* Replaces a directory's post-op attributes with the merged ones. While the map is stale, any directory may be
 * divided. A reply that a recall has overtaken may date from a time when the directory still was divided. */
static void merge_post_op(struct router_shard *shard, const struct route *route, struct kv_attr *attr)
{
    struct router *router = shard->router;
    struct merged_dir *dir = route_dir_by_id(router, attr->id);
    if (dir)
        cache_part(dir_part_at(dir, shard), route, attr);
    bool may_be_part = router_map_is_stale(router) || (router->map && route->invalidations != router->invalidations &&
                                                       spread_by_id(&router->map->spreads, attr->id));
    if (dir ? router->map && merge_parts(router, dir, false, attr) && attr->leased : !may_be_part)
        return;
    attr->leased = attr->no_xattrs = false;
    attr->version = UINT64_MAX; /* newer than any version that the caller has cached */
}

/* A session's own writes cause no recall. So unless the reply lists the modified inodes, any write may have modified
 * any directory. */
void route_dir_record_reply(struct router_shard *shard, const struct route *route, const struct kv_reply *reply)
{
    struct router *router = shard->router;
    struct kv_attr *post_op = reply->error ? NULL : (struct kv_attr *)(uintptr_t)reply->post_op_attrs;
    bool is_blind = !post_op && kv_op_info(route->request.op)->flags & KV_OP_W && route->request.op != KV_OP_RELEASE;
    for (uint32_t i = 0; is_blind && i < router->dir_count; i++)
        if (shard->parts[i].attr.leased)
            invalidate_part(router, &shard->parts[i]);
    const struct merged_dir *dir =
        !reply->error && reply->kind == KV_REPLY_ATTR ? route_dir_by_id(router, reply->attr.id) : NULL;
    if (dir)
        cache_part(dir_part_at(dir, shard), route, &reply->attr);
    for (size_t i = 0; post_op && i < reply->post_op_count; i++)
        if (S_ISDIR(post_op[i].mode))
            merge_post_op(shard, route, &post_op[i]);
}

static bool lacks_lease(const struct merged_dir *dir, const struct router_shard *shard)
{
    return dir_part_at(dir, shard)->is_merged && !dir_part_at(dir, shard)->attr.leased;
}

/* A lookup also needs the home for the lease on the name. */
static bool needs_stat(const struct route *parent, const struct router_shard *shard)
{
    const struct merged_dir *dir = route_dir_by_id(parent->router, parent->dir_id);
    return lacks_lease(dir, shard) || (shard == dir->home && parent->request.inode.kind == KV_REF_NAME);
}

static bool any_has_lease(const struct router *router, const struct merged_dir *dir)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list)
        if (dir_part_at(dir, shard)->is_merged && dir_part_at(dir, shard)->attr.leased)
            return true;
    return false;
}

static bool is_partial(const struct route *parent, const struct merged_dir *dir)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &parent->router->shards, list)
        if (lacks_lease(dir, shard) && !shard_is_responsive(shard))
            return true;
    return route_subrequest_error(parent);
}

/* Returns the subrequest that has the caller's key or name, or NULL. */
static const struct route *find_lookup(const struct route *parent)
{
    const struct route *sub;
    TAILQ_FOREACH(sub, &parent->subrequests, sibling)
        if (sub->request.inode.kind != KV_REF_ID)
            break;
    return sub;
}

static void finish_stat(struct route *parent, struct merged_dir *dir)
{
    const struct route *lookup = find_lookup(parent);
    struct kv_reply reply = {.kind = KV_REPLY_ATTR};
    if (!merge_parts(parent->router, dir, is_partial(parent, dir), &reply.attr)) {
        route_retry(parent);
        return;
    }
    if (parent->request.inode.kind == KV_REF_NAME &&
        !(lookup && lookup->state == ROUTE_DONE && !lookup->result.reply.error && lookup->result.reply.attr.leased))
        reply.attr.leased = reply.attr.no_xattrs = false;
    route_finish(parent, &reply);
}

/* A part that arrives under another map may not have been cached, so the request then starts again. For a user who may
 * not see the directory, the reply is the home's error, and not the -ESTALE of the other shards. */
static void on_stat(struct route *parent, struct route *sub)
{
    struct router *router = parent->router;
    struct merged_dir *dir = route_dir_by_id(router, parent->dir_id);
    const struct route *lookup = find_lookup(parent);
    int error = sub ? sub->result.reply.error : 0;
    if (is_redirect(sub))
        route_retry_later(parent, sub->pinned, &sub->result.reply);
    else if (!dir || (dir->index && parent->request.map_version != router->map->version))
        route_retry(parent);
    else if (sub == lookup && (error == -ENOENT || error == -EACCES))
        route_finish(parent, &sub->result.reply);
    else if (error == -ESTALE && lookup && lookup->state != ROUTE_DONE && shard_is_responsive(lookup->pinned))
        return;
    else if (partial_is_complete(parent, sub, any_has_lease(router, dir)))
        finish_stat(parent, dir);
}

/* Returns whether some part of the attributes is cached, or can be read without waiting for an unresponsive shard. */
static bool has_available_part(const struct router *router, const struct merged_dir *dir)
{
    const struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list) {
        const struct dir_part *part = dir_part_at(dir, shard);
        if (part->is_merged && (part->attr.id || shard_is_responsive(shard)))
            return true;
    }
    return false;
}

static void stat_begin(struct route *route, const struct merged_dir *dir)
{
    struct router *router = route->router;
    const struct kv_request stat = {.op = KV_OP_STAT,
                                    /* a shard grants no lease for a key */
                                    .inode = dir->index ? route->request.inode : kv_ref_id(ROOT_ID),
                                    .options = (route->request.options & (KV_OPT_LEASE | KV_OPT_TRAVERSE)) |
                                               (router_in_cluster(router) ? KV_OPT_MAP : 0),
                                    .map_version = router->map->version};
    route->request.map_version = router->map->version;
    route->request.options &= ~KV_OPT_TRAVERSE; /* a retry could reach a shard after a readdir that was sent later */
    if (dir->index && !has_available_part(router, dir) ? route_dir_add_subrequest(route, &stat, dir->home)
                                                       : partial_add_subrequests(route, &stat, needs_stat))
        route_await_subrequests(route, on_stat, route->outstanding ? router_now_ms(router) + STAT_WAIT_MS : 1);
}

/* --- writes to the attributes --- */

/* With the option `map`, a shard rejects the write if a migration may have made a copy that the router does not know.
 * Every shard has a root, and older nodes reject the option. */
static struct kv_request write_request(const struct route *route)
{
    struct kv_request request = route->request;
    request.options = (request.options & ~KV_OPT_MAP) | (route->dir_id == ROOT_ID ? 0 : KV_OPT_MAP);
    request.map_version = route->router->map->version;
    return request;
}

static void on_written_all(struct route *parent, struct route *sub);

/* Sends the write to all copies except the one at `home`. */
static void write_copies(struct route *parent, const struct kv_request *request, const struct router_shard *home)
{
    const struct merged_dir *dir = route_dir_by_id(parent->router, parent->dir_id);
    struct router_shard *shard;
    TAILQ_FOREACH(shard, &parent->router->shards, list)
        if (dir && dir_part_at(dir, shard)->has_copy && shard != home &&
            !route_dir_add_subrequest(parent, request, shard))
            return;
    route_await_subrequests(parent, on_written_all, parent->outstanding ? 0 : 1);
}

/* A migration during the write has moved names between the copies, so the parts in the replies no longer add up to the
 * directory's attributes. */
static bool has_outdated_parts(const struct route *parent)
{
    return parent->dir_id != ROOT_ID && parent->request.op == KV_OP_SETATTR &&
           TAILQ_FIRST(&parent->subrequests)->request.map_version != parent->router->map->version;
}

/* Without `dir`, the attributes are those in the reply to the first subrequest. */
static void reply_to_write(struct route *parent, struct merged_dir *dir)
{
    struct kv_reply reply = {.kind = kv_op_info(parent->request.op)->reply,
                             .has_post_op = kv_op_has_post_op(parent->request.op, parent->request.options)};
    if (dir && parent->request.op == KV_OP_SETATTR && parent->request.options & KV_OPT_MTIME)
        dir->mtime.newest_ns = INT64_MIN; /* adds no nanosecond, even if the caller has set the previous mtime */
    if (reply.kind == KV_REPLY_ATTR && !(dir && merge_parts(parent->router, dir, false, &reply.attr))) {
        reply.attr = TAILQ_FIRST(&parent->subrequests)->result.reply.attr;
        reply.attr.leased = reply.attr.no_xattrs = false;
    }
    route_finish(parent, &reply);
}

static void finish_write(struct route *parent)
{
    if (has_outdated_parts(parent))
        route_retry(parent);
    else
        reply_to_write(parent, route_dir_by_id(parent->router, parent->dir_id));
}

/* Changes a write so that it sets the values that were read from the home. Returns false if it sets them already. */
static bool adopt_values(struct kv_request *write, const struct kv_reply *home)
{
    const struct kv_request before = *write;
    if (write->op != KV_OP_SETATTR) {
        write->op = home->error ? KV_OP_REMOVEXATTR : KV_OP_SETXATTR;
        write->value = home->error ? (struct bytes){0} : kv_reply_bytes(home);
        write->options &= kv_op_info(write->op)->options | KV_WRITE_OPTIONS;
        return write->op != before.op || !bytes_equal(write->value, before.value);
    }
    write->options &= KV_OWNER_OPTIONS | KV_OPT_MAP | KV_OPT_LEASE | KV_WRITE_OPTIONS;
    write->mode = write->options & KV_OPT_MODE ? home->attr.mode & ~(uint32_t)S_IFMT : write->mode;
    write->uid = write->options & KV_OPT_UID ? home->attr.uid : write->uid;
    write->gid = write->options & KV_OPT_GID ? home->attr.gid : write->gid;
    return write->mode != before.mode || write->uid != before.uid || write->gid != before.gid;
}

/* The write has succeeded, so a failed read does not fail it. */
static void on_read_back(struct route *parent, struct route *sub)
{
    const struct kv_reply *home = &sub->result.reply;
    struct kv_request write = TAILQ_PREV(sub, route_list, sibling)->request;
    if (is_redirect(sub))
        route_retry_later(parent, sub->pinned, home);
    else if ((!home->error || home->error == -ENODATA) && adopt_values(&write, home))
        write_copies(parent, &write, sub->pinned);
    else
        finish_write(parent);
}

/* A former home must reject the read, so it carries the map version or the key. */
static void read_back(struct route *parent, const struct merged_dir *dir)
{
    bool is_xattr = parent->request.op != KV_OP_SETATTR;
    const struct kv_request read = {.op = is_xattr ? KV_OP_GETXATTR : KV_OP_STAT,
                                    .options = is_xattr || !router_in_cluster(parent->router) ? 0 : KV_OPT_MAP,
                                    .inode = is_xattr ? kv_ref_key(dir->entry->key) : kv_ref_id(parent->dir_id),
                                    .name = parent->request.name,
                                    .map_version = parent->router->map->version};
    if (route_add_subrequest(parent, &read, dir->home))
        route_await_subrequests(parent, on_read_back, 0);
}

static void on_written_all(struct route *parent, struct route *sub)
{
    const struct merged_dir *dir = route_dir_by_id(parent->router, parent->dir_id);
    const struct kv_request *request = &parent->request;
    if (parent->outstanding)
        return;
    TAILQ_FOREACH(sub, &parent->subrequests, sibling) {
        int error = sub->result.reply.error;
        if (is_redirect(sub) && parent->dir_id != ROOT_ID) {
            route_retry_later(parent, sub->pinned, &sub->result.reply);
            return;
        }
        if (error && error != -ENODATA && !is_redirect(sub)) {
            fail_or_recheck(parent, &sub->result.reply);
            return;
        }
    }
    bool is_inherited = request->op != KV_OP_SETATTR || request->options & KV_OWNER_OPTIONS;
    if (dir && is_inherited && parent->read_backs++ < READ_BACKS_MAX)
        read_back(parent, dir);
    else
        finish_write(parent);
}

/* The home has checked the write's conditions. The other shards apply it unconditionally. */
static void on_written_first(struct route *parent, struct route *sub)
{
    const struct merged_dir *dir = route_dir_by_id(parent->router, parent->dir_id);
    uint64_t map_version = sub->request.map_version;
    if (!(parent->written_at && sub->result.reply.error == -ENODATA) && !route_dir_all_succeeded(parent, sub))
        return;
    parent->written_at = sub->pinned;
    parent->request.options &= ~(KV_OPT_NX | KV_OPT_XX | KV_OPT_IF_OWNER);
    if (dir && dir->index && map_version != parent->router->map->version) {
        route_retry(parent); /* the home may have changed */
        return;
    }
    const struct kv_request request = write_request(parent);
    route_leave_queues(parent);
    write_copies(parent, &request, sub->pinned);
}

/* A write that is repeated under a newer map must not set the mode, owner or xattrs at the home again, where it could
 * overwrite a later write; they migrate with the name. It does repeat the times, because a migration gives its target
 * the later mtime of two copies. The root's attributes do not migrate, so its new home gets the whole write. */
static struct kv_request home_request(const struct route *route, const struct router_shard *home)
{
    struct kv_request request = write_request(route);
    if (!route->written_at || (route->dir_id == ROOT_ID && home != route->written_at))
        return request;
    request.options &= ~KV_OWNER_OPTIONS;
    if (request.op == KV_OP_SETATTR && request.options & TIME_OPTIONS)
        return request;
    return (struct kv_request){
        .op = KV_OP_STAT, .options = KV_OPT_MAP, .inode = request.inode, .map_version = request.map_version};
}

static void on_pinged(struct route *parent, struct route *sub)
{
    if (!route_dir_all_succeeded(parent, sub))
        return;
    parent->has_pinged = true;
    route_retry(parent);
}

/* A write must not start at the home while another copy is down, or it would fail halfway. Returns false if the route
 * has failed. */
static bool ping_suspect_copies(struct route *route, const struct merged_dir *dir)
{
    struct router_shard *shard;
    if (!dir->index && !route->router->options.for_mount)
        return true; /* the root has no queue, so later requests would overtake the write */
    TAILQ_FOREACH(shard, &route->router->shards, list) {
        bool is_up = shard->backend && backend_connected(shard->backend) && shard_is_responsive(shard);
        if (is_up || !dir_part_at(dir, shard)->has_copy || shard == dir->home)
            continue;
        if (shard->down)
            router_refresh(route->router, 0); /* the shard may have been removed */
        if (!route_add_subrequest(route, &(struct kv_request){.op = KV_OP_PING}, shard))
            return false;
    }
    return true;
}

/* Later requests for the directory wait for the home's reply, or a stat could return cached parts. A mount's kernel
 * orders its calls itself, and its path lookups must not wait for an unresponsive home. */
static void write_begin(struct route *route, const struct merged_dir *dir)
{
    const struct kv_request request = home_request(route, dir->home);
    route->shard = NULL;
    if (!route->router->options.for_mount)
        order_queue_set_state(route->router->queues, &route->queues, ORDER_IN_FLIGHT, 0);
    if (!route->has_pinged && !route->written_at && !ping_suspect_copies(route, dir))
        return;
    if (route->outstanding)
        route_await_subrequests(route, on_pinged, 0);
    else if (route_add_subrequest(route, &request, dir->home))
        route_await_subrequests(route, on_written_first, 0);
}

/* Only a setattr depends on the reply. */
static void on_undivided(struct route *parent, struct route *sub)
{
    if (sub->result.reply.error && parent->request.op == KV_OP_SETATTR)
        route_finish(parent, &sub->result.reply);
    else
        reply_to_write(parent, NULL);
}

/* Completes a write after the copies have become one, wherever the directory is by now. */
static void finish_undivided(struct route *route)
{
    struct kv_request request = home_request(route, NULL);
    request.options &= ~KV_OPT_MAP;
    request.inode = kv_ref_id(route->dir_id);
    route->shard = NULL;
    route_leave_queues(route);
    if (route_add_subrequest(route, &request, NULL))
        route_await_subrequests(route, on_undivided, 0);
}

bool route_dir_begin(struct route *route)
{
    const struct kv_request *request = &route->request;
    const struct kv_ref *inode = route_inode(request);
    enum kv_op op = request->op;
    bool lists = op == KV_OP_LS || op == KV_OP_READDIR;
    bool writes = op == KV_OP_SETATTR || op == KV_OP_SETXATTR || op == KV_OP_REMOVEXATTR;
    const struct merged_dir *dir = lists || writes || op == KV_OP_STAT ? route_dir_by_ref(route->router, inode) : NULL;
    if (!dir && route->written_at) {
        finish_undivided(route);
        return true;
    }
    if (!dir || (dir->index && request->options & KV_OPT_PARENT))
        return false;
    route->dir_id = dir->entry->id;
    if (lists)
        route_listing_begin(route, dir);
    else if (writes)
        write_begin(route, dir);
    else
        stat_begin(route, dir);
    return true;
}
