/* Keeps the counts of eviction.h current as effects are applied, and tracks the victims that are about to be freed. */
#include "kvcore/containers/dir.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"

#include <sys/param.h>

enum { DRAINING_PERIOD_MS = 1000 }; /* a victim that is held for two periods is open somewhere, and counts again */

void eviction_close(struct eviction *eviction)
{
    buf_close(&eviction->request_ids);
    buf_close(&eviction->charges);
    buf_close(&eviction->limit_charges);
    buf_close(&eviction->charged);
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

    /* What a file or unit has displaced is tracked until its inode is freed. */
    uint64_t removed = effect->kind == EFFECT_RELEASE ? effect->id : effect->ret_other;
    if (removed && eviction->displaced.count && !tree_find(store->state.tree, removed))
        radix_remove(&eviction->displaced, &eviction->mem, removed);

    /* A change of contents or attributes makes no new candidate. Any other effect may. */
    if (effect->kind != EFFECT_WRITE && effect->kind != EFFECT_SET && effect->kind != EFFECT_ATTR)
        store->evict.exhausted = false;

    /* A victim that the embedded mount still holds does not count as used memory for up to two draining periods. */
    if (effect->kind == EFFECT_CREATE)
        evict_record_create(&store->evict, store->state.tree, effect->ret_inode);
    else if (effect->ret_held && by_store && store->holder && store->evict.policy != EVICT_NONE)
        begin_draining(store, effect->ret_held);
    for (size_t i = 0; effect->kind == EFFECT_RELEASE && i < 2; i++)
        eviction->draining[i].bytes -=
            (uintptr_t)radix_remove(&eviction->draining[i].sizes, &eviction->mem, effect->id);
}

/* --- evictable memory --- */

uint64_t eviction_capacity(const struct store *store)
{
    return store->tier ? store_capacity(store) : store_limit(store);
}

enum { WALK_NAMES_MAX = 4096 }; /* for each statfs */

struct protection_walk {
    const struct store *store;
    const struct inode *top;
    unsigned visited;
    uint64_t protected_bytes, unvisited_bytes; /* charges (file_counts.h) */
};

/* Adds what `never` and volatile-ttl protect below `dir` to walk->protected_bytes. Enters a directory only if its names
 * may differ in that respect. After WALK_NAMES_MAX names, adds the rest to walk->unvisited_bytes instead. */
static void sum_protected(struct protection_walk *walk, const struct inode *dir)
{
    const struct tree *tree = walk->store->state.tree;
    const struct dentry *name = dir_next(inode_dir(dir), NULL);
    const struct inode *unit;
    struct file_counts counts = file_counts_of(dir);
    uint64_t left = file_counts_bytes(tree, dir);
    bool has_persistent = walk->store->evict.policy == EVICT_TTL && counts.expiring < counts.files;
    bool may_have_settings = tree->has_settings && inode_nlink(dir) > 2; /* only subdirectories can have any */
    bool is_never = name && dir_policy_name_scope(tree, name, &unit) == SCOPE_NEVER;

    /* A subdirectory can override `never`, but the walk searches for that only from its top. */
    bool is_all_persistent = has_persistent && !counts.expiring;
    bool is_all_never = is_never && !(dir == walk->top && may_have_settings);
    if (is_all_persistent || is_all_never) {
        walk->protected_bytes += left + file_counts_charge(dir);
        return;
    }
    if (!has_persistent && !may_have_settings)
        return;

    for (; name && walk->visited < WALK_NAMES_MAX; name = dir_next(inode_dir(dir), name)) {
        const struct inode *inode = dentry_inode(name);
        walk->visited++;
        left -= file_counts_subtree_bytes(tree, inode);
        if (inode_is_dir(inode))
            sum_protected(walk, inode);
        else if (is_never || (has_persistent && !(inode->flags & INODE_EXPIRES)))
            walk->protected_bytes += file_counts_charge(inode);
    }
    walk->unvisited_bytes += left;
}

/* A clock hand moves only while writes need memory, so its count may be missing or old. It adds the locked files, and
 * covers the names that the walk has not reached. */
uint64_t eviction_evictable_bytes(const struct store *store, const struct dir_limit *limit)
{
    const struct tree *tree = store->state.tree;
    struct protection_walk walk = {.store = store, .top = limit ? tree_find(tree, limit->id) : tree->root};
    if (store->evict.policy == EVICT_NONE)
        return 0;
    file_counts_apply_deferred(tree);
    uint64_t charges = file_counts_bytes(tree, walk.top), used = limit ? charges : store_size(store);
    if (!charges)
        return 0;
    sum_protected(&walk, walk.top);
    bool has_passed =
        limit ? limit->hand.last.candidate_bytes : store->evict.last.candidates || store->evict.last.protected_bytes;
    uint64_t kept_charges = walk.protected_bytes + (has_passed ? 0 : walk.unvisited_bytes);
    uint64_t kept = (uint64_t)((double)kept_charges / (double)charges * (double)used);
    kept = MAX(kept, limit ? limit->hand.last.protected_bytes : evict_protected_bytes_after_queries(&store->evict));
    return used - MIN(used, kept);
}
