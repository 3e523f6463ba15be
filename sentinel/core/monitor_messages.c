/* What a monitor tells people: events, and a note on what the shard waits for. A note is kept to about 100 bytes: in a
 * client's error it stands behind the addresses of all sentinels. */
#include "sentinel/core/monitor_internal.h"

#include "kvcore/base/errmsg.h"

#include <stdarg.h>
#include <stdio.h>

enum {
    NOTE_AFTER_MS = 1000,      /* a failover takes less, and needs no note */
    PHASE_NOTE_AFTER_MS = 200, /* and each of its phases less than this */
};

void monitor_say(const struct monitor *monitor, const char *event, const char *format, ...)
{
    char text[ERROR_TEXT_BYTES];
    va_list args;
    if (!monitor->on_event)
        return;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    monitor->on_event(monitor->user, event, text);
}

/* --- events ------------------------------------------------------------------------------------------------------- */

static void say_epoch(const struct monitor *monitor)
{
    const struct membership *roster = &monitor->roster;
    const char *primary = membership_address(roster, roster->config.primary);
    const char *former = membership_address(roster, roster->config.old_primary);
    unsigned long long epoch = roster->config.epoch;
    switch (roster->config.cause) {
    case CAUSE_RESTART:
        monitor_say(monitor, "epoch",
                    "%s stays the primary, in epoch %llu: it was started again, or a failover was "
                    "begun and not needed",
                    primary, epoch);
        break;
    case CAUSE_SWITCHOVER:
        monitor_say(monitor, "hand-over", "%s is the primary, in epoch %llu: %s has handed over", primary, epoch,
                    former);
        break;
    case CAUSE_FAILOVER:
        monitor_say(monitor, "failover", "%s is the primary, in epoch %llu: %s did not serve; nothing is lost", primary,
                    epoch, former);
        break;
    case CAUSE_UNCLEAN_FAILOVER:
        monitor_say(monitor, "loss",
                    "%s is the primary, in epoch %llu: no member with every acknowledged change was left; its log says "
                    "from which index on changes may be missing",
                    primary, epoch);
        break;
    }
}

void monitor_say_changes(const struct monitor *monitor, const struct membership *before)
{
    const struct membership *roster = &monitor->roster;
    if (!roster->shard) {
        if (before->shard)
            monitor_say(monitor, "vacant", "the shard's data are given up, and its former members are shut out");
        return;
    }
    if (roster->shard != before->shard) {
        monitor_say(monitor, "found", "watching %u members, of which %s is the primary", roster->config.count,
                    membership_address(roster, roster->config.primary));
        return;
    }
    if (roster->config.epoch != before->config.epoch)
        say_epoch(monitor);
    for (uint32_t i = 0; i < roster->config.count; i++) {
        const struct shard_member *now = &roster->config.members[i];
        const struct shard_member *then = shard_config_find(&before->config, now->node);
        if (then && roster->addresses[i][0] && strcmp(roster->addresses[i], membership_address(before, now->node)) != 0)
            monitor_say(monitor, "moved", "%s is at %s now", membership_address(before, now->node),
                        roster->addresses[i]);
        if (now->in_sync && !(then && then->in_sync))
            monitor_say(monitor, "in-sync", "%s has every acknowledged change", roster->addresses[i]);
        else if (!now->in_sync && then && then->in_sync)
            monitor_say(monitor, "out-of-sync", "%s has not kept up with the primary", roster->addresses[i]);
    }
}

/* Why a node is not the serving primary that is looked for. */
static const char *fault_of(const struct monitor *monitor, const struct monitor_node *node)
{
    if (node->failure[0])
        return node->failure;
    if (!node->heard_ms)
        return "no answer";
    if (node->last.is_foreign)
        return "other sentinels watch it, or another `monitor`; if gone, `kv sentinel release`";
    if (!node->last.shard)
        return monitor_has_roster(monitor) ? "it is loading its data, has lost them, or has left the shard"
                                           : "it has no replica and is none, or is loading its data";
    if (monitor_has_roster(monitor) && node->last.shard != monitor->roster.shard)
        return "it belongs to another shard now; watch that under another name";
    if (node->last.misses_register)
        return "it does not reach the sentinels";
    return node->last.serves ? "no answer" : "it answers, and does not serve";
}

