/* An empty node takes the place of a shard that has lost its data. A former member that was only away must not come
 * back as a second owner of the slots.
 *
 * A member that sentinels watch serves only after it has read its roster in their register, and is promoted only by a
 * swap of that. So the roster is replaced by a vacant one (membership.h) before the new node joins. The former members
 * keep their data, and wait for ever. A new number alone would not do: a former primary would serve until it has read
 * the map, and then remove what may be the last copy of the data.
 */
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/address_match.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/cli/common/sentinels.h"

#include <stdio.h>

struct fence {
    uv_loop_t *loop;
    const struct map_shard *shard;
    const struct node_view *heir; /* the empty node */
    char name[REGISTER_NAME_BYTES];
    struct membership former; /* zeroed: the register has held no other shard */
};

/* A shard that sentinels watched before it joined the cluster has kept its name there. */
static int find_name(struct cluster *cluster, struct fence *fence)
{
    slot_map_shard_name(fence->shard->number, fence->name);
    if (!cluster->force)
        return 0;
    const struct kv_reply *reply =
        cluster_ask_sentinels(cluster, &(struct kv_request){.op = KV_OP_NODES}, cluster_deadline(cluster));
    json_t *rows = reply->error ? NULL : rows_json(reply);
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        if (addresses_have(fence->shard->addresses, sentinels_text(row, "address")))
            snprintf(fence->name, sizeof fence->name, "%s", sentinels_text(row, "name"));
    }
    json_decref(rows);
    return reply->error == -ENOENT ? 0 : reply->error;
}

/* Is that the address of the empty node, or of a replica of it? */
static bool is_taken_over(const struct fence *fence, const char *address)
{
    const struct membership *roster = &fence->heir->standing.membership;
    for (uint32_t i = 0; i < roster->config.count; i++)
        if (address_match(fence->loop, roster->addresses[i], address))
            return true;
    return address_match(fence->loop, fence->heir->address, address);
}

static int refuse_if_running(struct cluster *cluster, const struct fence *fence, const char *address)
{
    struct node_view view;
    if (!address[0] || is_taken_over(fence, address) || cluster_look(cluster, address, &view) < 0)
        return 0;
    if ((view.cluster != cluster->map->cluster || view.number != fence->shard->number) &&
        (!fence->former.shard || view.standing.membership.shard != fence->former.shard))
        return 0;
    return cluster_fail(cluster, -EEXIST,
                        "%s runs with the data of shard %u: to keep them, `kv cluster add %s,%s` once it is the "
                        "primary (`kv sentinel status` tells what that waits for); to give them up, stop it first",
                        address, fence->shard->number, address, fence->heir->address);
}

static int check_stopped(struct cluster *cluster, const struct fence *fence)
{
    char address[ROSTER_ADDRESS_BYTES];
    int rc = 0;
    for (const char *rest = fence->shard->addresses; rc == 0 && addresses_next(&rest, address);)
        rc = refuse_if_running(cluster, fence, address);
    for (uint32_t i = 0; rc == 0 && i < fence->former.config.count; i++)
        if (!addresses_have(fence->shard->addresses, fence->former.addresses[i]))
            rc = refuse_if_running(cluster, fence, fence->former.addresses[i]);
    return rc;
}

/* Members that no sentinels have watched ask nobody before they serve. */
static int check_none_away(struct cluster *cluster, const struct fence *fence)
{
    char address[ROSTER_ADDRESS_BYTES];
    struct node_view view;
    for (const char *rest = fence->shard->addresses; addresses_next(&rest, address);)
        if (!is_taken_over(fence, address) && cluster_look(cluster, address, &view) < 0)
            return cluster_fail(
                cluster, -EEXIST,
                "%s could come back and serve shard %u a second time, since no sentinels watch it: start "
                "an empty node there too, then `kv cluster add --force %s,%s`",
                address, fence->shard->number, fence->heir->address, address);
    return 0;
}

/* A primary needs no register while it has all members that are in sync. */
static bool may_serve_on(const struct fence *fence)
{
    const struct membership *former = &fence->former;
    for (uint32_t i = 0; i < former->config.count; i++)
        if (former->config.members[i].in_sync && is_taken_over(fence, former->addresses[i]))
            return false;
    return true;
}

static void tell(struct cluster *cluster, const struct fence *fence)
{
    const struct membership *former = &fence->former;
    struct node_view view;
    for (uint32_t i = 0; i < former->config.count; i++)
        if (former->addresses[i][0] && !is_taken_over(fence, former->addresses[i]) &&
            cluster_look(cluster, former->addresses[i], &view) < 0)
            cluster_say(cluster, "%s is shut out of shard %u: with its old data it will not serve again%s",
                        former->addresses[i], fence->shard->number,
                        former->config.members[i].node == former->config.primary && may_serve_on(fence)
                            ? " once it has been stopped; see that it is, and not just cut off"
                            : "");
}

int cluster_fence(struct cluster *cluster, uint32_t shard, const struct node_view *heir)
{
    struct fence fence = {.loop = cluster->tool->loop, .shard = slot_map_shard(cluster->map, shard), .heir = heir};
    struct membership held = {0};
    int rc = find_name(cluster, &fence);
    if (rc == 0)
        rc = cluster_swap_roster(cluster, fence.name, NULL, &held);
    while (rc == 0 && held.shard && held.shard != heir->standing.membership.shard) {
        fence.former = held;
        membership_make_tombstone(&held);
        if ((rc = check_stopped(cluster, &fence)) == 0)
            rc = cluster_swap_roster(cluster, fence.name, &held, &held);
    }
    if (rc == 0) /* one may have started just before the swap */
        rc = check_stopped(cluster, &fence);
    if (rc == 0 && !held.config.version)
        rc = check_none_away(cluster, &fence);
    if (rc == 0 && fence.former.shard)
        tell(cluster, &fence);
    return rc;
}
