/* Injects the bugs of spread directories. The linker redirects calls of the real code to the wrappers (--wrap in the
 * Makefile). Most wrappers hide the spread directories from one function, which then treats them as ordinary ones.
 */
#include "kvcore/cli/cluster/spread_plan.h"
#include "kvcore/client/route/merge.h"
#include "kvcore/store/migrate/attr_handoff.h"
#include "kvcore/store/migrate/purge.h"
#include "kvcore/store/state/export.h"
#include "tests/sim/cluster/cluster_internal.h"

#define WRAPPED(name) __typeof__(name) __real_##name, __wrap_##name

WRAPPED(merge_dir_attr);
WRAPPED(store_purge_slots);
WRAPPED(export_new);
WRAPPED(tree_walk_within);
WRAPPED(attr_handoff_encode);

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
