/* A new shard gets the slots of a lost one, without a move. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"

/* Finds a slot of a shard that serves. *ret_slot is negative if only lost shards have slots. */
static int find_loan(struct cluster *cluster, uint32_t lost, uint32_t heir, int *ret_slot)
{
    struct node_view view;
    uint32_t asked = 0;
    int failure = 0;
    for (int slot = SLOTS - 1; slot >= 0; slot--) {
        uint32_t owner = cluster->map->owners[slot];
        if (owner == lost || owner == heir || owner == asked)
            continue;
        asked = owner;
        int rc = cluster_primary(cluster, owner, 0, &view);
        if (rc == 0) {
            *ret_slot = slot;
            return 0;
        }
        failure = rc == -ENXIO ? failure : rc;
    }
    if (failure)
        return cluster_fail(cluster, failure, "no other shard serves, which it takes to replace shard %u: start one",
                            lost);
    *ret_slot = -1;
    return 0;
}

/* Only a move gives a shard the cluster's hash seed and range of ids, and only while it is empty. Without them it could
 * never exchange slots or files with the others. So one slot goes there and back. */
static int align(struct cluster *cluster, uint32_t lost, uint32_t heir)
{
    struct goal goal = {.kind = GOAL_MOVE, .shard = heir};
    int slot = -1, rc = find_loan(cluster, lost, heir, &slot);
    if (rc < 0 || slot < 0)
        return rc;
    uint32_t lender = cluster->map->owners[slot];
    slot_set_add(&goal.slots, (unsigned)slot);
    rc = cluster_reach(cluster, &goal);
    goal.shard = lender;
    return rc < 0 ? rc : cluster_reach(cluster, &goal);
}

static int hand_down(struct cluster *cluster, uint32_t lost, uint32_t heir)
{
    if (!slot_map_shard(cluster->map, heir))
        return cluster_fail(cluster, -EBUSY, "another command has removed shard %u meanwhile: repeat this one", heir);
    struct slot_map *next = cluster_next(cluster);
    if (slot_map_migration_of(next, lost))
        slot_map_end_migration(next, lost, false);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (next->owners[slot] == lost)
            next->owners[slot] = (uint16_t)heir;
    CHECK(slot_map_remove(next, lost) == 0);
    return cluster_swap(cluster, next);
}

int cluster_inherit(struct cluster *cluster, uint32_t lost, uint32_t heir)
{
    int rc = slot_map_migration_of(cluster->map, lost) ? cluster_cancel(cluster, lost) : 0;
    if (rc == 0)
        rc = align(cluster, lost, heir);
    while (rc == 0 && slot_map_shard(cluster->map, lost))
        rc = hand_down(cluster, lost, heir);
    if (rc < 0)
        return rc;
    cluster_tell(cluster, heir);
    cluster_say(cluster, "shard %u is given up, and shard %u has its slots", lost, heir);
    return 0;
}
