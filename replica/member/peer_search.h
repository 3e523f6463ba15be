/* Finds the members of a shard when their addresses have changed, and the shard that a new node should join. No I/O:
 * the caller sends each probe as a `member` request with its own address and an empty membership, and reports the
 * reply.
 *
 * Finding members: a member that has been missing a peer for PEER_SEARCH_DELAY_MS probes every address in its
 * membership, including its own, and the seeds, which are the addresses in `replica-of`. A probe carries the sender's
 * address. A reply carries the address and the membership of the node that replies. All of these are probed in turn, so
 * one name that leads to any member reconnects the whole shard. kvcore/topology/locator.h decides when a member has
 * moved. The node then corrects its own copy of the membership, and the primary publishes the correction in a new
 * version.
 *
 * In a cluster, every node reports its address to the sentinels. A member that reaches neither a peer nor a sentinel
 * also probes the addresses in its slot map. A node without replicas has no membership, and searches only for itself.
 *
 * A wrong address can only delay a shard, because elections and replication identify members by their ids.
 *
 * Joining: a node without a shard joins through a seed that belongs to a shard, and otherwise through the first seed.
 * If the first seed is the node itself and no other seed has a shard, the node starts standalone, and the others join
 * it.
 */
#ifndef KV_REPLICA_MEMBER_PEER_SEARCH_H
#define KV_REPLICA_MEMBER_PEER_SEARCH_H

#include "kvcore/base/limits.h"
#include "kvcore/topology/locator.h"
#include "kvcore/topology/member_status.h"
#include "kvcore/topology/slot_map.h"

enum {
    PEER_SEARCH_DELAY_MS = 200,      /* a peer that is missing for a shorter time is just reconnecting */
    PEER_SEARCH_BOOTSTRAP_MS = 1500, /* time for an existing shard to poll a first seed that has lost its disk */
};

enum seed_state { SEED_UNKNOWN, SEED_NO_SHARD, SEED_LOADING, SEED_IN_SHARD, SEED_SELF };

struct seed {
    char address[MEMBER_ADDRESS_BYTES];
    enum seed_state state;
};

struct peer_search {
    struct locator locator;
    uint64_t node;
    uint64_t process; /* see struct member_status */
    struct seed seeds[ADDRESS_NODES_MAX];
    unsigned seed_count;
    int64_t started_ms;
    int64_t complete_ms;     /* when all peers were last present */
    int64_t active_until_ms; /* probes are sent until then */
    /* old and new address of a node without replicas */
    char moved_from[MEMBER_ADDRESS_BYTES], moved_to[MEMBER_ADDRESS_BYTES];
};

/* `seeds` is a comma-separated list of addresses, or "". */
void peer_search_init(struct peer_search *search, uint64_t node, uint64_t process, const char *seeds, int64_t now_ms);

/* Call this every tick on a member. `is_complete` is true if a replica has its primary, or a primary all its
 * replicas. */
void peer_search_tick(struct peer_search *search, const struct membership *membership, bool is_complete,
                      int64_t now_ms);

/* Adds an address at which a member, possibly this one, may be running. */
void peer_search_hint(struct peer_search *search, const char *address, int64_t now_ms);

/* Probes the addresses of a shard in the slot map, which this node's peers may have taken over. */
void peer_search_try_shard(struct peer_search *search, const struct map_shard *shard, int64_t now_ms);

/* Returns the next address to probe (borrowed), or NULL if no probe is due. */
const char *peer_search_next_probe(struct peer_search *search, int64_t now_ms);

/* Reports the outcome of a probe. `reply` is NULL if it failed. `shard` is the id of this node's shard, or 0. */
void peer_search_report(struct peer_search *search, uint64_t shard, const char *address,
                        const struct member_status *reply, int64_t now_ms);

/* Corrects the address of membership->config.members[index] if that member has moved. Returns true if it has. */
bool peer_search_correct(struct peer_search *search, struct membership *membership, uint32_t index, int64_t now_ms);

enum join_action { JOIN_FOLLOW, JOIN_WAIT, JOIN_BOOTSTRAP };

/* Call this every tick while joining through the seeds. With JOIN_FOLLOW, *ret_seed is the seed to follow, borrowed. */
enum join_action peer_search_join(struct peer_search *search, int64_t now_ms, const char **ret_seed);

/* Returns the new address of a node without replicas that the slot map lists at `recorded` (borrowed), or NULL if no
 * move is known. */
const char *peer_search_find_self(struct peer_search *search, const char *recorded, int64_t now_ms);

#endif
