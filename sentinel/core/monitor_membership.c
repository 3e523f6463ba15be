/* Which roster a monitor goes by, and how a shard gets into the register. */
#include "sentinel/core/monitor_internal.h"

#include <stdio.h>

enum { RELIST_MS = 2000 }; /* other sentinels may not have heard of a new list yet, and write the old one again */

/* --- the nodes ---------------------------------------------------------------------------------------------------- */

struct monitor_node *monitor_add_node(struct monitor *monitor, const char *address)
{
    struct monitor_node *node = &monitor->nodes[monitor->node_count++];
    *node = (struct monitor_node){0};
    snprintf(node->address, sizeof node->address, "%s", address);
    return node;
}

static void add_node(struct monitor *monitor, const char *address, const struct monitor_node *before, uint32_t count)
{
    struct monitor_node *node = monitor_add_node(monitor, address);
    for (uint32_t i = 0; i < count; i++)
        if (strcmp(before[i].address, address) == 0)
            *node = before[i];
    node->promise = (struct promise){0};
    node->reported_ms = 0;
    node->is_seed = false;
    node->asked_ms = 0; /* it is told the roster at once */
}

static uint32_t count_listed(const struct monitor *monitor)
{
    return monitor_has_roster(monitor) ? monitor->roster.config.count : monitor->settings->node_count;
}

void monitor_list_nodes(struct monitor *monitor)
{
    struct monitor_node before[MONITOR_NODES_MAX];
    uint32_t count = monitor->node_count;
    memcpy(before, monitor->nodes, count * sizeof *before);
    monitor->node_count = 0;
    for (uint32_t i = 0; i < count_listed(monitor); i++)
        add_node(monitor, monitor_has_roster(monitor) ? monitor->roster.addresses[i] : monitor->settings->nodes[i],
                 before, count);
    for (uint32_t i = 0; monitor_has_roster(monitor) && i < count && monitor->node_count < MONITOR_NODES_MAX; i++)
        if (before[i].reported_ms && !monitor_find_node(monitor, before[i].address))
            monitor->nodes[monitor->node_count++] = before[i];
}

/* Has the primary of a shard without a home asked as well, in the one place for that. */
static void add_primary(struct monitor *monitor, const struct membership *roster)
{
    const char *address = membership_address(roster, roster->config.primary);
    if (monitor_find_node(monitor, address))
        return;
    monitor->node_count = count_listed(monitor);
    monitor_add_node(monitor, address);
}

/* --- the roster --------------------------------------------------------------------------------------------------- */

void monitor_learn(struct monitor *monitor, const struct membership *roster, int64_t now_ms)
{
    if (roster->config.version <= monitor_version(monitor))
        return;
    const struct membership before = monitor->roster;
    monitor->roster = roster->shard ? *roster : (struct membership){0};
    monitor->vacated = roster->shard ? 0 : roster->config.version;
    monitor->wanted.config.version = 0;
    monitor_list_nodes(monitor);
    monitor_say_changes(monitor, &before);
    if (roster->config.epoch != before.config.epoch || roster->shard != before.shard) {
        monitor->phase = MONITOR_WATCHES;
        monitor->served_ms = monitor->phase_ms = now_ms;
        monitor->has_served = monitor->decides = false;
    } else if (monitor->phase == MONITOR_GATHERS) { /* the set may be another one */
        monitor->phase = MONITOR_SUSPECTS;
    }
}

/* Does each member's address lead to a member of another shard? Then the store was set up anew. */
static bool is_gone(const struct monitor *monitor)
{
    for (uint32_t i = 0; i < monitor->roster.config.count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        if (node->failure[0] || !node->last.shard || node->last.shard == monitor->roster.shard)
            return false;
    }
    return true;
}

/* May a shard in this epoch take the register's place? One that it has held may after a person has taken it away. */
static bool may_move_in(const struct monitor *monitor, uint64_t shard, uint64_t epoch)
{
    if (!monitor->has_read || !shard)
        return false;
    return shard == monitor->roster.shard ? epoch > monitor->roster.config.epoch : is_gone(monitor);
}

void monitor_consider(struct monitor *monitor, const struct membership *roster, int64_t now_ms)
{
    const struct sentinel_group *home = &roster->group;
    bool is_welcome = may_move_in(monitor, roster->shard, roster->config.epoch);
    if (!home->registers_id && is_welcome)
        add_primary(monitor, roster);
    if (!home->registers_id || home->registers_id != monitor->home.registers_id ||
        strcmp(home->name, monitor->home.name) != 0 || roster->config.version <= monitor_version(monitor))
        return;
    if (roster->config.version > home->since) { /* only the register makes those */
        if (!monitor_has_roster(monitor) || roster->shard == monitor->roster.shard)
            monitor_learn(monitor, roster, now_ms);
    } else if (is_welcome && !monitor->calls && roster->config.version > monitor->stored) {
        monitor->wanted = *roster;
        monitor->expected = monitor->stored;
    }
}

/* The first, if the settings name nodes of several shards. */
bool monitor_invites(const struct monitor *monitor, uint32_t i)
{
    for (uint32_t at = 0; at <= i; at++) {
        const struct monitor_node *node = &monitor->nodes[at];
        if (!node->failure[0] && node->last.serves && !node->last.is_foreign &&
            may_move_in(monitor, node->last.shard, node->last.epoch))
            return at == i && node->last.is_free;
    }
    return false;
}

void monitor_relist(struct monitor *monitor, int64_t now_ms)
{
    if (monitor->calls || monitor->refusal[0] || now_ms - monitor->relisted_ms < RELIST_MS ||
        sentinel_list_equal(&monitor->roster.group.sentinels, &monitor->home.sentinels))
        return;
    monitor->relisted_ms = now_ms;
    monitor->wanted = monitor->roster;
    monitor->wanted.group.sentinels = monitor->home.sentinels;
    monitor->expected = monitor->wanted.config.version++;
}
