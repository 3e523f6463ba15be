/* Presents the sessions at all shards as a single session to a caller with leases.
 *
 * Sequence numbers: each shard numbers its recalls and its in-use queries, and acknowledgments are cumulative. The
 * router renumbers them into one sequence of each kind, and translates the caller's acknowledgment into each shard's
 * last number up to that point.
 *
 * Holds: an unlinked inode is held at the shard that returned it or queried it, and must be released there. The router
 * records that shard for each inode. An inode without a record is released at all shards: a `claim` may have held it at
 * any of them, and so may a reply that was lost at a restart of the caller.
 *
 * The router replies to `keep` and `release` immediately, and delivers them in the background. Otherwise one shard that
 * is down would prevent the caller from releasing inodes at the others.
 */
#include "kvcore/client/route/session_mux.h"

#include "kvcore/client/route/route_kinds.h"

#include <stdlib.h>

enum { RELEASE_RETRY_MS = 100, RESUMED_RELEASES_MAX = 256 /* in one request */ };

struct sequence_item {
    uint64_t number;
    struct router_shard *shard;
    uint64_t shard_sequence; /* 0 if the shard's session, and so the number, has expired */
};

/* An inode of a `keep` or `release` request, and its shard. */
struct bound_id {
    struct router_shard *shard;
    uint64_t id;
    bool is_for_all; /* the shard is unknown */
};

static struct sequence_item *items_of(const struct sequence_map *sequence, size_t *ret_count)
{
    *ret_count = sequence->items.len / sizeof(struct sequence_item);
    return (struct sequence_item *)(void *)sequence->items.data;
}

/* Returns the router's number for a shard's message. The first number equals the shard's, because the caller may have
 * received it before the router was created. If memory runs out, the message is acknowledged only with the shard's next
 * one. */
static uint64_t sequence_add(struct sequence_map *sequence, struct router_shard *shard, uint64_t shard_sequence)
{
    sequence->last = sequence->last || !shard_sequence ? sequence->last + 1 : shard_sequence;
    const struct sequence_item item = {sequence->last, shard, shard_sequence};
    if (shard)
        (void)buf_append(&sequence->items, &item, sizeof item);
    return sequence->last;
}

/* Removes the items up to `number`, and stores each shard's last number among them in its ack_number. */
static void sequence_acknowledge(struct sequence_map *sequence, uint64_t number)
{
    size_t count, taken = 0;
    const struct sequence_item *items = items_of(sequence, &count);
    for (; taken < count && items[taken].number <= number; taken++)
        items[taken].shard->ack_number = items[taken].shard_sequence;
    if (taken)
        buf_consume(&sequence->items, taken * sizeof *items);
}

static void sequence_expire(struct sequence_map *sequence, const struct router_shard *shard)
{
    size_t count;
    struct sequence_item *items = items_of(sequence, &count);
    for (size_t i = 0; i < count; i++)
        if (items[i].shard == shard)
            items[i].shard_sequence = 0;
}

/* --- recalls ---------------------------------------------------------------------------------------------------- */

uint64_t router_recall(struct router *router, struct router_shard *shard, const struct kv_recall *recall)
{
    router->invalidations++;
    for (size_t i = 0; shard && i < recall->count; i++) {
        const struct merged_dir *dir = route_dir_by_id(router, recall->invalidations[i].id);
        if (dir)
            route_dir_invalidate(shard, dir);
        if (dir && !dir->index && recall->invalidations[i].kind == KV_INVAL_ALL)
            router_hint_map(shard, 0);
    }
    return sequence_add(&router->sessions.recalls, shard, recall->ticket);
}

void router_recalled(struct router *router, uint64_t ticket)
{
    struct router_shard *shard;
    sequence_acknowledge(&router->sessions.recalls, ticket);
    TAILQ_FOREACH(shard, &router->shards, list) {
        const struct kv_request request = {.op = KV_OP_RECALLED, .ticket = shard->ack_number};
        shard->ack_number = 0;
        if (request.ticket && shard->backend)
            router->ops->notify(router->user, shard->backend, &request);
    }
}

