/* Injects the bugs of spread directories and of full shards. The linker redirects calls of the real code to the
 * wrappers (WRAPPED). Most wrappers hide the spread directories from one function, which then treats
 * them as ordinary ones.
 */
#include "kvcore/cli/cluster/spread_plan.h"
#include "kvcore/client/route/merge.h"
#include "kvcore/store/migrate/attr_handoff.h"
#include "kvcore/store/migrate/purge.h"
#include "kvcore/store/migrate/rename_source.h"
#include "kvcore/store/state/export.h"
#include "tests/sim/cluster/cluster_internal.h"

WRAPPED(merge_dir_attr);
WRAPPED(store_purge_slots);
WRAPPED(export_new);
WRAPPED(tree_walk_within);
WRAPPED(attr_handoff_encode);
WRAPPED(rename_source_finish);

void bugs_change_step(struct spread_step *step, bool undoes)
{
    if (step->kind == SPREAD_GATHER && cluster.bug == (undoes ? CLUSTER_UNDOES_UNGATHERED : CLUSTER_SPREADS_UNGATHERED))
        step->kind = undoes ? SPREAD_REMOVE : SPREAD_DECLARE;
    if (step->kind == SPREAD_DECLARE && cluster.bug == CLUSTER_SPREADS_UNGATHERED)
        step->first = (step->first + SLOTS / 2) % SLOTS;
}

/* Makes the change in a map in which one shard has all slots, so that slot_map_spread accepts it. */
bool bugs_change_map(struct slot_map *next, const struct spread_step *step)
{
    if (cluster.bug != CLUSTER_SPREADS_UNGATHERED && cluster.bug != CLUSTER_UNDOES_UNGATHERED)
        return false;
    for (unsigned slot = 0; slot < SLOTS; slot++)
        next->owners[slot] = (uint16_t)step->shard;
    CHECK(spread_plan_apply(next, step) == 0);
    memcpy(next->owners, cluster.map->owners, sizeof next->owners);
    return true;
}

void __wrap_merge_dir_attr(struct kv_attr *whole, const struct kv_attr *part)
{
    if (cluster.bug != CLUSTER_SHOWS_ONE_PART || whole->id == ROOT_ID || !whole->leased)
        __real_merge_dir_attr(whole, part);
}

/* Returns the table, which the caller restores. */
static const struct spread_table *hide_spreads(struct tree *tree, enum cluster_bug bug)
{
    const struct spread_table *spreads = tree->spreads;
    if (cluster.bug == bug)
        tree->spreads = NULL;
    return spreads;
}

bool __wrap_store_purge_slots(struct store *store, size_t max)
{
    const struct spread_table *spreads = hide_spreads(store->state.tree, CLUSTER_PURGES_BY_ROOT_NAME);
    bool has_space = __real_store_purge_slots(store, max);
    store->state.tree->spreads = spreads;
    return has_space;
}

struct exporter *__wrap_export_new(const struct store_state *state, const struct slot_set *slots)
{
    const struct spread_table *spreads = hide_spreads(state->tree, CLUSTER_EXPORTS_BY_ROOT_NAME);
    struct exporter *exporter = __real_export_new(state, slots);
    state->tree->spreads = spreads;
    return exporter;
}

int __wrap_tree_walk_within(const struct tree *tree, const struct slot_set *slots, struct bytes key, bool follow,
                            int64_t now_ns, struct lookup_result *ret_result)
{
    struct tree *writable = (struct tree *)(uintptr_t)tree;
    const struct spread_table *spreads = hide_spreads(writable, CLUSTER_SYMLINK_SKIPS_CHECK);
    int rc = __real_tree_walk_within(tree, slots, key, follow, now_ns, ret_result);
    writable->spreads = spreads;
    return rc;
}

int __wrap_attr_handoff_encode(struct buf *out, const struct store *store)
{
    return cluster.bug == CLUSTER_HOME_OMITS_ATTRS ? 0 : __real_attr_handoff_encode(out, store);
}

/* --- full shards --- */

bool bugs_allow_eviction(const struct store *store, const struct inode *inode)
{
    const struct slot_ownership *ownership = &store->state.ownership;
    if (!cluster.bug || !inode_is_file(inode))
        return false;
    if (locks_has(&store->locks, inode->id))
        return cluster.bug == CLUSTER_EVICTS_LOCKED && store_may_remove(store, inode);
    if (slot_ownership_intent_for(ownership, inode->id))
        return cluster.bug == CLUSTER_EVICTS_RENAMED;
    return ownership->stage != STAGE_NONE && !store_may_remove(store, inode) &&
           cluster.bug == (ownership->stage == STAGE_FROZEN ? CLUSTER_EVICTS_FROZEN : CLUSTER_EVICTS_IMPORTED);
}

int bugs_free_memory(struct store *store, struct memory_need *need, typeof(eviction_free_memory) *real)
{
    struct exporter *exporter = store->runtime.exporter;
    struct coherence *coherence = store->coherence;
    bool is_import = need->slice_steps; /* only imports may yield here */
    if (is_import && cluster.bug == CLUSTER_TARGET_NEVER_EVICTS)
        return -ENOSPC;
    if (is_import && cluster.bug == CLUSTER_TARGET_IGNORES_LIMIT)
        return 0;
    if (cluster.bug == CLUSTER_IGNORES_POLICY)
        evict_set_policy(&store->evict, EVICT_LRU);
    if (cluster.bug == CLUSTER_STREAM_OMITS_EVICTION)
        store->runtime.exporter = NULL;
    if (cluster.bug == CLUSTER_EVICTS_WITHOUT_RECALL)
        store->coherence = NULL;
    int rc = real(store, need);
    store->runtime.exporter = exporter;
    store->coherence = coherence;
    return rc;
}

int __wrap_rename_source_finish(struct store *store, uint64_t number, int error, struct bytes text)
{
    if (error == -ENOSPC && cluster.bug == CLUSTER_FULL_TARGET_BLOCKS)
        return error;
    if (error == -ENOSPC && cluster.bug == CLUSTER_FULL_TARGET_LOSES_FILE)
        return __real_rename_source_finish(store, number, 0, bytes_of(""));
    return __real_rename_source_finish(store, number, error, text);
}
