/* Stops an empty node from serving clients if a shard contacts it as an existing member, which usually means that the
 * member has lost its disk.
 *
 * The node must not become a second store, so it serves no keys and accepts no replica until an operator decides. It
 * does not join automatically, because it may be a new store at a reused address. Writes just after the start do not
 * prevent the suspension, since they may arrive before the first poll.
 *
 * Before that poll, the node holds requests briefly. With the setting shard-member it is suspended from its start,
 * because the whole shard may be down or empty (replica/member/empty_node.h).
 */
#ifndef KV_REPLICA_HOST_SUSPENSION_H
#define KV_REPLICA_HOST_SUSPENSION_H

#include "kvcore/engine/engine.h"
#include "replica/member/empty_node.h"
#include "replica/member/member.h"
#include "replica/sync/senders.h"

struct suspension {
    /* The owner sets these four fields, and zeroes the others. The pointers are borrowed. */
    struct engine *engine;
    const struct member *member;
    const struct senders *senders;
    /* The node has the setting `members`. It is suspended until it is in a monitored shard of a cluster,
     * whatever data it has, and replica/member/formation.h decides in place of the operator. */
    bool awaits_cluster;
    bool admits_replicas;
    int64_t expected_ms; /* with awaits_cluster: when a shard or its sentinels last polled this node; 0 if never */
    enum empty_node_state state;
    unsigned hold_ticks; /* requests are held for this many more ticks; time in which the node stalls does not count */
    int64_t empty_since_ms; /* when the node started without data or shard; 0 if it did not, or has joined a shard */
    int64_t polled_ms;      /* when a serving primary last polled this empty node; 0 if never */
    char polling_primary[MEMBER_ADDRESS_BYTES]; /* primary of the shard that lists this empty node as a member */
    char reason[ERROR_TEXT_BYTES];              /* the message that store->role.suspended_reason points to */
};

/* Restores a suspension from disk, and records whether the node started empty. Call this once the engine has loaded.
 * While hold_ticks is not 0, the caller must hold clients' requests. */
void suspension_start(struct suspension *suspension, bool has_shard, const struct empty_node_settings *settings);
/* Call this every SHARD_TICK_MS. Returns true when the caller must release the held requests. */
bool suspension_tick(struct suspension *suspension);
/* Suspends the node if it started empty and the poll comes from a shard that lists it as a member. `is_joining`
 * suppresses the warning in the log. */
void suspension_handle_poll(struct suspension *suspension, const struct status_request *poll, bool is_joining);
/* Returns whether this is an empty node that a serving primary polled recently. If so, it must not bootstrap a
 * shard. */
bool suspension_is_polled_by_primary(const struct suspension *suspension);
/* Returns the state for status replies. A joining node awaits the operator only once it has found no shard to join. */
enum empty_node_state suspension_reported_state(const struct suspension *suspension, bool is_joining);
/* Ends the suspension permanently, because the node has joined a shard or the operator has decided. */
void suspension_end(struct suspension *suspension);
bool suspension_rejects_replicas(const struct suspension *suspension);

/* For a node with awaits_cluster: */

/* Returns whether an existing shard has recently polled this node as its member. */
bool suspension_is_expected(const struct suspension *suspension);
/* Lets the node serve from now on. */
void suspension_stop_awaiting_cluster(struct suspension *suspension);
/* Returns the address of the primary of a shard that has recently polled this node as its member, or NULL. */
const char *suspension_polling_primary(const struct suspension *suspension);
/* Allows or forbids replicas to create a shard with this node. */
void suspension_admit_replicas(struct suspension *suspension, bool admits);
/* Sets the message for rejected clients. */
void suspension_set_reason(struct suspension *suspension, const char *reason);

#endif
