/* Builds the sections `replication` and `replicas` of the reply to `info`. */
#include "kvcore/base/container_of.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/fields.h"
#include "kvcore/topology/readiness.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>

static const char *role_of(const struct replication *replication)
{
    if (!replication->member.in_shard)
        return replication->is_joining ? "replica" : "alone";
    return member_is_primary(&replication->member) ? "primary" : "replica";
}

/* Returns the time since this replica was last caught up, or 0 on a primary. */
static uint64_t lag_ms(const struct replication *replication)
{
    return member_is_primary(&replication->member) || !replication->member.in_shard
               ? 0
               : (uint64_t)(clock_now_ms() - replication->primary.caught_up_ms);
}

static void add_promotions(const uint64_t *promotions, struct kv_fields *fields)
{
    fields_counter(fields, "replication.failovers", promotions[CAUSE_FAILOVER] + promotions[CAUSE_UNCLEAN_FAILOVER],
                   "Failovers that made this node the primary.");
    fields_counter(fields, "replication.unclean_failovers", promotions[CAUSE_UNCLEAN_FAILOVER],
                   "Failovers to this node after which acknowledged writes may be missing.");
    fields_counter(fields, "replication.switchovers", promotions[CAUSE_SWITCHOVER],
                   "Switchovers that made this node the primary.");
}

/* The lag is known only while the replica is connected. */
static void add_replica(const struct replication *replication, const struct shard_member *member,
                        struct kv_fields *fields)
{
    uint64_t end = replication->member.shard.tail.index;
    const struct replica_link *link = replication->senders.first;
    while (link && !(link->conn && link->replica.node == member->node))
        link = link->next;
    fields_gauge(fields, "replicas.connected", link != NULL, "1 while the replica is connected to this primary.");
    fields_gauge(fields, "replicas.in_sync", member->in_sync, "1 while the replica is in sync.");
    if (!link)
        return;
    uint64_t behind = end > link->ack.matched ? end - link->ack.matched : 0;
    int64_t since_ms = link->caught_up_ms ? link->caught_up_ms : link->connected_ms;
    fields_gauge(fields, "replicas.behind_records", behind, "Records that the replica has not acknowledged.");
    fields_gauge(fields, "replicas.behind_ms", behind ? (uint64_t)(clock_now_ms() - since_ms) : 0,
                 "Time since the replica was last caught up.");
}

/* A replaced node and its replacement may share an address. Labels must be unique, so only the later one is listed. */
static void add_replicas(const struct replication *replication, struct kv_fields *fields)
{
    const struct membership *membership = &replication->member.file.membership;
    for (uint32_t i = 0; i < membership->config.count; i++) {
        bool is_listed = membership->config.members[i].node != replication->member.file.node;
        for (uint32_t later = i + 1; later < membership->config.count; later++)
            is_listed &= strcmp(membership->addresses[i], membership->addresses[later]) != 0;
        fields_label(fields, "replica", bytes_of(membership->addresses[i]));
        if (is_listed)
            add_replica(replication, &membership->config.members[i], fields);
    }
    fields_label_end(fields);
}

