/* Functions shared by the files that implement monitor.h. */
#ifndef KV_SENTINEL_CORE_MONITOR_INTERNAL_H
#define KV_SENTINEL_CORE_MONITOR_INTERNAL_H

#include "sentinel/core/monitor.h"

static inline bool monitor_has_membership(const struct monitor *monitor) { return monitor->membership.config.version; }

/* Returns the newest version that the register is known to have held. */
static inline uint64_t monitor_version(const struct monitor *monitor)
{
    return monitor_has_membership(monitor) ? monitor->membership.config.version : monitor->tombstone_version;
}

/* Returns the primary's index in the members, which is also its index in `nodes`. Requires a membership. */
static inline uint32_t monitor_primary_index(const struct monitor *monitor)
{
    const struct shard_config *config = &monitor->membership.config;
    return (uint32_t)(shard_config_find(config, config->primary) - config->members);
}

/* --- monitor.c --- */

/* Returns NULL if no node has this address. */
struct monitor_node *monitor_find_node(struct monitor *monitor, const char *address);
/* Returns whether any node has recently replied at this address. */
bool monitor_has_replied(const struct monitor_node *node, int64_t now_ms);
/* Returns whether the status comes from a member of this shard that these sentinels monitor. */
static inline bool monitor_is_ours(const struct monitor *monitor, const struct node_status *status)
{
    return status->shard == monitor->membership.shard && !status->is_unmonitored && !status->is_foreign &&
           shard_config_find(&monitor->membership.config, status->node);
}

/* --- monitor_links.c --- */

enum { MONITOR_SAMPLE_MS = 100 }; /* the probe interval during a link check */

/* Returns monitor->stalled_ms plus the delay of the next step. */
int64_t monitor_stalled_ms(const struct monitor *monitor, int64_t now_ms);
/* Call this for each status reply of a member. `has_successor`: an in-sync member could take over. */
void monitor_rate_link(struct monitor *monitor, struct monitor_node *node, const struct member_status *status,
                       bool has_successor, int64_t now_ms);
/* Call this in each step. If a sample of nodes[i] is due, its probe in `actions` becomes one. */
void monitor_sample_link(struct monitor *monitor, uint32_t i, int64_t now_ms, struct monitor_actions *actions);
bool monitor_is_lossy(const struct link_meter *link);
void monitor_report_links(const struct monitor *monitor, uint32_t receiver, struct link_ratings *ret_report);

/* --- monitor_locate.c --- */

/* Adds candidate addresses from a status reply: the member's own, and those in its copy of the membership, which it may
 * have corrected. */
void monitor_collect_addresses(struct monitor *monitor, const struct member_status *status, int64_t now_ms);
/* Updates the candidate addresses, and proposes a swap if members have moved. */
void monitor_locate_members(struct monitor *monitor, int64_t now_ms);

/* --- monitor_membership.c --- */

/* Adopts a membership that the register has held, if it is newer than the current one. */
void monitor_learn(struct monitor *monitor, const struct membership *membership, int64_t now_ms);
/* Call this if the register has returned an old value. Proposes the current membership again if that is safe. */
void monitor_restore_register(struct monitor *monitor, const struct membership *stored, int64_t now_ms);
/* Handles the membership in a node's status reply, which may be newer or ready for enrollment. */
void monitor_check_membership(struct monitor *monitor, const struct node_status *status,
                              const struct membership *membership, int64_t now_ms);
/* Returns false if the shard is in a cluster, and the node reports that it has not joined as this shard. */
bool monitor_matches_map(const struct monitor *monitor, const struct node_status *status);
/* Appends a node. The array must not be full. */
struct monitor_node *monitor_add_node(struct monitor *monitor, const char *address);
/* Returns whether nodes[i] is the primary that should be invited to enroll its shard. */
bool monitor_should_invite(const struct monitor *monitor, uint32_t i);
/* Proposes a swap if the membership's sentinel list is out of date. */
void monitor_update_sentinel_list(struct monitor *monitor, int64_t now_ms);

/* --- monitor_elect.c --- */

/* Returns the index of the best member to promote, given the promises so far, or -1 if there is none. */
int monitor_candidate(const struct monitor *monitor);
/* Returns whether config.members[i] has promised and has every acknowledged write. */
bool monitor_has_all_writes(const struct monitor *monitor, uint32_t i);
/* Returns whether every member that could be a better choice than `candidate` has promised. */
bool monitor_has_all_promises(const struct monitor *monitor, uint32_t candidate);
/* Returns whether `candidate` has lost power, and an in-sync member that may not have has not promised. */
bool monitor_skips_members(const struct monitor *monitor, uint32_t candidate);
/* Builds the membership in which `candidate` is the primary. */
void monitor_elect(const struct monitor *monitor, uint32_t candidate, struct membership *ret_membership);

/* --- monitor_rollback.c --- */

/* Returns whether a member knows of a committed record beyond the log with which config.members[i] has promised. */
bool monitor_lacks_committed(const struct monitor *monitor, uint32_t i);

/* --- monitor_messages.c --- */

void monitor_emit(const struct monitor *monitor, const char *event, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Emits an event for each difference between `before` and the current membership. */
void monitor_emit_changes(const struct monitor *monitor, const struct membership *before);
/* Emits the event `down`, with the reason. */
void monitor_emit_down(const struct monitor *monitor);
/* Updates blocked_reason, and emits an event if there is a new reason. `votes` is the number of sentinels that consider
 * the primary down. */
void monitor_update_blocked_reason(struct monitor *monitor, uint32_t votes, int64_t now_ms);

#endif
