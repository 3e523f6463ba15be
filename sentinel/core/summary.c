#include "sentinel/core/summary.h"

void summary_add_shard(struct summary *summary, const struct shard_summary *shard)
{
    if (summary->shard_count < SUMMARY_SHARDS_MAX)
        summary->shards[summary->shard_count] = *shard;
    summary->shard_count++;
    summary->shards_down += !shard->is_up;
    summary->findings.warnings += shard->findings.warnings;
    summary->findings.dangers += shard->findings.dangers;
}

static void add_shard_info(const struct shard_summary *shard, struct kv_fields *fields)
{
    fields_label(fields, "shard", bytes_of(shard->name));
    fields_gauge(fields, "sentinel_shard.up", shard->is_up, "1 while the shard has a primary that serves.");
    fields_gauge(fields, "sentinel_shard.epoch", shard->epoch, "The shard's epoch.");
    fields_gauge(fields, "sentinel_shard.members", shard->members, "Members of the shard.");
    fields_gauge(fields, "sentinel_shard.in_sync", shard->in_sync, "In-sync members of the shard.");
    fields_gauge(fields, "sentinel_shard.responsive", shard->responsive, "Members that reply to this sentinel.");
    fields_counter(fields, "sentinel_shard.failovers", shard->counts.failovers,
                   "Failovers that this sentinel has seen.");
    fields_counter(fields, "sentinel_shard.unclean_failovers", shard->counts.unclean_failovers,
                   "Failovers after which acknowledged writes may be missing.");
    fields_counter(fields, "sentinel_shard.switchovers", shard->counts.switchovers,
                   "Switchovers that this sentinel has seen.");
    fields_gauge(fields, "sentinel_shard.warnings", shard->findings.warnings, "Warnings about the shard.");
    fields_gauge(fields, "sentinel_shard.dangers", shard->findings.dangers, "Critical findings about the shard.");
    fields_label_end(fields);
}

void summary_add_info(const struct summary *summary, struct kv_fields *fields)
{
    fields_gauge(fields, "sentinel.ready", summary->is_ready,
                 "1 while this sentinel can use the state that the sentinels share.");
    fields_text(fields, "sentinel.address", "%s", summary->address);
    fields_gauge(fields, "sentinel.peers", summary->peers, "Sentinels in the group, including this one.");
    fields_gauge(fields, "sentinel.peers_up", summary->peers_up, "Sentinels that reply, including this one.");
    fields_gauge(fields, "sentinel.shards", summary->shard_count, "Monitored shards.");
    fields_gauge(fields, "sentinel.shards_down", summary->shards_down,
                 "Monitored shards without a primary that serves.");
    fields_gauge(fields, "sentinel.warnings", summary->findings.warnings, "Warnings of the health check.");
    fields_gauge(fields, "sentinel.dangers", summary->findings.dangers, "Critical findings of the health check.");
    for (uint32_t i = 0; i < summary->shard_count && i < SUMMARY_SHARDS_MAX; i++)
        add_shard_info(&summary->shards[i], fields);
}
