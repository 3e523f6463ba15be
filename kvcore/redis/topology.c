/* Implements topology.h and the command CLUSTER. */
#include "kvcore/redis/topology.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/net/socket_address.h"
#include "kvcore/redis/admin_internal.h"
#include "kvcore/resp/keymap.h"

#include <stdio.h>
#include <stdlib.h>

struct redis_topology redis_topology_of(struct redis_conn *redis)
{
    struct redis_topology topology = {.address = "", .primary = "", .members = ""};
    if (redis->host->get_topology)
        redis->host->get_topology(redis, &topology);
    return topology;
}

const char *redis_mode_of(struct redis_conn *redis)
{
    if (redis->host->kind == REDIS_HOST_SENTINEL)
        return "sentinel";
    return redis_topology_of(redis).map ? "cluster" : "standalone";
}

struct redis_endpoint redis_endpoint_of(struct bytes address)
{
    struct redis_endpoint endpoint = {0};
    snprintf(endpoint.host, sizeof endpoint.host, "%.*s", (int)address.len, address.len ? address.data : "");
    uint32_t crc = 0;
    for (size_t at = 0; at + 1 < sizeof endpoint.id; at += 8) {
        crc = crc32c(crc * 0x9e3779b1 + 1, address.data, address.len);
        snprintf(endpoint.id + at, 9, "%08x", crc);
    }
    char *colon = strrchr(endpoint.host, ':');
    if (!colon)
        return endpoint;
    endpoint.port = atoi(colon + 1);
    *colon = '\0';
    if (endpoint.host[0] == '[' && colon[-1] == ']') {
        colon[-1] = '\0';
        memmove(endpoint.host, endpoint.host + 1, strlen(endpoint.host));
    }
    return endpoint;
}

static struct bytes local_address(const struct redis_conn *redis, char space[MEMBER_ADDRESS_BYTES])
{
    union socket_address local;
    char host[INET6_ADDRSTRLEN];
    if (socket_address_of_local(&redis->conn->handle, &local) < 0)
        return bytes_of("");
    socket_address_host(&local, host);
    member_address_format(host, socket_address_port(&local), space);
    return bytes_of(space);
}

struct redis_endpoint redis_endpoint_of_conn(const struct redis_conn *redis)
{
    char space[MEMBER_ADDRESS_BYTES];
    return redis_endpoint_of(local_address(redis, space));
}

/* --- the nodes of a shard --- */

/* The primary comes first. */
struct shard_nodes {
    size_t count;
    struct bytes addresses[SHARD_MEMBERS_MAX];
};

/* After a failover, the members of a shard know its primary before the slot map does. */
static struct shard_nodes nodes_of(const struct redis_topology *topology, const struct map_shard *shard)
{
    const char *primary = topology->is_replica ? topology->primary : topology->address;
    bool is_own = shard->number == topology->shard && primary[0];
    struct shard_nodes nodes = {.count = 1, .addresses = {is_own ? bytes_of(primary) : map_shard_primary(shard)}};
    const char *next = is_own ? topology->members : shard->addresses;
    while (*next && nodes.count < SHARD_MEMBERS_MAX) {
        struct bytes address = bytes_make(next, strcspn(next, " "));
        if (!bytes_equal(address, nodes.addresses[0]))
            nodes.addresses[nodes.count++] = address;
        next += address.len + (next[address.len] == ' ');
    }
    return nodes;
}

/* A shard of one node has no membership, so only the map has its address. */
static struct bytes own_address(const struct redis_topology *topology)
{
    const struct map_shard *shard = slot_map_shard(topology->map, topology->shard);
    return topology->address[0] || topology->is_replica || !shard ? bytes_of(topology->address)
                                                                  : map_shard_primary(shard);
}

/* Returns the slot that a Redis Cluster client computes for the key of this path. */
static unsigned client_slot_of(struct bytes path)
{
    char space[KEY_BYTES_MAX];
    struct bytes key = path;
    unsigned database;
    (void)resp_path_to_key(path, space, &database, &key);
    return redis_key_slot(key);
}

void redis_write_redirect(struct resp_writer *writer, const struct redis_topology *topology, struct bytes path)
{
    const struct slot_map *map = topology->map;
    uint32_t owner = map->owners[spread_value_slot(&map->spreads, path)];
    if (topology->hides_map || (owner == topology->shard && !topology->primary[0])) {
        resp_write_error(writer, "CLUSTERDOWN The cluster is down");
        return;
    }
    unsigned slot = client_slot_of(path);
    struct redis_endpoint target = redis_endpoint_of(nodes_of(topology, slot_map_shard(map, owner)).addresses[0]);
    resp_write_error(writer, "%s %u %s:%d", map->owners[slot] == owner ? "MOVED" : "ASK", slot, target.host,
                     target.port);
}

