/* Decides what a node does when it starts without data. Such a node cannot tell whether it is new, or a member whose
 * disk is lost or not mounted. No I/O: replica/host/suspension.h applies the decisions.
 */
#ifndef KV_REPLICA_MEMBER_EMPTY_NODE_H
#define KV_REPLICA_MEMBER_EMPTY_NODE_H

#include "kvcore/config/setting.h"
#include "kvcore/topology/member_status.h"

struct member;

enum { EMPTY_NODE_HOLD_MS = 3 * MISSING_MEMBER_PROBE_MS };

struct empty_node_settings {
    enum tristate shard_member;
    bool has_seeds;         /* replica-of is set, so the node rejects clients while it looks for a shard */
    bool has_log;           /* every member has one */
    bool has_fixed_address; /* false if it has only Unix sockets and ports that the system chose */
};

enum empty_node_state empty_node_initial_state(const struct empty_node_settings *settings);

/* Returns whether the sender of `poll` expects a member of its shard or cluster at this node's address. `shard` is the
 * shard that this node has formed since its start, or 0. */
bool empty_node_is_expected(const struct status_request *poll, uint64_t shard);

/* Returns whether this node should probe the addresses of the missing members, where an empty node may have started. */
bool empty_node_should_probe(const struct member *member, int64_t now_ms);

#endif
