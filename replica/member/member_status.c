/* Reports a member's state: to the host, to the other nodes and in the log. */
#include "replica/member/member_internal.h"

#include <stdarg.h>
#include <stdio.h>

void member_log(struct member *member, enum log_level level, const char *format, ...)
{
    char text[2 * ERROR_TEXT_BYTES];
    va_list args;
    va_start(args, format);
    vsnprintf(text, sizeof text, format, args);
    va_end(args);
    member->host->log(member->host, level, text);
}

/* SplitMix64 (Steele, Lea and Flood, 2014). */
uint64_t member_random(struct member *member)
{
    uint64_t x = member->random += 0x9E3779B97F4A7C15ull;
    x = (x ^ x >> 30) * 0xBF58476D1CE4E5B9ull;
    x = (x ^ x >> 27) * 0x94D049BB133111EBull;
    return x ^ x >> 31;
}

void member_set_blocked(struct member *member, const char *text)
{
    if (text[0] && strcmp(text, member->blocked_reason) != 0)
        member_log(member, LOG_LEVEL_WARNING, "%s", text);
    snprintf(member->blocked_reason, sizeof member->blocked_reason, "%s", text);
}

/* --- queries --- */

uint32_t member_count_in_sync(const struct member *member)
{
    const struct shard *shard = &member->shard;
    uint32_t count = 0;
    for (uint32_t i = 0; i < shard->config.count; i++) {
        const struct shard_member *now = &shard->config.members[i],
                                  *proposed = shard_config_find(&shard->proposed, now->node);
        count += now->in_sync && (!shard->proposed.version || (proposed && proposed->in_sync));
    }
    return count;
}

static uint32_t in_sync_set(const struct member *member)
{
    const struct membership *membership = &member->file.membership;
    uint32_t in_sync = quorum_in_sync(membership, &member->shard.config);
    return member->shard.proposed.version ? in_sync & quorum_in_sync(membership, &member->shard.proposed) : in_sync;
}

bool member_has_quorum(const struct member *member)
{
    return !member->file.membership.quorum.size || quorum_is_met(&member->file.membership, in_sync_set(member));
}

static bool can_commit(const struct member *member)
{
    return !member->file.membership.quorum.size || quorum_can_commit(&member->file.membership, in_sync_set(member));
}

bool member_has_enough_in_sync(const struct member *member)
{
    return member_count_in_sync(member) >= member->options.min_in_sync && can_commit(member);
}

/* Without sentinels, a primary that reaches fewer than min_in_sync members may have been replaced (election.h). */
bool member_can_read(const struct member *member, int64_t now_ms)
{
    uint32_t least = member_is_monitored(member) ? 0 : member->options.min_in_sync;
    uint32_t members = member->file.membership.config.count;
    return shard_can_read(&member->shard, now_ms) && can_commit(member) &&
           member_count_in_sync(member) >= (least < members ? least : members);
}

bool member_is_serving(const struct member *member, int64_t now_ms)
{
    return member_is_primary(member) && member->shard.first_index && member_can_read(member, now_ms);
}

/* With fewer than min_in_sync members in sync, only session-only records count as committed, and only once writes are
 * being rejected: otherwise a session that had waited to begin would send a write that waits in turn. This also
 * requires that no member outside the set can be promoted without a loss. Sentinels ensure that; without them, such a
 * member may not know that it has been removed (election.h). */
uint64_t member_releasable_index(const struct member *member, uint64_t session_only_end)
{
    uint64_t committed = member_is_primary(member) && can_commit(member) ? member->shard.committed : 0;
    uint32_t in_sync = member_count_in_sync(member);
    if (in_sync >= member->options.min_in_sync)
        return committed;
    if (!member->rejects_writes || !(member_is_monitored(member) || in_sync == member->shard.config.count))
        return 0;
    return committed < session_only_end ? committed : session_only_end;
}

uint64_t member_synced_by_all(const struct member *member, uint64_t synced)
{
    const struct shard_config *config = &member->shard.config;
    struct member_replica replica;
    for (uint32_t i = 0; i < config->count; i++) {
        if (!config->members[i].in_sync || config->members[i].node == member->file.node)
            continue;
        if (!member->host->find_replica(member->host, config->members[i].node, &replica))
            return 0;
        synced = replica.ack.synced < synced ? replica.ack.synced : synced;
    }
    return synced;
}

bool member_is_register_unreachable(const struct member *member)
{
    return member_is_monitored(member) && register_client_is_unreachable(&member->register_client, member->now_ms);
}

void member_explain_register(const struct member *member, char ret_text[ERROR_TEXT_BYTES])
{
    register_client_explain(&member->register_client, &member->file.membership, member->now_ms, ret_text);
}

bool member_awaits_register(const struct member *member, uint64_t version)
{
    return member_is_monitored(member) &&
           register_client_is_swapping(&member->register_client, version, member->now_ms);
}

/* Returns whether this member's next step waits only for a sync of any disk, or for replica-timeout. The sentinels and
 * candidates wait for a busy member instead of treating it as failed. */
static bool is_busy(const struct member *member)
{
    const struct shard *shard = &member->shard;

    /* A write that has failed is not merely slow, so nothing should wait for it. */
    if (!member->in_shard || member->save.error || member->first_record_failed)
        return false;

    bool is_saving = member->unsaved || member->save.stage != STAGED_NONE;
    bool awaits_first_record = member_is_primary(member) && !shard->first_index;
    if (is_saving || awaits_first_record)
        return true;
    if (shard_awaits_disks(shard, member->now_ms) || member_awaits_register(member, shard->proposed.version))
        return true;

    /* A new primary counts as busy while it waits out a long replica-timeout. Otherwise the sentinels would replace
     * each primary before it could drop the absent member. */
    return member_is_monitored(member) && shard_awaits_timeout(shard, member->now_ms);
}

struct member_status member_get_status(const struct member *member)
{
    const struct shard_member *listed = shard_config_find(&member->file.membership.config, member->file.node);
    bool has_unsaved_incarnation = member->unsaved && !(listed && listed->incarnation == member->file.incarnation);
    bool is_electable = member->file.state == DISK_CURRENT && !has_unsaved_incarnation;
    bool is_known_copy = member->file.state == DISK_SUPERSEDED || member->identity.is_file_copy;
    return (struct member_status){.node = is_known_copy ? 0 : member->file.node,
                                  .incarnation = member->file.incarnation,
                                  .process = member->process,
                                  .role = member->shard.role,
                                  .is_serving = member_is_serving(member, member->now_ms),
                                  .promised = member->shard.promised,
                                  .tail = is_electable ? member->shard.tail : (struct log_position){0},
                                  .membership = member->file.membership,
                                  .priority = member->options.priority,
                                  .min_in_sync = member->options.min_in_sync,
                                  .register_unreachable = member_is_register_unreachable(member),
                                  .disk_health = member_disk_health(member),
                                  .is_busy = is_busy(member),
                                  .synced_version = member->file.synced_version,
                                  .committed = member->file.committed,
                                  .diverged_node = member->identity.diverged_node,
                                  .awaits_catch_up = shard_awaits_catch_up(&member->shard, member->now_ms),
                                  .is_synced = member->shard.synced >= member->shard.tail.index};
}
