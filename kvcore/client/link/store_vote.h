/* Decides which store a client's address refers to, before the client has used any node. No I/O.
 *
 * Another store may have reused the address of a dead member while a replica, a sentinel or the user's address list
 * still refers to it. So each given node (one that the user listed) votes for the store that it belongs to or monitors,
 * and a candidate node is accepted only if its store has the most votes.
 *
 * A node's vote does not count if a given node of another store lists its address as a member: that address has been
 * reused. In a tie no store is accepted, except that a cluster wins against a single shard, because the removed nodes
 * of a disbanded cluster redirect clients to its last shard.
 */
#ifndef KV_CLIENT_LINK_STORE_VOTE_H
#define KV_CLIENT_LINK_STORE_VOTE_H

#include "kvcore/client/link/nodes.h"

/* Records the vote of a given node, with the members that it lists. Ignores other nodes. */
void store_vote_record(struct nodes *nodes, struct client_node *node, const struct identity *identity,
                       struct bytes members);

/* Returns whether the votes so far allow this candidate. Without any votes, every node is allowed. */
bool store_vote_allows(const struct nodes *nodes, const struct identity *candidate);

/* Returns whether the client should wait for more votes before it uses this candidate: no two given nodes support its
 * store yet, and the reply of a given node is still outstanding. */
bool store_vote_is_open(const struct nodes *nodes, const struct identity *candidate);

/* Returns whether there are votes, and they allow no store. If so, appends a message that names the voters. */
bool store_vote_describe_tie(const struct nodes *nodes, struct errmsg *errmsg);

#endif
