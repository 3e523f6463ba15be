/* A sentinel's state as numbers, for the sections `sentinel` and `sentinel_shard` of `info`. A summary contains no
 * pointer into the sentinel, so a sentinel inside a node can hand a copy to the node's thread. Does no I/O.
 */
#ifndef KV_SENTINEL_CORE_SUMMARY_H
#define KV_SENTINEL_CORE_SUMMARY_H

#include "kvcore/rpc/fields.h"
#include "kvcore/topology/membership.h"

/* Clients reject a map of more than 4096 fields. Further shards count only in the totals. */
enum { SUMMARY_SHARDS_MAX = 256 };

struct finding_counts {
    uint32_t warnings, dangers;
};

/* The changes of a shard's primary that a sentinel has seen. */
struct failover_counts {
    uint64_t failovers, unclean_failovers, switchovers;
};

struct shard_summary {
    char name[REGISTER_NAME_BYTES];
    bool is_up;
    uint64_t epoch;
    uint32_t members, in_sync, responsive;
    struct failover_counts counts;
    struct finding_counts findings;
};

struct summary {
    bool is_ready; /* as readiness_of_sentinel decides */
    bool can_vote;
    char address[MEMBER_ADDRESS_BYTES]; /* in the list of sentinels; "" if unknown */
    struct sentinel_group group;        /* the id of the registers, and their acceptors */
    uint32_t peers, peers_up;
    struct finding_counts findings; /* about the sentinels and all shards */
    uint32_t shard_count, shards_down;
    struct shard_summary shards[SUMMARY_SHARDS_MAX];
};

void summary_add_shard(struct summary *summary, const struct shard_summary *shard);

void summary_add_info(const struct summary *summary, struct kv_fields *fields);

#endif
