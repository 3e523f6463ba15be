/* Builds the slot map of a kv+hash:// address by consistent hashing (ketama) of the slots over independent nodes. No
 * I/O.
 *
 * Each node has RING_POINTS points on a 64-bit ring: the XXH3 hashes of "host:port-0", "host:port-1" and so on, with
 * the host in lower case. A slot's position is the XXH3 hash of its number in decimal, and the slot belongs to the node
 * of the next point. Adding a node therefore moves about 1/n of the slots, and none of them between existing nodes. The
 * order of the nodes in the address does not matter, but their spelling does. Stored keys depend on this rule, so it
 * must never change.
 */
#ifndef KV_CLIENT_ROUTE_RING_H
#define KV_CLIENT_ROUTE_RING_H

#include "kvcore/topology/address.h"
#include "kvcore/topology/slot_map.h"

enum { RING_POINTS = 160 };

/* Returns a new slot map, or NULL if memory runs out. Shards are numbered from 1, in the text order of their addresses.
 * If bit n - 1 of `ejected` is set, shard n gets no slots, unless all shards are ejected. */
struct slot_map *ring_new(const struct address *address, uint32_t ejected);

#endif
