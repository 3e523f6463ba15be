/* The quorums of a shard without sentinels. docs/dev/replication.md has the argument. No I/O.
 *
 * A set of members is a bit mask over membership->config.members. While the quorum is changing, each test applies to
 * both the old and the new one.
 *
 * `size` voters have every acknowledged write. As many, but at most half of the voters, rounded up, are a quorum.
 * After `kv sentinel release`, next_quorum has size 0, and needs all its voters until they have saved the release.
 */
#ifndef KV_REPLICA_SYNC_QUORUM_H
#define KV_REPLICA_SYNC_QUORUM_H

#include "kvcore/topology/membership.h"

/* Returns the set that contains only this node, or the empty set if the node is not a member. */
uint32_t quorum_bit(const struct membership *membership, uint64_t node);
/* Returns the members that are in sync in `config`. */
uint32_t quorum_in_sync(const struct membership *membership, const struct shard_config *config);

struct quorum quorum_make(uint32_t voters, uint32_t min_in_sync);
/* Gives a membership that has no quorum yet, such as one from an earlier release, the quorum for this setting. */
void quorum_set_default(struct membership *membership, uint32_t min_in_sync);

/* Returns whether the set contains a quorum. Always true if the membership has none. */
bool quorum_is_met(const struct membership *membership, uint32_t set);
/* Returns whether the set intersects every quorum. Such a set is a majority of the voters. */
bool quorum_can_elect(const struct membership *membership, uint32_t set);
/* Returns whether the set is large enough to acknowledge a write. Such a set contains a quorum. */
bool quorum_can_commit(const struct membership *membership, uint32_t set);
/* Returns whether the set intersects every set that can acknowledge a write. */
bool quorum_has_all_writes(const struct membership *membership, uint32_t set);

/* Takes one step towards `wanted` in the primary's next membership. `saved` are the members that have saved the current
 * membership, and have promised no later epoch. `departed` have left the shard without such a promise.
 * Returns false if there is no step to take now. */
bool quorum_advance(struct membership *membership, struct quorum wanted, uint32_t saved, uint32_t departed);

#endif
