/* How many members there are, and what `info replication` tells of them. */
#include "kvcore/rpc/fields.h"
#include "replica/membership_parts.h"

#include <stdio.h>

enum { SHORTAGE_MS = 3000 };

uint32_t member_count_in_sync(const struct shard *shard)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < shard->config.count; i++) {
        const struct shard_member *member = &shard->config.members[i],
                                  *wanted = shard_config_find(&shard->wanted, member->node);
        count += member->in_sync && (!shard->wanted.version || (wanted && wanted->in_sync));
    }
    return count;
}

/* Each acknowledged change is with at least min_in_sync members (convene.h). While there are fewer, changes wait for
 * them. After SHORTAGE_MS new ones are refused: until then it may be a hand-over, which programs are not to notice. */
bool member_are_enough(struct membership *membership)
{
    uint32_t count = member_count_in_sync(&membership->shard), least = membership->options.min_in_sync;
    struct store *store = &membership->engine->store;
    bool enough = count >= least;
    if (enough || !member_leads(membership)) {
        store->refusal = NULL;
        membership->short_ms = 0;
    } else if (!membership->short_ms) {
        membership->short_ms = member_now_ms();
    } else if (!store->refusal && member_now_ms() - membership->short_ms >= SHORTAGE_MS) {
        snprintf(membership->shortage, sizeof membership->shortage,
                 "fewer members are in sync than min-in-sync says (%u): `kv replicas` shows who is missing", least);
        store->refusal = membership->shortage;
    }
    return enough;
}

/* Where fewer than min_in_sync answer, the others can name another primary without a word to this one (convene.h).
 * With sentinels they cannot. */
bool member_may_read(const struct membership *membership)
{
    uint32_t least = member_is_watched(membership) ? 0 : membership->options.min_in_sync;
    uint32_t members = membership->file.roster.config.count;
    return shard_may_read(&membership->shard, member_now_ms()) &&
           member_count_in_sync(&membership->shard) >= (least < members ? least : members);
}

static const char *role_of(const struct membership *membership)
{
    if (!membership->is_member)
        return membership->joins ? "replica" : "alone";
    return member_leads(membership) ? "primary" : "replica";
}

uint64_t member_behind_ms(const struct membership *membership)
{
    return member_leads(membership) || !membership->is_member ? 0 : (uint64_t)(member_now_ms() - membership->level_ms);
}

void member_add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct membership *membership =
        (const struct membership *)((char *)source - offsetof(struct membership, info));
    const struct shard *shard = &membership->shard;
    const struct roster *roster = &membership->file.roster;
    fields_text(fields, "replication.role", "%s", role_of(membership));
    if (!membership->is_member)
        return;
    uint64_t end = member_leads(membership) ? shard->tail.index : membership->primary_end;
    fields_text(fields, "replication.shard", "%016llx", (unsigned long long)roster->shard);
    fields_text(fields, "replication.primary", "%s", roster_address(roster, roster->config.primary));
    fields_number(fields, "replication.epoch", shard->epoch);
    fields_number(fields, "replication.members", roster->config.count);
    fields_number(fields, "replication.in_sync", member_count_in_sync(shard));
    fields_number(fields, "replication.min_in_sync", membership->options.min_in_sync);
    fields_number(fields, "replication.index", shard->tail.index);
    fields_number(fields, "replication.committed",
                  member_leads(membership) ? shard->committed : membership->seen_committed);
    fields_number(fields, "replication.behind_records", end > shard->tail.index ? end - shard->tail.index : 0);
    fields_number(fields, "replication.behind_ms", member_behind_ms(membership));
    fields_number(fields, "replication.priority", membership->options.priority);
    if (!member_is_watched(membership))
        return;
    char sentinels[sizeof roster->home.sentinels.addresses + 2 * SENTINELS_MAX];
    sentinel_list_text(&roster->home.sentinels, sentinels, sizeof sentinels);
    fields_text(fields, "replication.monitor", "%s", roster->home.name);
    fields_bytes(fields, "replication.sentinels", bytes_of(sentinels));
}