/* --- CLUSTER --- */

struct slot_range {
    unsigned first, last;
};

/* Finds the shard's first range of slots that starts at or after `from`. */
static bool next_range(const struct slot_map *map, uint32_t shard, unsigned from, struct slot_range *ret_range)
{
    while (from < SLOTS && map->owners[from] != shard)
        from++;
    unsigned end = from;
    while (end < SLOTS && map->owners[end] == shard)
        end++;
    *ret_range = (struct slot_range){from, end - 1};
    return from < SLOTS;
}

#define FOR_EACH_RANGE(range, map, shard)                                                                              \
    for (struct slot_range range = {0, -1u}; next_range(map, (shard)->number, range.last + 1, &range);)

static void write_slots(struct resp_writer *writer, const struct redis_topology *topology)
{
    const struct slot_map *map = topology->map;
    struct slot_range range;
    size_t count = 1;
    for (unsigned slot = 1; slot < SLOTS; slot++)
        count += map->owners[slot] != map->owners[slot - 1];
    resp_write_array(writer, count);
    for (unsigned first = 0; first < SLOTS; first = range.last + 1) {
        const struct shard_nodes nodes = nodes_of(topology, slot_map_shard(map, map->owners[first]));
        next_range(map, map->owners[first], first, &range);
        resp_write_array(writer, 2 + nodes.count);
        resp_write_int(writer, range.first);
        resp_write_int(writer, range.last);
        for (size_t i = 0; i < nodes.count; i++) {
            const struct redis_endpoint node = redis_endpoint_of(nodes.addresses[i]);
            resp_write_array(writer, 4);
            resp_write_text(writer, node.host);
            resp_write_int(writer, node.port);
            resp_write_text(writer, node.id);
            resp_write_map(writer, 0);
        }
    }
}

/* One port serves both TLS and plaintext. A node knows nothing of the health or the offset of other shards' nodes, but
 * clients require these fields. */
static void write_shard_node(struct resp_writer *writer, struct bytes address, bool is_primary, bool uses_tls)
{
    const struct redis_endpoint node = redis_endpoint_of(address);
    const char *const texts[] = {"id",       node.id,   "ip",   node.host,
                                 "endpoint", node.host, "role", is_primary ? "master" : "replica",
                                 "health",   "online"};
    resp_write_map(writer, sizeof texts / sizeof *texts / 2 + 2 + uses_tls);
    for (size_t i = 0; i < sizeof texts / sizeof *texts; i++)
        resp_write_text(writer, texts[i]);
    resp_write_text(writer, "replication-offset");
    resp_write_int(writer, 0);
    resp_write_text(writer, "port");
    resp_write_int(writer, node.port);
    if (uses_tls) {
        resp_write_text(writer, "tls-port");
        resp_write_int(writer, node.port);
    }
}

static void write_shards(struct resp_writer *writer, const struct redis_topology *topology, bool uses_tls)
{
    const struct slot_map *map = topology->map;
    resp_write_array(writer, map->shard_count);
    for (const struct map_shard *shard = map->shards; shard < map->shards + map->shard_count; shard++) {
        const struct shard_nodes nodes = nodes_of(topology, shard);
        size_t count = 0;
        FOR_EACH_RANGE(range, map, shard)
        count++;
        resp_write_map(writer, 2);
        resp_write_text(writer, "slots");
        resp_write_array(writer, 2 * count);
        FOR_EACH_RANGE(range, map, shard)
        {
            resp_write_int(writer, range.first);
            resp_write_int(writer, range.last);
        }
        resp_write_text(writer, "nodes");
        resp_write_array(writer, nodes.count);
        for (size_t i = 0; i < nodes.count; i++)
            write_shard_node(writer, nodes.addresses[i], i == 0, uses_tls);
    }
}

static void print_ranges(const struct admin_call *call, const struct slot_map *map, const struct map_shard *shard,
                         struct buf *text)
{
    FOR_EACH_RANGE(range, map, shard)
    {
        ADMIN_PRINT(call, text, " %u", range.first);
        if (range.last > range.first)
            ADMIN_PRINT(call, text, "-%u", range.last);
    }
}

