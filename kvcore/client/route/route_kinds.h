/* The kinds of routing (struct route_kind), and the functions that they share. The core does not call these. */
#ifndef KV_CLIENT_ROUTE_ROUTE_KINDS_H
#define KV_CLIENT_ROUTE_ROUTE_KINDS_H

#include "kvcore/client/route/router_internal.h"

extern const struct route_kind_table route_kinds;

extern const struct route_kind route_keys_kind, route_locate_kind, route_statfs_kind, session_mux_kind;
extern const struct route_kind route_dir_stat_kind, route_dir_write_kind, route_listing_kind;
extern const struct route_kind route_resp_split_kind, route_resp_rename_kind, route_resp_keyspace_kind;
extern const struct route_kind route_all_kind, route_sync_dir_kind, route_du_kind, route_dump_kind, route_kill_kind,
    route_own_map_kind; /* route_all.c */

/* --- route_fanout.c --- */

static inline bool fanout_has_shards(const struct route *route) { return route->router->map->shard_count > 1; }

static inline bool fanout_is_redirect(const struct route *sub)
{
    return sub && (sub->result.reply.error == KV_MOVED || sub->result.reply.error == KV_DETOUR) &&
           sub->result.reply.routing_version;
}

/* Returns the divided directory that the request is about, or NULL. */
struct merged_dir *fanout_dir(const struct route *route);
bool fanout_has_dir(const struct route *route);
/* Like route_add_subrequest, but refers to `dir` by id unless the shard is its home. `dir` may be NULL. */
bool fanout_add(struct route *parent, const struct merged_dir *dir, const struct kv_request *request,
                struct router_shard *shard);
/* Finishes the parent with a subrequest's error, or retries it if an outdated map would explain the error. */
void fanout_fail(struct route *parent, const struct kv_reply *error);
/* For on_subrequest. Returns true once all subrequests have succeeded. After an error, finishes or retries the
 * parent. */
bool fanout_all_succeeded(struct route *parent, struct route *sub);
/* For parents that accept partial results: adds a subrequest for each responsive shard that `wanted` selects, or for
 * all selected shards if none is responsive. Returns false if the parent has failed. */
bool fanout_add_responsive(struct route *parent, const struct merged_dir *dir, const struct kv_request *request,
                           bool (*wanted)(const struct route *parent, const struct router_shard *shard));
/* For such a parent's on_subrequest. Returns true if the parent should finish with the replies so far. `has_some` means
 * that a result exists even without any reply. */
bool fanout_is_complete(struct route *parent, const struct route *sub, bool has_some);

/* --- route_keys.c: these require a struct key_split as the route's state --- */

/* The assignment of a request's keys to parts, each of which becomes a subrequest. */
struct key_split {
    uint32_t part_count;
    uint32_t *part_of_key; /* owns the memory of all three arrays */
    uint32_t *order;       /* the indexes of the keys, sorted by part */
    uint32_t *ends;        /* for each part, where its keys end in `order` */
};

/* Makes one part of each shard's keys, or of each key with split_each_key. Returns false if the route has failed. */
bool keys_assign_parts(struct route *route);
/* Sends the parts. `commands` has each part's Redis commands, or is NULL. */
void keys_send_parts(struct route *route, const struct buf *commands);
/* For on_subrequest. Returns true once all parts have succeeded. After an error, finishes the parent. */
bool keys_all_succeeded(struct route *parent);
void keys_free(struct route *route);

/* --- route_resp.c --- */

bool route_resp_is_cross_shard_rename(const struct route *route);
/* Finish the route in the next tick: with a copy of this Redis reply, or with the error `rc` if that is negative.
 * route_resp_finish_merged closes the buffer. */
void route_resp_finish(struct route *route, struct bytes encoded);
void route_resp_finish_merged(struct route *route, int rc, struct buf *merged);

/* --- route_statfs.c --- */

/* Requests the shard's statfs in a later tick, and caches the reply. */
void statfs_prefetch(struct router_shard *shard);

#endif
