/* Decides which store a client's address means, before any node has served the client. Pure.
 *
 * The address of a dead member may have been reused by another store, while a replica or a sentinel still names it, or
 * the user's list still contains it. So each node that the user gave votes for the store that it belongs to, or that it
 * monitors, and a willing node is accepted only if its store has the most votes.
 *
 * A node's vote does not count if a given node of another store lists its address as a member: that address has been
 * reused. In a tie no store is accepted, except a cluster against a single shard, because the removed nodes of a
 * dissolved cluster lead clients to its last shard.
 */
#ifndef KV_CLIENT_LINK_STORE_VOTE_H
#define KV_CLIENT_LINK_STORE_VOTE_H

#include "kvcore/client/link/nodes.h"

/* Records the vote of a given node, with the members that it lists; ignores other nodes. */
void store_vote_record(struct nodes *nodes, struct client_node *node, const struct identity *identity,
                       struct bytes members);

/* Returns whether the votes so far allow this willing node. Without any vote every node is allowed. */
bool store_vote_allows(const struct nodes *nodes, const struct identity *willing);

/* Returns whether the client should wait for more votes before it uses this willing node: no two given nodes support
 * its store yet, and the reply of a given node is still outstanding. */
bool store_vote_is_open(const struct nodes *nodes, const struct identity *willing);

#endif
