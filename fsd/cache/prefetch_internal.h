/* What the rules of prefetching share. See prefetch.h. */
#ifndef KV_FSD_CACHE_PREFETCH_INTERNAL_H
#define KV_FSD_CACHE_PREFETCH_INTERNAL_H

#include "fsd/cache/meta_cache_internal.h"
#include "fsd/cache/prefetch.h"
#include "kvcore/base/id.h"
#include "kvcore/client/bulk_flow.h"
#include "kvcore/os/clock.h"

#include <sys/param.h>

enum {
    /* A miss lowers the penalty by 1. An unused value raises it by PENALTY_STEP, and a used one lowers it as much. */
    PENALTY_STEP = 8,
    PENALTY_PAUSE = PREFETCH_BATCH_FILES * PENALTY_STEP,
    PENALTY_MAX = 4 * PENALTY_PAUSE,
    FIRST_FLIGHT_BYTES = 64 << 10, /* on a link that has not been measured; 50 ms at 10 Mbit/s */
};

/* Returns whether a recall has recently discarded prefetching in this directory before it had paid off. */
static inline bool prefetch_is_paused(const struct prefetch *prefetch, uint64_t dir)
{
    const struct dir_history *history = lru_table_find(&prefetch->cache->histories, dir);
    return history && clock_mono_ms(prefetch->cache->clock) < history->paused_until_ms;
}

/* A listing of the mount point would make every new top-level key wait for this mount. */
static inline bool prefetch_may_list(const struct prefetch *prefetch, uint64_t dir)
{
    return dir != ROOT_ID || meta_cache_is_root_listed(prefetch->cache);
}

static inline bool prefetch_has_kernel_listing(const struct prefetch *prefetch, uint64_t dir)
{
    return prefetch->has_kernel_listing && prefetch->has_kernel_listing(prefetch->user, dir);
}

static inline bool prefetch_is_small(const struct prefetch *prefetch, const struct cached_inode *inode)
{
    return inode->attr.size &&
           inode->attr.size <= meta_cache_value_bytes_max(prefetch->cache, META_CACHE_FETCHED_BYTES_MAX);
}

/* Returns whether the inode has an unread value that was fetched because a read seemed likely. */
static inline bool prefetch_was_predicted(const struct cached_inode *inode)
{
    return inode->is_fetched && !inode->is_incidental;
}

static inline struct read_link prefetch_link(const struct prefetch *prefetch, uint64_t id)
{
    if (!prefetch->read_link)
        return (struct read_link){.trip_bytes = UINT32_MAX, .window_bytes = UINT32_MAX, .flight_bytes_max = UINT32_MAX};
    return prefetch->read_link(prefetch->user, id);
}

/* Returns how many bytes a rule may have in flight to the inode's shard. A few round trips' worth keep the link busy
 * with little delay for recalls (bulk_flow.h). The minimum is the smallest request that measures the link. */
static inline uint64_t prefetch_link_bytes(const struct prefetch *prefetch, uint64_t id)
{
    const struct read_link link = prefetch_link(prefetch, id);
    if (!link.trip_bytes)
        return FIRST_FLIGHT_BYTES;
    return MAX(MIN(link.window_bytes, link.flight_bytes_max), BULK_FLOW_REQUEST_BYTES_MIN);
}

static inline struct kv_request prefetch_leased_page(uint64_t dir, uint64_t cookie, uint32_t limit)
{
    return (struct kv_request){.op = KV_OP_READDIR,
                               .options = KV_OPT_LIMIT | KV_OPT_LEASE | KV_OPT_LONG,
                               .inode = kv_ref_id(dir),
                               .cookie = cookie,
                               .limit = limit};
}

static inline void prefetch_batch_add(struct prefetch_batch *batch, struct cached_inode *inode)
{
    batch->files[batch->count++] = kv_ref_id(inode->attr.id);
    batch->bytes += inode->attr.size;
    inode->was_requested = true;
}

static inline struct kv_request prefetch_batch_request(const struct prefetch_batch *batch)
{
    return (struct kv_request){.op = KV_OP_MGET,
                               .options = KV_OPT_PEEK,
                               .inodes = batch->files,
                               .inode_count = batch->count,
                               .length = batch->bytes};
}

void prefetch_dir_on_event(struct prefetch *prefetch, const struct meta_cache_event *event);
bool prefetch_dir_next(struct prefetch *prefetch, struct kv_request *ret_request, struct prefetch_sent *ret_sent);

/* Forgets the uses, and ends the walk. Requests may still be in flight. */
void prefetch_tree_reset(struct prefetch *prefetch);
void prefetch_tree_on_event(struct prefetch *prefetch, const struct meta_cache_event *event);
bool prefetch_tree_next(struct prefetch *prefetch, struct kv_request *ret_request, struct prefetch_sent *ret_sent);
/* Call this after the cache has had the reply. */
void prefetch_tree_on_reply(struct prefetch *prefetch, const struct prefetch_sent *sent);
/* Returns whether a walk in progress includes the values of this directory. */
bool prefetch_tree_covers(struct prefetch *prefetch, uint64_t dir);

void prefetch_links_on_event(struct prefetch *prefetch, const struct meta_cache_event *event);
bool prefetch_links_next(struct prefetch *prefetch, struct kv_request *ret_request, struct prefetch_sent *ret_sent);
void prefetch_links_on_reply(struct prefetch *prefetch, const struct prefetch_sent *sent, const struct kv_reply *reply);

void prefetch_recalled_on_event(struct prefetch *prefetch, const struct meta_cache_event *event);

#endif
