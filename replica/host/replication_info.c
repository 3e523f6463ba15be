/* The section `replication` of `info`. */
#include "kvcore/base/container_of.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/fields.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>

static const char *role_of(const struct membership *membership)
{
    if (!membership->member.in_shard)
        return membership->joins ? "replica" : "alone";
    return member_leads(&membership->member) ? "primary" : "replica";
}

uint64_t membership_behind_ms(const struct membership *membership)
{
    return member_leads(&membership->member) || !membership->member.in_shard
               ? 0
               : (uint64_t)(clock_now_ms() - membership->level_ms);
}

void membership_add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct membership *membership = container_of(source, struct membership, info);
    const struct shard *shard = &membership->member.shard;
    const struct roster *roster = &membership->member.file.roster;
    fields_text(fields, "replication.role", "%s", role_of(membership));
    if (!membership->member.in_shard)
        return;
    uint64_t end = member_leads(&membership->member) ? shard->tail.index : membership->primary_end;
    fields_text(fields, "replication.shard", "%016llx", (unsigned long long)roster->shard);
    fields_text(fields, "replication.primary", "%s", roster_address(roster, roster->config.primary));
    fields_number(fields, "replication.epoch", shard->epoch);
    fields_number(fields, "replication.members", roster->config.count);
    fields_number(fields, "replication.in_sync", member_count_in_sync(&membership->member));
    fields_number(fields, "replication.min_in_sync", membership->options.min_in_sync);
    fields_number(fields, "replication.index", shard->tail.index);
    fields_number(fields, "replication.committed",
                  member_leads(&membership->member) ? shard->committed : membership->seen_committed);
    fields_number(fields, "replication.behind_records", end > shard->tail.index ? end - shard->tail.index : 0);
    fields_number(fields, "replication.behind_ms", membership_behind_ms(membership));
    fields_number(fields, "replication.priority", membership->options.priority);
    if (!member_is_watched(&membership->member))
        return;
    char sentinels[sizeof roster->home.sentinels.addresses + 2 * SENTINELS_MAX];
    sentinel_list_text(&roster->home.sentinels, sentinels, sizeof sentinels);
    fields_text(fields, "replication.monitor", "%s", roster->home.name);
    fields_bytes(fields, "replication.sentinels", bytes_of(sentinels));
}
