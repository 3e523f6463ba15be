/* The slot map of a kv+hash:// address: a consistent hash (ketama) of the slots over independent nodes. Pure.
 *
 * Each node has RING_POINTS points on a circle of 64 bits: XXH3 of "host:port-0", "host:port-1" and so on, with the
 * host in lower case. A slot's place is XXH3 of its number in decimal, and the next point from there on names its
 * owner. So one node more takes about 1/n of the slots, and no slot goes from one old node to another. The order of the
 * nodes in the address does not matter, but their spelling does. Keys are stored by this rule: it must never change.
 */
#ifndef KV_CLIENT_ROUTE_RING_H
#define KV_CLIENT_ROUTE_RING_H

#include "kvcore/topology/address.h"
#include "kvcore/topology/slot_map.h"

enum { RING_POINTS = 160 };

/* Shards are numbered from 1, in the order of their addresses as text. Bit n - 1 of `left_out`: shard n gets no slots,
 * unless all are left out. NULL: out of memory. */
struct slot_map *ring_new(const struct address *address, uint32_t left_out);

#endif
