/* Builds the section `replication` of the reply to `info`. */
#include "kvcore/base/container_of.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/fields.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>

static const char *role_of(const struct replication *replication)
{
    if (!replication->member.in_shard)
        return replication->is_joining ? "replica" : "alone";
    return member_is_primary(&replication->member) ? "primary" : "replica";
}

uint64_t replication_lag_ms(const struct replication *replication)
{
    return member_is_primary(&replication->member) || !replication->member.in_shard
               ? 0
               : (uint64_t)(clock_now_ms() - replication->primary.caught_up_ms);
}

void replication_add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct replication *replication = container_of(source, struct replication, info);
    const struct shard *shard = &replication->member.shard;
    const struct membership *membership = &replication->member.file.membership;
    fields_text(fields, "replication.role", "%s", role_of(replication));
    if (!replication->member.in_shard)
        return;
    uint64_t end = member_is_primary(&replication->member) ? shard->tail.index : replication->primary.end;
    fields_text(fields, "replication.shard", "%016llx", (unsigned long long)membership->shard);
    fields_text(fields, "replication.primary", "%s", membership_address(membership, membership->config.primary));
    fields_number(fields, "replication.epoch", shard->epoch);
    fields_number(fields, "replication.members", membership->config.count);
    fields_number(fields, "replication.in_sync", member_count_in_sync(&replication->member));
    fields_number(fields, "replication.min_in_sync", replication->options.min_in_sync);
    fields_number(fields, "replication.index", shard->tail.index);
    fields_number(fields, "replication.committed",
                  member_is_primary(&replication->member) ? shard->committed : replication->primary.committed);
    fields_number(fields, "replication.behind_records", end > shard->tail.index ? end - shard->tail.index : 0);
    fields_number(fields, "replication.behind_ms", replication_lag_ms(replication));
    fields_number(fields, "replication.priority", replication->options.priority);
    if (!member_is_monitored(&replication->member))
        return;
    char sentinels[sizeof membership->group.sentinels.addresses + 2 * SENTINELS_MAX];
    sentinel_list_format(&membership->group.sentinels, sentinels, sizeof sentinels);
    fields_text(fields, "replication.monitor", "%s", membership->group.name);
    fields_bytes(fields, "replication.sentinels", bytes_of(sentinels));
}
