/* Keeps the counts of eviction.h current as effects are applied, and tracks the victims that are about to be freed. */
#include "kvcore/store/exec/store.h"

enum { DRAINING_PERIOD_MS = 1000 }; /* a victim that is held for two periods is open somewhere, and counts again */

void eviction_close(struct eviction *eviction)
{
    buf_close(&eviction->request_ids);
    buf_close(&eviction->charges);
    buf_close(&eviction->claims);
    buf_close(&eviction->overdrawn);
    radix_close(&eviction->displaced, &eviction->mem);
    radix_close(&eviction->draining[0].sizes, &eviction->mem);
    radix_close(&eviction->draining[1].sizes, &eviction->mem);
}

void eviction_end_draining_periods(struct store *store)
{
    struct eviction *eviction = &store->eviction;
    int64_t now_ms = clock_mono_ms(store->options.clock);
    int64_t periods = (now_ms - eviction->period_ms) / DRAINING_PERIOD_MS;
    for (int64_t i = 0; i < periods && i < 2; i++) {
        radix_close(&eviction->draining[1].sizes, &eviction->mem);
        eviction->draining[1] = eviction->draining[0];
        eviction->draining[0] = (struct draining){0};
        eviction->period_ms = now_ms;
    }
}

static void begin_draining(struct store *store, uint64_t id)
{
    struct draining *draining = &store->eviction.draining[0];
    uintptr_t bytes = inode_memory_bytes(tree_find(store->state.tree, id));
    eviction_end_draining_periods(store);
    if (!radix_find(&draining->sizes, id) && radix_set(&draining->sizes, &store->eviction.mem, id, (void *)bytes) == 0)
        draining->bytes += bytes;
}

void eviction_after_effect(struct store *store, const struct effect *effect, bool by_store)
{
    struct eviction *eviction = &store->eviction;
    uint64_t removed = effect->kind == EFFECT_RELEASE ? effect->id : effect->ret_other;
    if (removed && eviction->displaced.count && !tree_find(store->state.tree, removed))
        radix_remove(&eviction->displaced, &eviction->mem, removed);
    if (effect->kind != EFFECT_WRITE && effect->kind != EFFECT_SET && effect->kind != EFFECT_ATTR)
        store->evict.exhausted = false;
    if (effect->kind == EFFECT_CREATE)
        evict_record_create(&store->evict, store->state.tree, effect->ret_inode);
    else if (effect->ret_held && by_store && store->holder && store->evict.policy != EVICT_NONE)
        begin_draining(store, effect->ret_held);
    for (size_t i = 0; effect->kind == EFFECT_RELEASE && i < 2; i++)
        eviction->draining[i].bytes -=
            (uintptr_t)radix_remove(&eviction->draining[i].sizes, &eviction->mem, effect->id);
}
