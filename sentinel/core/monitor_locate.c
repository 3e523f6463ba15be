/* Finds members whose addresses have changed.
 *
 * The entries of monitor.nodes after the members are candidates: addresses from the settings, and addresses at which a
 * member was reported. A member that replies at a candidate address is sent the membership there. A member has moved if
 * it replies at a candidate or at another member's address, but not at its own. While no primary serves, the monitor
 * then corrects the membership.
 */
#include "sentinel/core/monitor_internal.h"

enum {
    SEARCH_DELAY_MS = 1000, /* a normal failover completes within this time */
    MOVED_MS = 1100,        /* how long a member has to reply at its old address */
    CANDIDATE_MS = 3000,    /* a candidate expires unless it is reported again within this time */
    RETRY_MS = 200,
};

static void add_candidate(struct monitor *monitor, const char *address, bool is_seed, int64_t now_ms)
{
    struct monitor_node *node = monitor_find_node(monitor, address);
    if (!node && address[0] && monitor->node_count < MONITOR_NODES_MAX) {
        node = monitor_add_node(monitor, address);
        node->reported_ms = now_ms;
        node->is_seed = is_seed;
    } else if (node && node->reported_ms) {
        node->reported_ms = now_ms;
        node->is_seed &= is_seed;
    }
}

void monitor_on_address(struct monitor *monitor, uint64_t node, const char *address, int64_t now_ms)
{
    const struct shard_config *config = &monitor->membership.config;
    const struct shard_member *member = shard_config_find(config, node);
    if (member && !monitor_is_responsive(monitor, (uint32_t)(member - config->members), now_ms) &&
        member_address_may_replace(address, membership_address(&monitor->membership, node)))
        add_candidate(monitor, address, false, now_ms);
}

void monitor_collect_addresses(struct monitor *monitor, const struct member_status *status, int64_t now_ms)
{
    const struct membership *membership = &status->membership;
    if (membership->shard != monitor->membership.shard)
        return;
    monitor_on_address(monitor, status->node, status->address, now_ms);
    for (uint32_t i = 0; monitor->phase != MONITOR_IDLE && i < membership->config.count; i++)
        monitor_on_address(monitor, membership->config.members[i].node, membership->addresses[i], now_ms);
}

static void drop_old_candidates(struct monitor *monitor, int64_t now_ms)
{
    for (uint32_t i = monitor->node_count; i-- > 0;) {
        int64_t reported_ms = monitor->nodes[i].reported_ms;
        if (reported_ms && now_ms - reported_ms >= CANDIDATE_MS)
            monitor->nodes[i] = monitor->nodes[--monitor->node_count];
    }
}

/* Returns the new address of config.members[index], or NULL if it is not known to have moved. */
static const char *find_moved(const struct monitor *monitor, uint32_t index, int64_t now_ms)
{
    const struct monitor_node *listed = &monitor->nodes[index];
    if (!listed->address[0] || monitor_is_responsive(monitor, index, now_ms))
        return NULL;

    uint64_t member = monitor->membership.config.members[index].node;
    bool is_taken = monitor_has_replied(listed, now_ms); /* another node replies at the listed address */
    for (const struct monitor_node *node = monitor->nodes; node < monitor->nodes + monitor->node_count; node++) {
        if (node->last.node != member || !monitor_has_replied(node, now_ms) || !monitor_is_ours(monitor, &node->last))
            continue;

        /* An address that only the settings name may be an alias. */
        if (node->is_seed)
            continue;

        /* The member may have both addresses, so it gets time to reply at the listed one. */
        if (!is_taken && now_ms - node->same_since_ms < MOVED_MS)
            continue;

        if (strcmp(node->address, listed->address) != 0 && member_address_may_replace(node->address, listed->address))
            return node->address;
    }
    return NULL;
}

static void propose_addresses(struct monitor *monitor, int64_t now_ms)
{
    const struct shard_config *config = &monitor->membership.config;
    for (uint32_t i = 0; i < config->count; i++) {
        const char *address = find_moved(monitor, i, now_ms);
        if (!address)
            continue;
        if (!monitor->proposed.config.version) {
            monitor->proposed = monitor->membership;
            monitor->proposed.group.sentinels = monitor->group.sentinels;
            monitor->expected = monitor->proposed.config.version++;
            monitor->moved_ms = now_ms;
        }
        (void)membership_set_address(&monitor->proposed, config->members[i].node, config->members[i].incarnation,
                                     address);
    }
}

void monitor_locate_members(struct monitor *monitor, int64_t now_ms)
{
    drop_old_candidates(monitor, now_ms);

    /* A primary that serves corrects its replicas' addresses itself. */
    if (monitor->phase == MONITOR_IDLE)
        return;

    /* A failover that takes long may be probing the wrong addresses, so try the configured ones too. */
    bool is_stalled = now_ms - monitor->suspected_ms >= SEARCH_DELAY_MS;
    for (uint32_t i = 0; is_stalled && i < monitor->settings->node_count; i++)
        add_candidate(monitor, monitor->settings->nodes[i], true, now_ms);

    /* There is room for one proposal, which may be the election. A swap also needs the register's current version. */
    bool is_register_busy =
        monitor->phase == MONITOR_PROMOTE || monitor->call_pending || monitor->proposed.config.version;
    bool is_register_unusable = monitor->register_error[0] || monitor->is_behind;
    if (is_register_busy || is_register_unusable || now_ms - monitor->moved_ms < RETRY_MS)
        return;
    propose_addresses(monitor, now_ms);

    /* The members may be looking for the sentinels at their old addresses. A proposal of new addresses already has the
     * current list. */
    bool may_miss_sentinels = is_stalled || monitor->nodes[monitor_primary_index(monitor)].last.register_unreachable;
    if (may_miss_sentinels && !monitor->proposed.config.version)
        monitor_update_sentinel_list(monitor, now_ms);
}
