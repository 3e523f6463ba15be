/* Schedules the saves of shard.conf.
 *
 * The host runs one save at a time in the background, and each save covers all changes before it. There are three kinds
 * of changes:
 *
 *    member_save           a promise, an incarnation, or a membership that no register holds. The change applies in
 *                          memory at once, but nothing is promised, acknowledged or begun until it is on disk
 *    member_save_soon      a copy of state that the register or the primary holds. Nothing waits for it
 *    member->save.staged   the primary's next membership in a shard without a register. It applies once it is on disk
 */
#include "replica/member/member_internal.h"

#include <sys/param.h>

void member_save_soon(struct member *member)
{
    if (member->shard.promised > member->file.promised)
        member->file.promised = member->shard.promised;
    if (member->in_shard)
        member->file.promised_lease_ms = member->shard.promised_lease_ms;
    member->save.is_due = true;
}

void member_save(struct member *member)
{
    member_save_soon(member);
    member->unsaved = true;
    member->save.covers_unsaved = false;
}

void member_retry_save(struct member *member) { member->save.is_due |= member->save.error && !member->save.is_running; }

void member_stage(struct member *member, const struct membership *membership)
{
    if (member->save.stage != STAGED_NONE)
        return;
    member->save.staged = *membership;
    member->save.stage = STAGED_DUE;
    member_save_soon(member);
}

void member_unstage(struct member *member)
{
    if (member->save.stage != STAGED_NONE)
        member_save(member);
    member->save.stage = STAGED_NONE;
}

bool member_begin_save(struct member *member, struct shard_file *ret_file)
{
    struct member_save *save = &member->save;
    member_check_invariants(member);
    if (!save->is_due || save->is_running)
        return false;
    member->file.peak_members = MAX(member->file.peak_members, member->file.membership.config.count);
    *ret_file = member->file;
    if (save->stage != STAGED_NONE) {
        ret_file->membership = save->staged;
        save->stage = STAGED_SAVING;
    }
    save->is_due = false;
    save->is_running = save->covers_unsaved = true;
    return true;
}

enum disk_health member_disk_health(const struct member *member)
{
    enum disk_health of_log = member->host->disk_health(member->host),
                     of_file = disk_health_of_error(member->save.error);
    return of_log > of_file ? of_log : of_file;
}

static bool is_full_replica(const struct member *member, uint64_t node)
{
    struct member_replica replica;
    if (node == member->file.node)
        return false;
    return member->host->find_replica(member->host, node, &replica) && replica.ack.disk_health == DISK_FULL;
}

bool member_needs_full_replica(const struct member *member)
{
    const struct shard_config *config = &member->shard.config;
    uint32_t full = 0;
    if (!member_is_primary(member))
        return false;
    for (const struct shard_member *entry = config->members; entry < config->members + config->count; entry++)
        full += entry->in_sync && is_full_replica(member, entry->node);
    return full && shard_config_count_in_sync(config) - full < member->options.min_in_sync;
}

void member_limit_ack(const struct member *member, const struct ack *previous, struct ack *ack)
{
    const struct shard_config *config = &member->file.membership.config;
    bool is_current = !member->unsaved && config->epoch == ack->epoch && member->shard.promised == ack->epoch;
    ack->saved_version = is_current ? config->version : 0;
    ack->disk_health = member_disk_health(member);
    ack->is_saving = member->unsaved && !member->save.error;
    /* An append may have shortened the lease since `ack` was built, and shard_extend_promise promises only that. */
    ack->lease_ms = MIN(ack->lease_ms, member->shard.times.lease_ms);
    if (!member->unsaved)
        return;
    ack->matched = previous->matched;
    ack->synced = previous->synced;
    ack->partial_bytes = previous->partial_bytes;
    ack->heartbeat_ms = 0;
}