/* The caller has dropped its cache. The recalls are still acknowledged, in case the session is alive. */
void router_shard_expired(struct router_shard *shard)
{
    route_dir_invalidate_all(shard);
    sequence_expire(&shard->router->sessions.queries, shard);
    if (!backend_connected(shard->backend))
        sequence_expire(&shard->router->sessions.recalls, shard);
    else if (shard->in_map)
        route_probe_unresponsive(shard);
}

void router_shard_suspended(struct router_shard *shard)
{
    route_dir_invalidate_all(shard);
    if (shard->in_map)
        route_probe_unresponsive(shard);
}

void router_notify(struct router *router, const struct kv_request *request)
{
    const struct kv_ref *inode = route_inode(request);
    const struct router_shard *shard = inode && router->map ? route_shard_of(router, inode) : router->origin;
    if (shard && shard->backend)
        router->ops->notify(router->user, shard->backend, request);
}

/* --- holds ------------------------------------------------------------------------------------------------------ */

/* The caller considers these inodes released, so only the log can make a successor repeat the request. */
static void begin_release(struct session_mux *mux, const struct kv_request *release)
{
    for (size_t i = 0; mux->log && i < release->inode_count; i++) {
        struct id_shard_entry *entry = id_shard_map_add(&mux->releasing, release->inodes[i].id);
        if (entry && entry->count++ == 0)
            RESUME_LOG_PUT(mux->log, RESUME_RELEASE, entry->id, true);
    }
}

static void end_release(struct session_mux *mux, const struct kv_request *release)
{
    for (size_t i = 0; i < release->inode_count; i++) {
        struct id_shard_entry *entry = id_shard_map_find(&mux->releasing, release->inodes[i].id);
        if (!entry || --entry->count)
            continue;
        RESUME_LOG_PUT(mux->log, RESUME_RELEASE, entry->id, false);
        id_shard_map_remove(&mux->releasing, entry);
    }
}

static void on_released(struct route *route, const struct kv_reply *reply)
{
    int error = reply->error;
    if (error == KV_BUSY || error == -ENOMEM || error == -ENOSPC || error == -EIO)
        route_send_internal(route->pinned, &route->request, on_released,
                            router_now_ms(route->router) + RELEASE_RETRY_MS);
    else
        end_release(&route->router->sessions, &route->request);
}

/* The shard's channel fails the releases that it has, for the same reason (pending_server_restarted). */
void router_shard_restarted(struct router_shard *shard)
{
    struct route *route;
    TAILQ_FOREACH(route, &shard->router->routes, sibling)
        if (shard->router->options.for_mount && route->on_done == on_released && route->pinned == shard &&
            route->state == ROUTE_BLOCKED)
            route_cancel(route, KV_UNCERTAIN);
}

static void send_release(struct router_shard *shard, const struct kv_request *release)
{
    begin_release(&shard->router->sessions, release);
    if (!route_send_internal(shard, release, on_released, 0))
        end_release(&shard->router->sessions, release);
}

static void hold_drop_record(struct session_mux *mux, struct id_shard_entry *held)
{
    RESUME_LOG_PUT(mux->log, RESUME_HOLD, held->id, 0);
    id_shard_map_remove(&mux->holds, held);
}

/* A file that is linked or migrated to another shard may be held at both. A failover may still undo the second hold, so
 * a mount keeps the first. Without a record, its releases reach both shards, and it sends them all at once.
 *
 * Another caller may release one hold and rely on the other. So the router releases the first now, and discards the
 * caller's release later. */
static void hold_add(struct router_shard *shard, uint64_t id)
{
    struct session_mux *mux = &shard->router->sessions;
    struct id_shard_entry *held = id_shard_map_add(&mux->holds, id);
    route_record_location(shard, id);
    if (!held)
        return;
    if (held->count && held->shard != shard->number && shard->router->options.for_mount) {
        hold_drop_record(mux, held);
        return;
    }
    const struct kv_ref ref = kv_ref_id(id);
    const struct kv_request release = {.op = KV_OP_RELEASE, .inodes = &ref, .inode_count = 1};
    struct router_shard *before = router_shard(shard->router, held->shard);
    for (; before && before != shard && held->count; held->count--, held->released++)
        send_release(before, &release);
    RESUME_LOG_PUT(mux->log, RESUME_HOLD, id, shard->number);
    held->shard = shard->number;
    held->count += held->count < UINT16_MAX;
}

