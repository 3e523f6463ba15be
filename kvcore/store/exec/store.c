#include "kvcore/store/exec/store.h"

#include "kvcore/store/exec/allowance.h"
#include "kvcore/store/exec/store_tier.h"

static uint64_t lower(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* Unlinked inodes are excluded while an in-use query is pending (server) or while they are draining (embedded). */
static uint64_t used_without_unlinked(const struct store *store, uint64_t queried)
{
    const struct mem *mem = &store->state.tree->mem;
    uint64_t max = store->options.memory_bytes_max;
    uint64_t draining = lower(eviction_draining_bytes(&store->eviction), allowance_draining_bytes(max));
    uint64_t used = mem->used - mem->retained;
    return used - lower(used, queried > draining ? queried : draining);
}

uint64_t store_memory_used(const struct store *store)
{
    uint64_t queried = store->coherence ? store->coherence->inuse_queries.bytes : 0;
    if (queried)
        queried = lower(queried, store_unlinked_allowance(store));
    return used_without_unlinked(store, queried);
}

static uint64_t bucket_excess(const struct store *store) { return store->tier ? store_tier_excess_bytes(store) : 0; }

uint64_t store_used(const struct store *store) { return store_memory_used(store) + bucket_excess(store); }

uint64_t store_used_after_queries(const struct store *store)
{
    const struct inuse_batch *oldest = store->coherence ? inuse_queries_oldest(&store->coherence->inuse_queries) : NULL;
    if (!oldest)
        return store_used(store);
    /* Only a cache aborts an overdue query. */
    if (store->evict.policy == EVICT_NONE &&
        clock_mono_ms(store->options.clock) - oldest->since_ms >= INUSE_SHORT_TIMEOUT_MS)
        return store_used(store);
    return used_without_unlinked(store, store->coherence->inuse_queries.bytes) + bucket_excess(store);
}

uint64_t store_limit(const struct store *store)
{
    if (store->tier)
        return store_tier_memory_limit(store);

    uint64_t max = store->options.memory_bytes_max;
    enum migration_stage stage = store->state.ownership.stage;
    bool is_importing = stage == STAGE_IMPORTING || stage == STAGE_IMPORTED;
    if (!is_importing || store->evict.policy == EVICT_NONE)
        return max;
    return max + allowance_import_bytes(max, store->runtime.import.bytes);
}

uint64_t store_size(const struct store *store)
{
    return store_memory_used(store) + (store->tier ? store_tier_object_bytes(store) : 0);
}

uint64_t store_max_size(const struct store *store)
{
    if (!store->tier)
        return store->options.memory_bytes_max;
    return store_tier_is_emptying(store) ? store_limit(store) : store->tier->max_bytes;
}

/* Inodes and small files stay in memory. If they keep their share of the size, they may fill the memory first. */
__attribute__((noinline)) static uint64_t capacity_with_bucket(const struct store *store)
{
    uint64_t memory = store_memory_used(store), limit = store_limit(store), max = store_max_size(store);
    uint64_t resident = memory - lower(memory, store->tier->backlog_bytes) + 1;
    double at_full_memory = (double)(store_size(store) + 1) / (double)resident * (double)limit;
    return at_full_memory < (double)max ? (uint64_t)at_full_memory : max;
}

uint64_t store_capacity(const struct store *store)
{
    return store->tier ? capacity_with_bucket(store) : store->options.memory_bytes_max;
}

uint64_t store_unlinked_allowance(const struct store *store)
{
    if (store->evict.policy == EVICT_NONE)
        return allowance_unlinked_noeviction_bytes(store->options.system_bytes);
    if (sessions_may_reclaim_any(&store->state.sessions))
        return allowance_unlinked_grace_bytes(store->options.memory_bytes_max);
    return allowance_unlinked_bytes(store->options.memory_bytes_max, store_limit(store));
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
