/* The invariants of a monitor. They are cheap, and hold for any reply and any register value that can be decoded, so
 * release builds check all of them.
 */
#include "kvcore/base/check.h"
#include "sentinel/core/monitor_internal.h"

static void check_membership(const struct monitor *monitor)
{
    const struct shard_config *config = &monitor->membership.config;

    /* A promise is attributed to the member with the node's index, so `nodes` starts with the members, in order. A
     * member is never a candidate address, because those expire. */
    CHECK(config->count <= monitor->node_count && monitor->node_count <= MONITOR_NODES_MAX);
    for (uint32_t i = 0; i < config->count; i++) {
        CHECK(strcmp(monitor->nodes[i].address, monitor->membership.addresses[i]) == 0);
        CHECK(!monitor->nodes[i].reported_ms);
    }

    /* monitor_primary_index needs a primary among the members. A tombstone excludes a membership. */
    if (monitor_has_membership(monitor))
        CHECK(shard_config_find(config, config->primary) && !monitor->tombstone_version);

    /* The monitor never returns to an older version, or it would not notice that the register has lost one. */
    CHECK(monitor->stored_version <= monitor_version(monitor));
    CHECK(monitor->known_version <= monitor_version(monitor));
}

static void check_phase(const struct monitor *monitor)
{
    enum monitor_phase phase = monitor->phase;

    /* Without a membership, there is no primary to redirect clients to, or to suspect. */
    if (!monitor_has_membership(monitor))
        CHECK(phase == MONITOR_IDLE && !monitor->has_served);

    /* A failover starts only with a quorum, so that one sentinel's bad link does not disturb the shard. */
    if (phase != MONITOR_IDLE && phase != MONITOR_SDOWN)
        CHECK(monitor->quorum_ms);

    /* Only the promise of a later epoch fences the old primary. This form also holds if the epoch wraps. */
    if (phase == MONITOR_PREPARE)
        CHECK(monitor->epoch >= monitor->membership.config.epoch + 1);

    /* The result of a call must not end a later phase than the one that started it. */
    if (monitor->call_ends_phase)
        CHECK(monitor->call_pending && (phase == MONITOR_READ_CONFIG || phase == MONITOR_PROMOTE));

    /* A proposal becomes the next swap (check_actions). */
    if (monitor->proposed.config.version)
        CHECK(monitor->proposed.config.version > monitor->expected);
}

static void check_actions(const struct monitor *monitor, const struct monitor_actions *actions)
{
    /* PROMOTE has no timeout, so a call must be in flight whose result advances it. */
    if (monitor->phase == MONITOR_PROMOTE)
        CHECK(monitor->call_pending);

    /* A result does not name its call, so only one call may be in flight. */
    if (actions->get || actions->swap)
        CHECK(monitor->call_pending && !(actions->get && actions->swap));

    /* The register rejects a swap that does not raise the version. */
    if (actions->swap)
        CHECK(actions->swap->config.version > actions->expected);

    /* The caller sends probes only to the entries of `nodes`, and would ignore any other bit. */
    CHECK((uint64_t)actions->probes >> monitor->node_count == 0);
}

void monitor_check_invariants(const struct monitor *monitor, const struct monitor_actions *actions)
{
    check_membership(monitor);
    check_phase(monitor);
    if (actions)
        check_actions(monitor, actions);
}