/* Removes one hold. Returns the shard to send the release to, or NULL without a record or after an early
 * release. */
static struct router_shard *hold_remove(struct router *router, uint64_t id)
{
    struct id_shard_entry *held = id_shard_map_find(&router->sessions.holds, id);
    if (!held)
        return NULL;
    if (held->released) {
        held->released--;
        return NULL;
    }
    struct router_shard *shard = router_shard(router, held->shard);
    if (--held->count == 0)
        hold_drop_record(&router->sessions, held);
    return shard ? shard : router->origin;
}

/* A file that was linked to another shard may have been unlinked there. Reclaiming it here would create a hold that is
 * never released. A mount sends a release for each reclaimed inode, and its open file may have migrated since the
 * record. */
size_t router_filter_reclaim(const struct router_shard *shard, struct kv_ref *refs, size_t count)
{
    size_t kept = 0;
    for (size_t i = 0; i < count; i++) {
        const struct id_shard_entry *held = id_shard_map_find(&shard->router->sessions.holds, refs[i].id);
        const struct router_shard *holder = held ? router_shard(shard->router, held->shard) : NULL;
        if (!holder || holder == shard || shard->router->options.for_mount)
            refs[kept++] = refs[i];
    }
    return kept;
}

void session_mux_record_hold(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply)
{
    if (op == KV_OP_TMPFILE)
        hold_add(shard, reply->attr.id);
    else if ((op == KV_OP_UNLINK || op == KV_OP_RMDIR || op == KV_OP_RENAME) && reply->uint)
        hold_add(shard, reply->uint);
}

void router_late_reply(struct router_shard *shard, enum kv_op op, const struct kv_reply *reply)
{
    route_dir_invalidate_all(shard);
    if (!reply->error)
        session_mux_record_hold(shard, op, reply);
}

/* --- in-use queries --- */

uint64_t router_inuse_query(struct router_shard *shard, const struct kv_inuse_query *gone)
{
    struct router *router = shard->router;
    uint64_t number = sequence_add(&router->sessions.queries, shard, gone->number);
    for (size_t i = 0; i < gone->count; i++) {
        const uint64_t pair[] = {number, gone->ids[i]};
        struct id_shard_entry *queried = buf_append(&router->sessions.queried_order, pair, sizeof pair) == 0
                                             ? id_shard_map_add(&router->sessions.queried, gone->ids[i])
                                             : NULL;
        if (queried) {
            queried->shard = shard->number;
            queried->count++;
        }
    }
    return number;
}

/* Removes the ids of the queries up to `number`. An id that also appears in a later query stays. */
static void queried_remove(struct router *router, uint64_t number)
{
    const uint64_t *pairs = (const uint64_t *)(const void *)router->sessions.queried_order.data;
    size_t count = router->sessions.queried_order.len / (2 * sizeof *pairs), taken = 0;
    for (; taken < count && pairs[2 * taken] <= number; taken++) {
        struct id_shard_entry *queried = id_shard_map_find(&router->sessions.queried, pairs[2 * taken + 1]);
        if (queried && --queried->count == 0)
            id_shard_map_remove(&router->sessions.queried, queried);
    }
    if (taken)
        buf_consume(&router->sessions.queried_order, taken * 2 * sizeof *pairs);
}

static struct router_shard *keep_at(struct router *router, uint64_t id)
{
    const struct id_shard_entry *queried = id_shard_map_find(&router->sessions.queried, id);
    struct router_shard *shard = queried ? router_shard(router, queried->shard) : NULL;
    shard = shard ? shard : router->origin;
    if (shard)
        hold_add(shard, id);
    return shard;
}

/* Sends each shard its ids, together with its ack_number. `refs` is scratch space for all ids. */
static void send_bound(struct router *router, enum kv_op op, const struct bound_id *ids, size_t count,
                       struct kv_ref *refs)
{
    struct router_shard *shard;
    TAILQ_FOREACH(shard, &router->shards, list) {
        struct kv_request request = {.op = op, .ticket = shard->ack_number, .inodes = refs};
        shard->ack_number = 0;
        for (size_t i = 0; i < count; i++)
            if (ids[i].is_for_all ? shard->number != ROUTER_NO_SHARD : ids[i].shard == shard)
                refs[request.inode_count++] = kv_ref_id(ids[i].id);
        if (!shard->backend || (!request.inode_count && !request.ticket))
            continue;
        if (op == KV_OP_RELEASE)
            send_release(shard, &request);
        else
            route_send_internal(shard, &request, NULL, 0);
    }
}