/* Nodes talk to each other on the clients' port, so that is also the port of the "cluster bus". */
static void print_nodes(const struct admin_call *call, const struct redis_topology *topology, struct buf *text)
{
    const struct slot_map *map = topology->map;
    for (const struct map_shard *shard = map->shards; shard < map->shards + map->shard_count; shard++) {
        const struct shard_nodes nodes = nodes_of(topology, shard);
        const struct redis_endpoint primary = redis_endpoint_of(nodes.addresses[0]);
        for (size_t i = 0; i < nodes.count; i++) {
            const struct redis_endpoint node = redis_endpoint_of(nodes.addresses[i]);
            ADMIN_PRINT(call, text, "%s %s:%d@%d %s%s %s 0 0 %llu connected", node.id, node.host, node.port, node.port,
                        bytes_equal(nodes.addresses[i], own_address(topology)) ? "myself," : "", i ? "slave" : "master",
                        i ? primary.id : "-", (unsigned long long)map->version);
            if (i == 0)
                print_ranges(call, map, shard, text);
            ADMIN_PRINT(call, text, "\n");
        }
    }
}

static void print_info(const struct admin_call *call, const struct redis_topology *topology, struct buf *text)
{
    const struct slot_map *map = topology->map;
    size_t node_count = 0, owner_count = 0;
    struct slot_range range;
    unsigned failed = 0; /* only this node's own shard is known to lack a primary */
    for (const struct map_shard *shard = map->shards; shard < map->shards + map->shard_count; shard++) {
        node_count += nodes_of(topology, shard).count;
        owner_count += next_range(map, shard->number, 0, &range);
    }
    for (unsigned slot = 0; topology->is_replica && !topology->primary[0] && slot < SLOTS; slot++)
        failed += map->owners[slot] == topology->shard;
    ADMIN_PRINT(call, text,
                "cluster_state:%s\r\ncluster_slots_assigned:%u\r\ncluster_slots_ok:%u\r\ncluster_slots_pfail:0\r\n"
                "cluster_slots_fail:%u\r\ncluster_known_nodes:%zu\r\ncluster_size:%zu\r\ncluster_current_epoch:%llu\r\n"
                "cluster_my_epoch:%llu\r\n",
                failed ? "fail" : "ok", SLOTS, SLOTS - failed, failed, node_count, owner_count,
                (unsigned long long)map->version, (unsigned long long)map->version);
}

static void execute(const struct admin_call *call, const struct redis_topology *topology)
{
    struct buf text = {0};
    switch (call->id) {
    case RESP_CMD_ASKING:
        resp_write_ok(call->writer);
        break;
    case RESP_CMD_CLUSTER_KEYSLOT:
        resp_write_int(call->writer, redis_key_slot(call->args[2]));
        break;
    case RESP_CMD_CLUSTER_MYID:
        resp_write_text(call->writer, redis_endpoint_of(own_address(topology)).id);
        break;
    case RESP_CMD_CLUSTER_SLOTS:
        write_slots(call->writer, topology);
        break;
    case RESP_CMD_CLUSTER_SHARDS:
        write_shards(call->writer, topology, conn_is_secure(call->redis->conn));
        break;
    default:
        (call->id == RESP_CMD_CLUSTER_NODES ? print_nodes : print_info)(call, topology, &text);
        resp_write_verbatim(call->writer, buf_bytes(&text));
    }
    buf_close(&text);
}

/* A proxy presents a cluster in which it owns all slots, whatever its store is. */
static void execute_on_proxy(const struct admin_call *call, struct redis_topology *topology)
{
    char address[MEMBER_ADDRESS_BYTES] = "";
    struct slot_map *map = slot_map_new(1);
    local_address(call->redis, address);
    int shard = map ? slot_map_add(map, address) : -ENOMEM;
    topology->map = map;
    topology->shard = (uint32_t)shard;
    if (shard < 0)
        call->writer->failed = true;
    else
        execute(call, topology);
    slot_map_free(map);
}

void admin_cluster(const struct admin_call *call)
{
    struct redis_topology topology = redis_topology_of(call->redis);
    bool lists_nodes =
        call->id == RESP_CMD_CLUSTER_SLOTS || call->id == RESP_CMD_CLUSTER_SHARDS || call->id == RESP_CMD_CLUSTER_NODES;
    call->redis->has_listed_nodes |= lists_nodes;
    if (topology.map && lists_nodes)
        call->redis->host->refresh_map(call->redis);
    if (topology.hides_map && lists_nodes)
        resp_write_error(call->writer, "LOADING this node is still verifying its identity");
    else if (topology.map)
        execute(call, &topology);
    else if (call->redis->host->kind == REDIS_HOST_PROXY)
        execute_on_proxy(call, &topology);
    else
        resp_write_error(call->writer, "ERR This instance has cluster support disabled");
}

bool redis_paths_share_slot(const struct kv_ref *paths, size_t count)
{
    size_t i = 1;
    while (i < count && client_slot_of(paths[i].name) == client_slot_of(paths[0].name))
        i++;
    return i >= count;
}
