/* Fences the former members of a shard that has lost its data, before an empty node replaces it. A member that was only
 * disconnected must not return as a second owner of the slots.
 *
 * A monitored member serves only after it has read its membership from the sentinels' register, and is promoted only by
 * a compare-and-swap on that register. The membership is therefore replaced by a tombstone before the new node joins.
 * Former members keep their data and wait indefinitely.
 *
 * A new shard number alone would not suffice: a former primary would serve until it had read the map, and then purge
 * what may be the last copy of the data.
 */
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/address_match.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/status/row.h"

#include <stdio.h>

struct shard_fence {
    uv_loop_t *loop;
    const struct map_shard *shard;
    const struct node_view *replacement; /* the empty node */
    char name[REGISTER_NAME_BYTES];
    struct membership former; /* the membership that was replaced; zeroed if there was none */
};

/* A shard that was monitored before it joined the cluster keeps its original register name. */
static int find_register_name(struct cluster_admin *admin, struct shard_fence *fence)
{
    slot_map_shard_name(fence->shard->number, fence->name);
    if (!admin->force)
        return 0;
    const struct kv_reply *reply =
        cluster_call_sentinels(admin, &(struct kv_request){.op = KV_OP_NODES}, cluster_deadline(admin));
    json_t *rows = rows_json(reply);
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        if (addresses_contain(fence->shard->addresses, row_text(row, "address")))
            snprintf(fence->name, sizeof fence->name, "%s", row_text(row, "name"));
    }
    json_decref(rows);
    return reply->error == -ENOENT ? 0 : reply->error;
}

/* Returns whether `address` now belongs to the replacement node or to one of its replicas. */
static bool is_taken_over(const struct shard_fence *fence, const char *address)
{
    const struct membership *membership = &fence->replacement->status.membership;
    for (uint32_t i = 0; i < membership->config.count; i++)
        if (address_match(fence->loop, membership->addresses[i], address))
            return true;
    return address_match(fence->loop, fence->replacement->address, address);
}

static int fail_if_running(struct cluster_admin *admin, const struct shard_fence *fence, const char *address)
{
    struct node_view view;
    if (!address[0] || is_taken_over(fence, address) || cluster_query_node(admin, address, &view) < 0)
        return 0;
    if ((view.cluster != admin->map->cluster || view.number != fence->shard->number) &&
        (!fence->former.shard || view.status.membership.shard != fence->former.shard))
        return 0;
    return cluster_fail(
        admin, -EEXIST,
        "%s is running with the data of shard %u: to keep the data, run `kv cluster add %s,%s` once it is the primary "
        "(`kv sentinel status` shows what a failover is waiting for); to abandon the data, stop it first",
        address, fence->shard->number, address, fence->replacement->address);
}

static int check_stopped(struct cluster_admin *admin, const struct shard_fence *fence)
{
    char address[MEMBER_ADDRESS_BYTES];
    int rc = 0;
    for (const char *rest = fence->shard->addresses; rc == 0 && addresses_next(&rest, address);)
        rc = fail_if_running(admin, fence, address);
    for (uint32_t i = 0; rc == 0 && i < fence->former.config.count; i++)
        if (!addresses_contain(fence->shard->addresses, fence->former.addresses[i]))
            rc = fail_if_running(admin, fence, fence->former.addresses[i]);
    return rc;
}

/* Unmonitored members do not read the register before they serve, so they cannot be fenced and must all be accounted
 * for. */
static int check_all_reachable(struct cluster_admin *admin, const struct shard_fence *fence)
{
    char address[MEMBER_ADDRESS_BYTES];
    struct node_view view;
    for (const char *rest = fence->shard->addresses; addresses_next(&rest, address);)
        if (!is_taken_over(fence, address) && cluster_query_node(admin, address, &view) < 0)
            return cluster_fail(admin, -EEXIST,
                                "%s could come back and serve shard %u a second time, because no sentinels monitor it: "
                                "start an empty node there too, then run `kv cluster add --force %s,%s`",
                                address, fence->shard->number, fence->replacement->address, address);
    return 0;
}

/* A running primary does not need the register as long as it reaches all its in-sync members. */
static bool can_keep_serving(const struct shard_fence *fence)
{
    const struct membership *former = &fence->former;
    for (uint32_t i = 0; i < former->config.count; i++)
        if (former->config.members[i].in_sync && is_taken_over(fence, former->addresses[i]))
            return false;
    return true;
}

static void report_fenced(struct cluster_admin *admin, const struct shard_fence *fence)
{
    const struct membership *former = &fence->former;
    struct node_view view;
    for (uint32_t i = 0; i < former->config.count; i++)
        if (former->addresses[i][0] && !is_taken_over(fence, former->addresses[i]) &&
            cluster_query_node(admin, former->addresses[i], &view) < 0)
            cluster_report(admin, "%s is fenced from shard %u: with its old data it will not serve again%s",
                           former->addresses[i], fence->shard->number,
                           former->config.members[i].node == former->config.primary && can_keep_serving(fence)
                               ? " once it has been stopped; make sure that it is stopped and not just partitioned"
                               : "");
}

int cluster_fence(struct cluster_admin *admin, uint32_t shard, const struct node_view *replacement)
{
    struct shard_fence fence = {
        .loop = admin->cli->loop, .shard = slot_map_shard(admin->map, shard), .replacement = replacement};
    struct membership stored = {0};
    int rc = find_register_name(admin, &fence);
    if (rc == 0)
        rc = cluster_cas_membership(admin, fence.name, NULL, &stored);
    while (rc == 0 && stored.shard && stored.shard != replacement->status.membership.shard) {
        fence.former = stored;
        membership_make_tombstone(&stored);
        if ((rc = check_stopped(admin, &fence)) == 0)
            rc = cluster_cas_membership(admin, fence.name, &stored, &stored);
    }
    if (rc == 0) /* a former member may have started just before the compare-and-swap */
        rc = check_stopped(admin, &fence);
    if (rc == 0 && !stored.config.version)
        rc = check_all_reachable(admin, &fence);
    if (rc == 0 && fence.former.shard)
        report_fenced(admin, &fence);
    return rc;
}