static void keep_or_release(struct route *route)
{
    struct router *router = route->router;
    const struct kv_request *request = &route->request;
    bool keeps = request->op == KV_OP_KEEP;
    struct bound_id *ids = calloc(request->inode_count + 1, sizeof *ids);
    struct kv_ref *refs = calloc(request->inode_count + 1, sizeof *refs);
    if (ids && refs) {
        for (size_t i = 0; i < request->inode_count; i++) {
            uint64_t id = request->inodes[i].id;
            bool is_for_all = !keeps && !id_shard_map_find(&router->sessions.holds, id);
            if (request->inodes[i].kind == KV_REF_ID)
                ids[i] = (struct bound_id){keeps ? keep_at(router, id) : hold_remove(router, id), id, is_for_all};
        }
        if (keeps) {
            sequence_acknowledge(&router->sessions.queries, request->ticket);
            queried_remove(router, request->ticket);
        }
        send_bound(router, request->op, ids, request->inode_count, refs);
        route_finish_soon(route, &(struct kv_reply){.kind = KV_REPLY_NIL});
    } else {
        route_fail(route, -ENOMEM, "out of memory for the request");
    }
    free(ids);
    free(refs);
}

const struct route_kind session_mux_kind = {.start = keep_or_release};

void session_mux_close(struct session_mux *mux)
{
    buf_close(&mux->recalls.items);
    buf_close(&mux->queries.items);
    buf_close(&mux->queried_order);
    id_shard_map_clear(&mux->queried);
    id_shard_map_clear(&mux->holds);
    id_shard_map_clear(&mux->releasing);
}

/* --- resuming in another process --- */

/* An inherited inode counts as held once, like at the caller. Any further release goes to all shards. */
void session_mux_replay(struct router *router, const struct resume_record *record)
{
    struct id_shard_map *map = record->type == RESUME_HOLD ? &router->sessions.holds : &router->sessions.releasing;
    struct id_shard_entry *entry = id_shard_map_add(map, record->numbers[0]);
    if (entry && record->numbers[1])
        *entry = (struct id_shard_entry){.id = entry->id, .shard = (uint32_t)record->numbers[1], .count = 1};
    else
        id_shard_map_remove(map, entry);
    const struct router_shard *shard = router_shard(router, (uint32_t)record->numbers[1]);
    if (record->type == RESUME_HOLD && shard)
        route_record_location(shard, record->numbers[0]); /* a search may not find it at a removed shard */
}

/* A shard counts the holds of an inode, so a repeated release could end one that is still needed. */
void session_mux_set_log(struct router *router, const struct resume_log *log)
{
    struct session_mux *mux = &router->sessions;
    struct id_shard_map inherited = mux->releasing;
    struct bound_id ids[RESUMED_RELEASES_MAX];
    struct kv_ref refs[RESUMED_RELEASES_MAX];
    mux->releasing = (struct id_shard_map){0};
    mux->log = log;
    for (size_t i = 0, count = 0; i < inherited.capacity; i++) {
        uint64_t id = inherited.entries[i].id;
        if (id && !id_shard_map_find(&mux->holds, id))
            ids[count++] = (struct bound_id){.id = id, .is_for_all = true};
        if (count == RESUMED_RELEASES_MAX || (count && i + 1 == inherited.capacity)) {
            send_bound(router, KV_OP_RELEASE, ids, count, refs);
            count = 0;
        }
    }
    id_shard_map_clear(&inherited);
}

void session_mux_save(const struct router *router)
{
    const struct session_mux *mux = &router->sessions;
    for (size_t i = 0; i < mux->holds.capacity; i++)
        if (mux->holds.entries[i].id)
            RESUME_LOG_PUT(mux->log, RESUME_HOLD, mux->holds.entries[i].id, mux->holds.entries[i].shard);
    for (size_t i = 0; i < mux->releasing.capacity; i++)
        if (mux->releasing.entries[i].id)
            RESUME_LOG_PUT(mux->log, RESUME_RELEASE, mux->releasing.entries[i].id, true);
}
