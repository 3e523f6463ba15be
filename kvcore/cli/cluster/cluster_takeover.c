/* Assigns the slots of a lost shard to a new, empty shard by editing the map, without migrating data. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"

/* Finds a slot of a serving shard. *ret_slot is negative if only lost shards own slots. */
static int find_slot_to_borrow(struct cluster_admin *admin, uint32_t lost, uint32_t replacement, int *ret_slot)
{
    struct node_view view;
    uint32_t queried = 0;
    int failure = 0;
    for (int slot = SLOTS - 1; slot >= 0; slot--) {
        uint32_t owner = admin->map->owners[slot];
        if (owner == lost || owner == replacement || owner == queried)
            continue;
        queried = owner;
        int rc = cluster_primary(admin, owner, 0, &view);
        if (rc == 0) {
            *ret_slot = slot;
            return 0;
        }
        failure = rc == -ENXIO ? failure : rc;
    }
    if (failure)
        return cluster_fail(admin, failure, "replacing shard %u requires another serving shard: start one", lost);
    *ret_slot = -1;
    return 0;
}

/* A shard receives the cluster's hash seed and id range only through a migration, and only while it is empty. Without
 * them it could never exchange slots or files with other shards, so one slot is migrated to it and back. */
static int align_replacement(struct cluster_admin *admin, uint32_t lost, uint32_t replacement)
{
    struct migration_goal goal = {.kind = GOAL_MOVE, .shard = replacement};
    int slot = -1, rc = find_slot_to_borrow(admin, lost, replacement, &slot);
    if (rc < 0 || slot < 0)
        return rc;
    uint32_t lender = admin->map->owners[slot];
    slot_set_add(&goal.slots, (unsigned)slot);
    rc = cluster_migrate(admin, &goal);
    goal.shard = lender;
    return rc < 0 ? rc : cluster_migrate(admin, &goal);
}

static int reassign_slots(struct cluster_admin *admin, uint32_t lost, uint32_t replacement)
{
    if (!slot_map_shard(admin->map, replacement))
        return cluster_fail(admin, -EBUSY, "another command has removed shard %u: repeat this command", replacement);
    struct slot_map *next = cluster_next_map(admin);
    if (slot_map_migration_of(next, lost))
        slot_map_end_migration(next, lost, false);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        if (next->owners[slot] == lost)
            next->owners[slot] = (uint16_t)replacement;
    CHECK(slot_map_remove(next, lost) == 0);
    return cluster_cas_map(admin, next);
}

int cluster_take_over(struct cluster_admin *admin, uint32_t lost, uint32_t replacement)
{
    int rc = slot_map_migration_of(admin->map, lost) ? cluster_cancel(admin, lost) : 0;
    if (rc == 0)
        rc = align_replacement(admin, lost, replacement);
    while (rc == 0 && slot_map_shard(admin->map, lost))
        rc = reassign_slots(admin, lost, replacement);
    if (rc < 0)
        return rc;
    cluster_push_map(admin, replacement);
    cluster_report(admin, "shard %u is abandoned, and shard %u now owns its slots", lost, replacement);
    return 0;
}
