#include "kvcore/client/route/order_queue.h"

#include "kvcore/client/route/route_request.h"

uint16_t lane_of(const struct kv_ref *ref)
{
    if (ref_goes_by_id(ref))
        return (uint16_t)(SLOTS + (ref->id * 0x9e3779b97f4a7c15ull >> 40) % SLOTS);
    return ref->kind == KV_REF_ID ? 0 : (uint16_t)key_slot(ref->name);
}

/* A request that may wait for long is in no lane, since it would hold up the others. Nor is one for the root, which is
 * on every shard. */
void lanes_find(struct lane_set *set, const struct kv_request *request)
{
    const struct kv_ref *node = route_node(request), *target = route_target(request);
    set->count = 0;
    if (!node || route_takes_long(request) || request->op == KV_OP_KEEP || request->op == KV_OP_RELEASE)
        return;
    for (size_t i = 0; i < request->node_count; i++)
        set->indexes[set->count++] = lane_of(&request->nodes[i]);
    if (request->node_count || ref_is_root(node))
        return;
    set->indexes[set->count++] = lane_of(node);
    if (target)
        set->indexes[set->count++] = lane_of(target);
}

void lanes_use(struct lane *table, struct lane_set *set, enum lane_use use, uint32_t shard)
{
    for (uint32_t i = 0; i < set->count; i++) {
        struct lane *lane = &table[set->indexes[i]];
        lane->held += (use == LANE_HELD) - (set->use == LANE_HELD);
        lane->flying += (use == LANE_FLYING) - (set->use == LANE_FLYING);
        if (use == LANE_FLYING)
            lane->shard = (uint16_t)shard;
    }
    set->use = use;
}

bool lanes_have_held(const struct lane *table, const struct lane_set *set)
{
    for (uint32_t i = 0; i < set->count; i++)
        if (table[set->indexes[i]].held)
            return true;
    return false;
}

void lanes_set_careful(struct lane *table, const struct lane_set *set, bool careful)
{
    for (uint32_t i = 0; i < set->count; i++)
        table[set->indexes[i]].careful = careful;
}

bool lanes_are_free(const struct lane *table, const struct lane_set *set, uint32_t shard)
{
    for (uint32_t i = 0; i < set->count; i++) {
        const struct lane *lane = &table[set->indexes[i]];
        if (lane->held || (lane->flying && (lane->careful || lane->shard != (uint16_t)shard)))
            return false;
    }
    return true;
}
