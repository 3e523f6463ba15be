#include "sentinel/core/health_check.h"

#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

enum { CLOCKS_APART_MS = 2000 };

enum level { LEVEL_OK, LEVEL_WARNING, LEVEL_DANGER };

struct advice {
    struct kv_fields *fields;
    const char *name;
    bool is_safe;
};

__attribute__((format(printf, 3, 4))) static void say(struct advice *advice, enum level level, const char *format, ...)
{
    static const char *const levels[] = {"ok", "warning", "danger"};
    char text[2 * ERROR_TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    fields_row(advice->fields);
    fields_bytes(advice->fields, "name", bytes_of(advice->name));
    fields_bytes(advice->fields, "level", bytes_of(levels[level]));
    fields_bytes(advice->fields, "text", bytes_of(text));
    advice->is_safe &= level != LEVEL_DANGER;
}

static void check_clock(struct advice *advice, const char *address, int64_t ahead_ms)
{
    if (llabs(ahead_ms) >= CLOCKS_APART_MS)
        say(advice, LEVEL_WARNING,
            "the clock of %s is %lld s %s this sentinel's: nothing is lost by that, but the times of files and events "
            "will jump; run NTP",
            address, llabs(ahead_ms) / 1000, ahead_ms > 0 ? "ahead of" : "behind");
}

/* --- sentinels ---------------------------------------------------------------------------------------------------- */

const struct fellow *fellowship_twin(const struct fellowship *all, const struct fellow *fellow)
{
    for (const struct fellow *other = all->fellows; !fellow->failure[0] && other < fellow; other++)
        if (!other->failure[0] && other->opinion.sentinel && other->opinion.sentinel == fellow->opinion.sentinel)
            return other;
    return NULL;
}

/* Does it help? With a name: to fail that shard over; without: to keep the registers. */
static bool helps(const struct fellowship *all, uint32_t i, const char *name)
{
    const struct fellow *fellow = &all->fellows[i];
    if (fellow->failure[0] || fellowship_twin(all, fellow))
        return false;
    return name ? opinion_has_name(&fellow->opinion, name) : !fellow->opinion.trouble[0];
}

/* The sentinels that help, and the most of them on one machine. */
struct crowd {
    uint32_t helpers, together;
    char addresses[ERROR_TEXT_BYTES]; /* of those */
};

static struct crowd crowd_of(const struct fellowship *all, const char *name)
{
    struct crowd crowd = {0};
    for (uint32_t i = 0; i < all->count; i++) {
        uint64_t host = all->fellows[i].opinion.host;
        struct sentinel_list together = {0};
        if (!helps(all, i, name))
            continue;
        crowd.helpers++;
        for (uint32_t j = i; j < all->count; j++)
            if (j == i || (host && all->fellows[j].opinion.host == host && helps(all, j, name)))
                memcpy(together.addresses[together.count++], all->fellows[j].address, MEMBER_ADDRESS_BYTES);
        if (together.count <= crowd.together)
            continue;
        crowd.together = together.count;
        sentinel_list_format(&together, crowd.addresses, sizeof crowd.addresses);
    }
    return crowd;
}

static void check_fellow(struct advice *advice, const struct fellowship *all, const struct fellow *fellow)
{
    const struct fellow *twin = fellowship_twin(all, fellow);
    if (twin) { /* which of the two entries has the vote is not known here; `add` keeps that one */
        say(advice, LEVEL_WARNING, "%s and %s are one sentinel, which counts once: run `kv sentinel %s %s`",
            twin->address, fellow->address, all->keeps_registers ? "add" : "remove", fellow->address);
        return;
    }
    if (fellow->failure[0])
        say(advice, LEVEL_WARNING,
            "the sentinel %s does not answer (%s): start it, or if it is gone for good, `kv sentinel remove` it",
            fellow->address, fellow->failure);
    else if (fellow->opinion.trouble[0])
        say(advice, LEVEL_WARNING, "the sentinel %s: %s", fellow->address, fellow->opinion.trouble);
    if (!fellow->failure[0])
        check_clock(advice, fellow->address, fellow->clock_ahead_ms);
}

bool advise_on_sentinels(const struct fellowship *all, struct kv_fields *fields)
{
    struct advice advice = {fields, "", true};
    struct crowd crowd = crowd_of(all, NULL);
    uint32_t needed = all->keeps_registers ? all->count / 2 + 1 : 1;
    for (uint32_t i = 0; i < all->count; i++)
        check_fellow(&advice, all, &all->fellows[i]);
    if (crowd.helpers <= needed)
        say(&advice, LEVEL_DANGER, "%u of %u %s at work, and %u must be: %s; %s", crowd.helpers, all->count,
            all->count == 1 ? "sentinel is" : "sentinels are", needed,
            crowd.helpers < needed ? "no shard can fail over now" : "the loss of one would stop failovers",
            crowd.helpers < all->count ? "bring the others back" : "run three or more (`kv sentinel add`)");
    else if (crowd.helpers - crowd.together < needed)
        say(&advice, LEVEL_DANGER,
            "the sentinels %s run on one machine: the loss of one of them is survived, that of the machine is not; "
            "give each a machine of its own",
            crowd.addresses);
    else if (crowd.together > 1)
        say(&advice, LEVEL_WARNING, "the sentinels %s run on one machine, and would be lost together", crowd.addresses);
    if (advice.is_safe)
        say(&advice, LEVEL_OK, "%u of %u sentinels are at work, and %u must be", crowd.helpers, all->count, needed);
    return advice.is_safe;
}

/* --- shards ------------------------------------------------------------------------------------------------------- */

static void check_quorum(struct advice *advice, const struct monitor *monitor, const struct fellowship *all,
                         bool sentinels_are_safe)
{
    bool all_watch = monitor->settings->is_of_map;
    struct crowd crowd = crowd_of(all, all_watch ? NULL : advice->name);
    uint32_t quorum = monitor_quorum(monitor);
    for (uint32_t i = 0; !all_watch && i < all->count; i++)
        if (!all->fellows[i].failure[0] && !opinion_has_name(&all->fellows[i].opinion, advice->name))
            say(advice, LEVEL_WARNING, "the sentinel %s does not watch this shard: add it to its configuration",
                all->fellows[i].address);
    const char *watch = crowd.helpers == 1 ? "sentinel watches" : "sentinels watch";
    if (crowd.helpers < quorum)
        say(advice, LEVEL_DANGER,
            "%u %s this shard, and the quorum is %u: no failover is possible now; start sentinels that watch it",
            crowd.helpers, watch, quorum);
    else if (sentinels_are_safe && crowd.helpers - crowd.together < quorum)
        say(advice, LEVEL_DANGER,
            "%u %s this shard, and the quorum is %u: that leaves none to spare; lower the quorum, or "
            "have more of them watch",
            crowd.helpers, watch, quorum);
}

/* True: this replica could take over. */
static bool check_replica(struct advice *advice, const struct monitor *monitor, uint32_t i,
                          const struct monitor_node *primary, int64_t now_ms)
{
    const struct monitor_node *node = &monitor->nodes[i];
    uint64_t end = primary->last.tail.index, index = node->last.tail.index;
    if (node->heard_ms && !node->failure[0] && node->last.node != monitor->roster.config.members[i].node)
        say(advice, LEVEL_WARNING,
            "another or an empty store answers at %s, not the replica: start it with `replica-of = \"%s\"`, or if the "
            "replica is gone for good, `kv forget` it",
            node->address, primary->address);
    else if (!monitor_hears(monitor, i, now_ms))
        say(advice, LEVEL_WARNING,
            "the replica %s does not answer (%s): start it, or if it is gone for good, `kv forget` it", node->address,
            node->failure[0] ? node->failure : "it is silent");
    else if (!monitor->roster.config.members[i].in_sync)
        say(advice, LEVEL_WARNING,
            "the replica %s is not in sync, %llu records behind; `kv replicas` shows how it gets on", node->address,
            (unsigned long long)(end > index ? end - index : 0));
    else
        return node->last.priority && !node->last.misses_register;
    return false;
}

static void check_node(struct advice *advice, const struct monitor_node *node, bool is_primary)
{
    check_clock(advice, node->address, node->clock_ahead_ms);
    if (node->last.misses_register)
        say(advice, is_primary ? LEVEL_DANGER : LEVEL_WARNING,
            "%s gets no answer from the sentinels' register, so as a primary it cannot go on without a replica that "
            "fails; see that it reaches their addresses",
            node->address);
}

static void check_members(struct advice *advice, const struct monitor *monitor, int64_t now_ms)
{
    const struct shard_config *config = &monitor->roster.config;
    const struct monitor_node *primary = &monitor->nodes[shard_config_find(config, config->primary) - config->members];
    uint32_t heirs = 0, heirs_elsewhere = 0, in_sync = 0, least = 0;
    for (uint32_t i = 0; i < config->count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        bool is_heir = node != primary && check_replica(advice, monitor, i, primary, now_ms);
        heirs += is_heir;
        heirs_elsewhere += is_heir && (!node->last.host || node->last.host != primary->last.host);
        if (!monitor_hears(monitor, i, now_ms))
            continue;
        check_node(advice, node, node == primary);
        in_sync += config->members[i].in_sync;
        least = node->last.min_in_sync > least ? node->last.min_in_sync : least;
    }
    if (!heirs)
        say(advice, LEVEL_DANGER,
            "no replica could take over from %s: it takes one that is in sync, and has a priority "
            "above 0 (`kvcored --replica-of` makes one)",
            primary->address);
    else if (!heirs_elsewhere)
        say(advice, LEVEL_DANGER,
            "every replica that could take over runs on the primary's machine: the loss of the "
            "primary is survived, that of the machine is not; add a replica on another");
    else if (heirs == 1)
        say(advice, LEVEL_WARNING, "only one replica could take over: after one failure none is left; add another");
    if (heirs && in_sync <= least)
        say(advice, LEVEL_DANGER,
            "%u members are in sync, and min-in-sync is %u: after a failure changes would be "
            "refused; add a replica, or lower min-in-sync",
            in_sync, least);
}

bool advise_on_shard(const struct monitor *monitor, const struct fellowship *all, bool sentinels_are_safe,
                     int64_t now_ms, struct kv_fields *fields)
{
    struct advice advice = {fields, monitor->settings->name, true};
    if (monitor->note[0])
        say(&advice, LEVEL_DANGER, "%s", monitor->note);
    else if (!monitor_primary(monitor)[0])
        say(&advice, LEVEL_DANGER, "no primary serves at this moment; `kv sentinel events` tells what is going on");
    if (monitor_primary(monitor)[0])
        check_members(&advice, monitor, now_ms);
    check_quorum(&advice, monitor, all, sentinels_are_safe);
    if (advice.is_safe && sentinels_are_safe)
        say(&advice, LEVEL_OK, "the loss of any one machine would be survived, with every acknowledged change");
    return advice.is_safe;
}
