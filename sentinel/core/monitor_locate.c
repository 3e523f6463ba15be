/* Finds members whose addresses have changed.
 *
 * The nodes after the members are candidates: addresses from the settings, and addresses at which a member was
 * reported. A member that replies at a candidate is sent the roster there. It has moved if it replies at a candidate or
 * at another member's address, but not at its own. While no primary serves, the monitor then corrects the roster.
 */
#include "sentinel/core/monitor_internal.h"

enum {
    SEARCH_DELAY_MS = 1000, /* a normal failover is over by then */
    MOVED_MS = 1100,        /* a member gets so long to reply at its old address */
    CANDIDATE_MS = 3000,    /* a candidate that is not reported again is dropped */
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

void monitor_located(struct monitor *monitor, uint64_t node, const char *address, int64_t now_ms)
{
    const struct shard_config *config = &monitor->roster.config;
    const struct shard_member *member = shard_config_find(config, node);
    if (member && !monitor_hears(monitor, (uint32_t)(member - config->members), now_ms) &&
        member_address_may_replace(address, membership_address(&monitor->roster, node)))
        add_candidate(monitor, address, false, now_ms);
}

void monitor_take_addresses(struct monitor *monitor, const struct member_status *standing, int64_t now_ms)
{
    const struct membership *roster = &standing->membership;
    if (roster->shard != monitor->roster.shard)
        return;
    monitor_located(monitor, standing->node, standing->address, now_ms);
    for (uint32_t i = 0; monitor->phase != MONITOR_WATCHES && i < roster->config.count; i++)
        monitor_located(monitor, roster->config.members[i].node, roster->addresses[i], now_ms);
}

static void drop_old_candidates(struct monitor *monitor, int64_t now_ms)
{
    for (uint32_t i = monitor->node_count; i-- > 0;) {
        int64_t reported_ms = monitor->nodes[i].reported_ms;
        if (reported_ms && now_ms - reported_ms >= CANDIDATE_MS)
            monitor->nodes[i] = monitor->nodes[--monitor->node_count];
    }
}

/* The new address of config.members[index]; NULL: it is not known to have moved. */
static const char *find_moved(const struct monitor *monitor, uint32_t index, int64_t now_ms)
{
    const struct monitor_node *listed = &monitor->nodes[index];
    bool is_taken = monitor_has_replied(listed, now_ms);
    if (!listed->address[0] || monitor_hears(monitor, index, now_ms))
        return NULL;
    for (const struct monitor_node *node = monitor->nodes; node < monitor->nodes + monitor->node_count; node++)
        if (node->last.node == monitor->roster.config.members[index].node && !node->is_seed &&
            monitor_has_replied(node, now_ms) && monitor_is_ours(monitor, &node->last) &&
            (is_taken || now_ms - node->same_since_ms >= MOVED_MS) && strcmp(node->address, listed->address) != 0 &&
            member_address_may_replace(node->address, listed->address))
            return node->address;
    return NULL;
}

static void want_moves(struct monitor *monitor, int64_t now_ms)
{
    const struct shard_config *config = &monitor->roster.config;
    for (uint32_t i = 0; i < config->count; i++) {
        const char *address = find_moved(monitor, i, now_ms);
        if (!address)
            continue;
        if (!monitor->wanted.config.version) {
            monitor->wanted = monitor->roster;
            monitor->wanted.group.sentinels = monitor->home.sentinels;
            monitor->expected = monitor->wanted.config.version++;
            monitor->moved_ms = now_ms;
        }
        (void)membership_set_address(&monitor->wanted, config->members[i].node, config->members[i].incarnation,
                                     address);
    }
}

void monitor_follow_moves(struct monitor *monitor, int64_t now_ms)
{
    drop_old_candidates(monitor, now_ms);
    if (monitor->phase == MONITOR_WATCHES)
        return;
    bool is_stalled = now_ms - monitor->suspected_ms >= SEARCH_DELAY_MS;
    for (uint32_t i = 0; is_stalled && i < monitor->settings->node_count; i++)
        add_candidate(monitor, monitor->settings->nodes[i], true, now_ms);
    if (monitor->phase == MONITOR_NAMES || monitor->calls || monitor->wanted.config.version || monitor->refusal[0] ||
        monitor->is_behind || now_ms - monitor->moved_ms < RETRY_MS)
        return;
    want_moves(monitor, now_ms);
    /* The members may be looking for the sentinels at their old addresses. */
    if ((is_stalled || monitor->nodes[monitor_primary_at(monitor)].last.misses_register) &&
        !monitor->wanted.config.version)
        monitor_relist(monitor, now_ms);
}
