/* kv member remove: switches over if necessary, records the member's id, waits until the primary has forgotten it
 * (replica/member/removal.h), and replaces its sentinel. The record includes the address, so that the command can be
 * repeated after the member has left the membership.
 */
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/address_match.h"
#include "kvcore/os/random.h"
#include "kvcore/topology/store_register.h"

#include <stdio.h>

struct leaving_member {
    uint64_t node;
    char address[MEMBER_ADDRESS_BYTES];
    uint32_t shard; /* 0 if it has already left */
};

static bool match_member(const struct cluster_admin *admin, const struct membership *membership, bool resolves,
                         struct leaving_member *member)
{
    for (uint32_t i = 0; i < membership->config.count; i++) {
        const char *address = membership->addresses[i];
        if (resolves ? !address[0] || !address_match(admin->cli->loop, address, member->address)
                     : !member_address_equal(address, member->address))
            continue;
        member->node = membership->config.members[i].node;
        memcpy(member->address, address, sizeof member->address);
        return true;
    }
    return false;
}

/* Sets member->shard and *ret_primary if a shard has the member. */
static int find_in_shards(struct cluster_admin *admin, bool resolves, struct leaving_member *member,
                          struct node_view *ret_primary)
{
    for (uint32_t i = 0; i < admin->map->shard_count && !member->shard; i++) {
        const struct map_shard *shard = &admin->map->shards[i];
        bool is_listed = addresses_contain(shard->addresses, member->address);
        int rc = cluster_primary(admin, shard->number, is_listed ? cluster_deadline(admin) : 0, ret_primary);
        if (rc < 0 && is_listed)
            return rc;
        if (rc == 0 && match_member(admin, &ret_primary->status.membership, resolves, member))
            member->shard = shard->number;
        else if (is_listed && (rc = cluster_update_addresses(admin, shard->number, ret_primary)) < 0)
            return rc;
    }
    return 0;
}

static int read_register(struct cluster_admin *admin, struct register_value *ret_value)
{
    return cluster_call_register(admin, &(struct register_request){.name = STORE_REGISTER}, cluster_deadline(admin),
                                 ret_value);
}

/* A recorded address takes precedence over a name that resolves to another member, which may have inherited the IP
 * address of the removed one. */
static int find_member(struct cluster_admin *admin, struct leaving_member *member, struct node_view *ret_primary)
{
    struct register_value value;
    int rc = find_in_shards(admin, false, member, ret_primary);
    if (rc < 0 || member->shard || (rc = read_register(admin, &value)) < 0)
        return rc;
    if ((member->node = store_register_find_removed(value.bytes, member->address)))
        return 0;
    if ((rc = find_in_shards(admin, true, member, ret_primary)) < 0 || member->shard)
        return rc;
    return cluster_fail(admin, -ENOENT, "%s is not a member; `kv cluster status` lists them", member->address);
}

static int check_removal(struct cluster_admin *admin, const struct leaving_member *member,
                         const struct node_view *primary)
{
    const struct membership *membership = &primary->status.membership;
    const struct shard_config *config = &membership->config;
    uint32_t remaining = shard_config_count_in_sync(config) - shard_config_find(config, member->node)->in_sync;
    for (uint32_t i = 0; i < config->count; i++) {
        bool has_setting;
        if (config->members[i].node != member->node && config->members[i].in_sync &&
            cluster_has_members_setting(admin, membership->addresses[i], &has_setting) == 0 && !has_setting)
            return cluster_fail(admin, -ENOTSUP,
                                "%s would let %s rejoin, because it lacks the setting `members` or runs an earlier "
                                "release: upgrade it, or stop %s and run `kv forget %s`",
                                membership->addresses[i], member->address, member->address, member->address);
    }
    if (!remaining || remaining < primary->status.min_in_sync)
        return cluster_fail(admin, -EBUSY,
                            "without %s, the number of in-sync members would be %u, and min-in-sync is %u: first add a "
                            "member, or wait until another one is in sync",
                            member->address, remaining, primary->status.min_in_sync);
    return 0;
}

static int switch_over(struct cluster_admin *admin, const struct node_view *primary)
{
    int rc =
        cluster_call(admin, primary->address, &(struct kv_request){.op = KV_OP_FAILOVER}, CLUSTER_COMMAND_MS)->error;
    if (rc == 0)
        cluster_report(admin, "%s is no longer the primary", primary->address);
    return rc;
}

static int record_removal(struct cluster_admin *admin, const struct leaving_member *member)
{
    struct register_value value;
    int rc = read_register(admin, &value);
    while (rc == 0 && !store_register_is_removed(value.bytes, member->node)) {
        struct register_request request = {.name = STORE_REGISTER, .expected = value.version};
        struct buf next = {0};
        rc = store_register_add_removed(value.bytes, member->node, member->address, &next);
        request.value = (struct register_value){value.version + 1, random_nonzero(), buf_bytes(&next)};
        rc = rc < 0 ? cluster_fail(admin, rc, "%s", store_register_error_text(rc))
                    : cluster_call_register(admin, &request, cluster_deadline(admin), &value);
        buf_close(&next);
    }
    return rc;
}

/* A failover may promote the member until it has left the in-sync set. */
static int await_departure(struct cluster_admin *admin, const struct leaving_member *member)
{
    int64_t deadline_ms = cluster_deadline(admin);
    struct node_view primary;
    do {
        int rc = cluster_primary(admin, member->shard, deadline_ms, &primary);
        if (rc < 0)
            return rc;
        if (!shard_config_find(&primary.status.membership.config, member->node))
            return cluster_update_addresses(admin, member->shard, &primary);
        if (primary.status.node == member->node)
            (void)switch_over(admin, &primary);
    } while (cluster_pause(admin, 5 * CLUSTER_POLL_MS, deadline_ms));
    return cluster_fail(admin, -ETIMEDOUT,
                        "%s is recorded as removed, but its shard still lists it: see `kv sentinel check`, and then "
                        "repeat this command",
                        member->address);
}

static int leave_shard(struct cluster_admin *admin, const struct leaving_member *member,
                       const struct node_view *primary)
{
    int rc = check_removal(admin, member, primary);
    if (rc == 0 && primary->status.node == member->node)
        rc = switch_over(admin, primary);
    if (rc == 0)
        rc = record_removal(admin, member);
    return rc < 0 ? rc : await_departure(admin, member);
}

int cluster_remove_member(struct cluster_admin *admin, const char *address)
{
    struct leaving_member member = {0};
    struct node_view view;
    snprintf(member.address, sizeof member.address, "%s", address);
    int rc = find_member(admin, &member, &view);
    if (rc == 0 && member.shard)
        rc = leave_shard(admin, &member, &view);
    if (rc < 0)
        return rc;
    cluster_push_map_to_all(admin); /* the members derive the number of sentinels from the map */
    bool is_running = cluster_query_node(admin, member.address, &view) == 0 && view.node_id == member.node;
    if ((rc = cluster_replace_sentinel(admin, member.address, is_running)) < 0)
        return cluster_fail(admin, rc, "%s; %s has left its shard, so repeat this command to replace its sentinel",
                            admin->last_error, member.address);
    cluster_report(admin, "%s is removed, and may be stopped; its host still has the store's password and data",
                   member.address);
    return 0;
}
