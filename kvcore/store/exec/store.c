#include "kvcore/store/exec/store.h"

static uint64_t lower(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* Unlinked inodes are excluded while an in-use query is pending (server) or while they are draining (embedded store). A
 * single victim may be half of a cache. */
uint64_t store_used(const struct store *store)
{
    const struct mem *mem = &store->state.tree->mem;
    uint64_t max = store->options.memory_bytes_max;
    bool is_large_cache = store->evict.policy != EVICT_NONE && max / 2 > INUSE_PENDING_BYTES_MAX;
    uint64_t queried = store->coherence ? lower(store->coherence->inuse_queries.bytes,
                                                is_large_cache ? max / 2 : INUSE_PENDING_BYTES_MAX)
                                        : 0;
    uint64_t draining = lower(eviction_draining_bytes(&store->eviction), max);
    uint64_t used = mem->used - mem->retained;
    return used - lower(used, queried > draining ? queried : draining);
}

/* Imported slots cannot be evicted before they open. They may displace three quarters of a cache; beyond that the limit
 * rises, so that a full shard can take over another of its size and keep its own hottest files. */
uint64_t store_limit(const struct store *store)
{
    uint64_t max = store->options.memory_bytes_max, imported = store->runtime.import.bytes, quarter = max / 4;
    enum migration_stage stage = store->state.ownership.stage;
    if (imported <= max - quarter || store->evict.policy == EVICT_NONE ||
        (stage != STAGE_IMPORTING && stage != STAGE_IMPORTED))
        return max;
    return max + lower(imported - (max - quarter), quarter);
}

void store_add_sink(struct store *store, struct store_sink *sink)
{
    sink->next = store->sinks;
    store->sinks = sink;
}

void store_remove_sink(struct store *store, struct store_sink *sink)
{
    struct store_sink **at = &store->sinks;
    while (*at && *at != sink)
        at = &(*at)->next;
    if (*at)
        *at = sink->next;
}

void store_add_info_source(struct store *store, struct store_info_source *source)
{
    source->next = store->info_sources;
    store->info_sources = source;
}

void store_remove_info_source(struct store *store, struct store_info_source *source)
{
    struct store_info_source **at = &store->info_sources;
    while (*at && *at != source)
        at = &(*at)->next;
    if (*at)
        *at = source->next;
}

bool store_sends_dir_below(const struct store *store, const struct inode *dir)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    for (uint32_t i = 0; inode_is_dir(dir) && i < ownership->intent_count; i++) {
        const struct inode *top = tree_find(store->state.tree, ownership->intents[i].id);
        if (top && inode_is_dir(top) && inode_is_within(top, dir))
            return true;
    }
    return false;
}

bool store_may_remove(const struct store *store, const struct inode *inode)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    if (!ownership->map)
        return true;
    int slot = tree_inode_slot(store->state.tree, inode);
    return (slot < 0 || slot_set_has(&ownership->open, (unsigned)slot)) &&
           !slot_ownership_intent_covering(ownership, inode) && !store_sends_dir_below(store, inode);
}

bool store_is_pinned(const struct store *store, const struct inode *inode)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    if (!inode_is_dir(inode) || inode->id == ROOT_ID || !slot_ownership_is_pinned(ownership, inode->id))
        return false;
    return !spread_by_id(&ownership->map->spreads, inode->id) || tree_spread_of(store->state.tree, inode);
}

bool store_is_migrating(const struct store *store, const struct migrating_set *migrating, uint64_t id)
{
    const struct inode *inode = tree_find(store->state.tree, id);
    if (!migrating->slots)
        return id == migrating->id || inode_is_within(inode, tree_find(store->state.tree, migrating->id));
    int slot = id == ROOT_ID ? 0 : inode ? tree_inode_slot(store->state.tree, inode) : -1;
    return slot >= 0 && slot_set_has(migrating->slots, (unsigned)slot);
}