void replication_add_info(struct store_info_source *source, struct kv_fields *fields)
{
    const struct replication *replication = container_of(source, struct replication, info);
    const struct shard *shard = &replication->member.shard;
    const struct membership *membership = &replication->member.file.membership;
    fields_state(fields, "replication.role", role_of(replication), "alone primary replica", "The role of this node.");
    fields_gauge(fields, "replication.shard_member", replication->options.shard_member == TRISTATE_YES,
                 "1 if the setting shard-member is yes.");
    if (!replication->member.in_shard)
        return;
    uint64_t end = member_is_primary(&replication->member) ? shard->tail.index : replication->primary.end;
    char id[17];
    snprintf(id, sizeof id, "%016llx", (unsigned long long)membership->shard);
    fields_identity(fields, "replication.shard", id, "The shard's id.");
    fields_text(fields, "replication.primary", "%s", membership_address(membership, membership->config.primary));
    fields_gauge(fields, "replication.epoch", shard->epoch, "The current epoch.");
    fields_gauge(fields, "replication.members", membership->config.count,
                 "Members of the shard, as far as this node knows.");
    fields_gauge(fields, "replication.in_sync", member_count_in_sync(&replication->member),
                 "In-sync members, as far as this node knows.");
    fields_gauge(fields, "replication.min_in_sync", replication->options.min_in_sync, "The setting min-in-sync.");
    fields_gauge(fields, "replication.index", shard->tail.index, "The index of the last record in this node's log.");
    fields_gauge(fields, "replication.committed",
                 member_is_primary(&replication->member) ? shard->committed : replication->primary.committed,
                 "The highest index that every in-sync member has.");
    fields_gauge(fields, "replication.behind_records", end > shard->tail.index ? end - shard->tail.index : 0,
                 "Records that this replica lacks.");
    fields_gauge(fields, "replication.behind_ms", lag_ms(replication),
                 "The time since this replica was last caught up.");
    fields_gauge(fields, "replication.priority", replication->options.priority, "The member's priority for promotion.");
    fields_gauge(fields, "replication.serving", member_is_serving(&replication->member, clock_now_ms()),
                 "1 while this node serves as the primary.");
    add_promotions(replication->member.promotions, fields);
    if (member_is_primary(&replication->member))
        add_replicas(replication, fields);
    else
        fields_gauge(fields, "replication.following",
                     replication->primary_link && replication->primary_link->state == PRIMARY_LINK_STREAMING,
                     "1 while this replica receives the primary's writes.");
    if (!member_is_monitored(&replication->member))
        return;
    char sentinels[sizeof membership->group.sentinels.addresses + 2 * SENTINELS_MAX];
    sentinel_list_format(&membership->group.sentinels, sentinels, sizeof sentinels);
    fields_text(fields, "replication.monitor", "%s", membership->group.name);
    fields_bytes(fields, "replication.sentinels", bytes_of(sentinels));
    fields_gauge(fields, "replication.sentinels_reachable",
                 !register_client_is_unreachable(&replication->member.register_client, clock_now_ms()),
                 "1 while this node can use the state that the sentinels share.");
}

static bool is_in_sync(const struct member *member)
{
    const struct shard_config *config = &member->file.membership.config;
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].node == member->file.node)
            return config->members[i].in_sync;
    return false;
}

/* Fills in the state of replication, from which the node's readiness is derived. */
void replication_describe(struct store_info_source *source, struct node_condition *condition)
{
    const struct replication *replication = container_of(source, struct replication, info);
    const struct member *member = &replication->member;
    const struct primary_link *link = replication->primary_link;

    condition->role = member_is_primary(member) ? READINESS_PRIMARY
                      : member->in_shard        ? READINESS_REPLICA
                      : replication->is_joining ? READINESS_JOINING
                                                : READINESS_STANDALONE;
    condition->detail = member->blocked_reason[0] || !link ? member->blocked_reason : link->last_error;
    if (!condition->suspended_reason)
        condition->suspended_reason = replication->unready_reason;

    condition->has_lease = member_is_serving(member, clock_now_ms());
    if (member->in_shard) {
        condition->in_sync = member_count_in_sync(member);
        condition->min_in_sync = replication->options.min_in_sync;
    }

    condition->link = !link || link->state == PRIMARY_LINK_CONNECTING ? READINESS_LINK_DOWN
                      : link->state == PRIMARY_LINK_STREAMING         ? READINESS_LINK_STREAMING
                                                                      : READINESS_LINK_FULL_SYNC;

    /* A sub-replica is never in the in-sync set, so that is not required of it. */
    condition->is_caught_up =
        !replication->engine->store.role.has_uncommitted && (member->file.is_sub || is_in_sync(member));
}