void monitor_say_down(const struct monitor *monitor)
{
    const struct monitor_node *primary = &monitor->nodes[monitor_primary_at(monitor)];
    monitor_say(monitor, "down", "the primary %s has not served for %u ms: %s", primary->address,
                monitor->settings->down_after_ms, fault_of(monitor, primary));
}

/* --- the note ----------------------------------------------------------------------------------------------------- */

static void note_seeking(const struct monitor *monitor, struct errmsg *note)
{
    const struct monitor_node *telling = &monitor->nodes[0];
    for (uint32_t i = 1; i < monitor->node_count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        if (node->heard_ms && !node->failure[0] && (telling->failure[0] || !telling->heard_ms || node->last.is_foreign))
            telling = node;
    }
    errmsg_append(note, "%s%s: %s", telling->last.is_foreign ? "" : "no shard found yet; ", telling->address,
                  fault_of(monitor, telling));
}

/* Why nobody can be named. */
static void note_stalled(const struct monitor *monitor, struct errmsg *note, int64_t now_ms)
{
    const struct shard_config *config = &monitor->roster.config;
    uint32_t primary = monitor_primary_at(monitor), missing = 0;
    for (uint32_t i = 0; i < config->count; i++) {
        const struct monitor_node *node = &monitor->nodes[i];
        if (config->members[i].in_sync && i != primary && monitor_hears(monitor, i, now_ms) &&
            node->last.promised <= config->epoch) {
            errmsg_append(note,
                          "%s still hears the primary, or cannot write to its disk; the primary, seen from here: %s",
                          node->address, fault_of(monitor, &monitor->nodes[primary]));
            return;
        }
    }
    errmsg_append(note, "no member can take over (in sync, priority above 0): ");
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync && !monitor_hears(monitor, i, now_ms))
            errmsg_append(note, "%s%s", missing++ ? " or " : "start ", monitor->nodes[i].address);
    errmsg_append(note, "%s`kv -s kv://NODE promote`", missing ? ", or " : "");
}

static void compose(const struct monitor *monitor, uint32_t votes, int64_t now_ms, struct errmsg *note)
{
    if (monitor->refusal[0])
        errmsg_append(note, "%s", monitor->refusal);
    else if (monitor->is_behind)
        errmsg_append(note,
                      "the register has lost the shard's latest roster: run `kv sentinel release` at the primary");
    else if (!monitor_has_roster(monitor) && now_ms - monitor->phase_ms >= NOTE_AFTER_MS)
        note_seeking(monitor, note);
    else if (monitor->phase == MONITOR_WATCHES || now_ms - monitor->suspected_ms < NOTE_AFTER_MS)
        return;
    else if (votes < monitor_quorum(monitor))
        errmsg_append(
            note, "%u of %u sentinels miss the primary, and the quorum is %u; `kv sentinel status` shows the others",
            votes, monitor->home.sentinels.count, monitor_quorum(monitor));
    else if (now_ms - monitor->phase_ms < PHASE_NOTE_AFTER_MS)
        errmsg_append(note, "%s", monitor->note); /* too early to tell what this attempt lacks */
    else if (monitor->phase != MONITOR_GATHERS)
        errmsg_append(
            note, "the failover waits for the sentinels' register; `kv sentinel status` shows which of them answer");
    else if (monitor_candidate(monitor) < 0)
        note_stalled(monitor, note, now_ms);
}

void monitor_write_note(struct monitor *monitor, uint32_t votes, int64_t now_ms)
{
    struct errmsg note;
    note.text[0] = '\0';
    if (!monitor_is_dormant(monitor))
        compose(monitor, votes, now_ms, &note);
    if (strncmp(note.text, monitor->note, sizeof monitor->note - 1) == 0)
        return;
    errmsg_copy(&note, monitor->note, sizeof monitor->note);
    if (monitor->note[0])
        monitor_say(monitor, "waits", "%s", monitor->note);
}
