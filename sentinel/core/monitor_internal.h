/* What the files sentinel/monitor*.c share. */
#ifndef KV_SENTINEL_CORE_MONITOR_INTERNAL_H
#define KV_SENTINEL_CORE_MONITOR_INTERNAL_H

#include "sentinel/core/monitor.h"

static inline bool monitor_has_roster(const struct monitor *monitor) { return monitor->roster.config.version; }

/* The latest version that the register is known to have held. */
static inline uint64_t monitor_version(const struct monitor *monitor)
{
    return monitor_has_roster(monitor) ? monitor->roster.config.version : monitor->vacated;
}

/* The primary's place among the members, and so among the nodes. Only with a roster. */
static inline uint32_t monitor_primary_at(const struct monitor *monitor)
{
    const struct shard_config *config = &monitor->roster.config;
    return (uint32_t)(shard_config_find(config, config->primary) - config->members);
}

/* --- monitor.c --- */

/* NULL: no node has this address. */
struct monitor_node *monitor_find_node(struct monitor *monitor, const char *address);
/* Has any node replied at this address lately? */
bool monitor_has_replied(const struct monitor_node *node, int64_t now_ms);
/* Is it a member of the roster's shard that these sentinels watch? */
bool monitor_is_ours(const struct monitor *monitor, const struct sighting *sighting);

/* --- monitor_locate.c --- */

/* Takes a member's own address as a candidate, and those in its copy of the roster, which it may have corrected. */
void monitor_take_addresses(struct monitor *monitor, const struct member_status *standing, int64_t now_ms);
/* Updates the candidates, and wants a swap if members have moved. */
void monitor_follow_moves(struct monitor *monitor, int64_t now_ms);

/* --- monitor_membership.c: which roster holds, and which nodes there are --- */

/* Takes over a roster that the register has held, if it is a later one. */
void monitor_learn(struct monitor *monitor, const struct membership *roster, int64_t now_ms);
/* A node has told its roster. */
void monitor_consider(struct monitor *monitor, const struct membership *roster, int64_t now_ms);
/* Appends a node, for which there must be room. */
struct monitor_node *monitor_add_node(struct monitor *monitor, const char *address);
/* Is nodes[i] the primary to invite? */
bool monitor_invites(const struct monitor *monitor, uint32_t i);
/* Wants a swap if the roster names other sentinels than there are. */
void monitor_relist(struct monitor *monitor, int64_t now_ms);

/* --- monitor_elect.c --- */

/* Who could be named, by the promises so far: a place among the members; negative: nobody. */
int monitor_candidate(const struct monitor *monitor);
/* Has everybody promised who could be a better choice than that? */
bool monitor_has_all(const struct monitor *monitor, uint32_t candidate);
/* The roster that names that member. */
void monitor_elect(const struct monitor *monitor, uint32_t candidate, struct membership *ret_roster);

/* --- monitor_messages.c: for people --- */

void monitor_say(const struct monitor *monitor, const char *event, const char *format, ...)
    __attribute__((format(printf, 3, 4)));
/* Says how the roster differs from the one before. */
void monitor_say_changes(const struct monitor *monitor, const struct membership *before);
/* Says that this sentinel misses the primary, and why. */
void monitor_say_down(const struct monitor *monitor);
/* Brings the note up to date, and says a new one. `votes`: how many sentinels miss the primary. */
void monitor_write_note(struct monitor *monitor, uint32_t votes, int64_t now_ms);

#endif
