/* What Redis clients are told about shards and clusters: roles, the reply to CLUSTER SLOTS, and redirections.
 *
 * A Redis Cluster client hashes a whole key, whereas a store hashes one component of the key's path (slot.h, spread.h).
 * Both use the same function and number of slots, so the slots agree for a key without '/', and clients get the real
 * slot map. For other keys, the client's slot may belong to another shard than the key. MOVED would then corrupt the
 * client's map, so the node replies ASK, which redirects only this one command. The owner serves the command with or
 * without ASKING.
 */
#ifndef KV_REDIS_TOPOLOGY_H
#define KV_REDIS_TOPOLOGY_H

#include "kvcore/redis/redis_conn.h"
#include "kvcore/resp/writer.h"
#include "kvcore/topology/slot_map.h"

/* A node's place in its shard and cluster. All pointers are borrowed until the node next handles an event. */
struct redis_topology {
    bool is_replica;
    bool hides_map; /* clients must not get the addresses in `map` */
    /* HOST:PORT of this node and of its primary, and the space-separated addresses of all members of its shard. Each is
     * "" if it is unknown, or if the node has no replication. */
    const char *address, *primary, *members;
    const struct slot_map *map; /* NULL outside a cluster */
    uint32_t shard;             /* the number of this node's shard in the map */
};

/* Returns the topology of the connection's host. A proxy or sentinel is described like a standalone node. */
struct redis_topology redis_topology_of(struct redis_conn *redis);

/* Returns "standalone", "cluster" or "sentinel". */
const char *redis_mode_of(struct redis_conn *redis);

/* An address in the form that Redis clients expect: an IPv6 host has no brackets. */
struct redis_endpoint {
    char host[MEMBER_ADDRESS_BYTES];
    int port;
    char id[41]; /* 40 hexadecimal digits, derived from the address, which is all that a slot map knows of a node */
};

/* Converts HOST:PORT. Empty text gives an empty host and port 0. */
struct redis_endpoint redis_endpoint_of(struct bytes address);

/* Returns the address at which the client has reached this host; host and port are empty on a Unix socket. */
struct redis_endpoint redis_endpoint_of_conn(const struct redis_conn *redis);

/* Writes the error that sends a Redis Cluster client to the primary that owns `path`. Requires a slot map. */
void redis_write_redirect(struct resp_writer *writer, const struct redis_topology *topology, struct bytes path);

/* Returns whether a Redis Cluster client computes the same slot for the keys of all these paths. */
bool redis_paths_share_slot(const struct kv_ref *paths, size_t count);

#endif
