#include "kvcore/status/discovery.h"

#include "kvcore/base/error.h"
#include "kvcore/topology/register_value.h"

#include <stdio.h>
#include <stdlib.h>

/* The members from which a shard is discovered. */
struct seeds {
    struct target *targets[SHARD_MEMBERS_MAX + ADDRESS_NODES_MAX];
    size_t count;
};

/* --- targets --- */

/* A daemon may be reachable at the given address only, for example through a tunnel. A target therefore also stands for
 * the address under which its peers know it, unless it is down. */
static struct target *find_target(const struct discovery *discovery, const char *address, int64_t now_ms)
{
    struct target *exact = NULL;
    for (size_t i = 0; i < discovery->target_count; i++) {
        struct target *target = discovery->targets[i];
        if (address[0] && strcmp(target->listed, address) == 0 && target_is_up(target, now_ms))
            return target;
        if (strcmp(target->address, address) == 0)
            exact = target;
    }
    return exact;
}

/* Marks the target at this address as wanted, and creates it if necessary. Returns NULL at the limit. */
static struct target *want(struct discovery *discovery, const char *address, enum target_kind kind, int64_t now_ms)
{
    struct target *target = find_target(discovery, address, now_ms);
    if (!target && discovery->target_count == STATUS_TARGETS_MAX)
        discovery->is_truncated = true;
    else if (!target && (target = target_new(address, kind, discovery->owner)))
        discovery->targets[discovery->target_count++] = target;
    if (target)
        target->is_wanted = true;
    return target;
}

static void add_seed(struct seeds *seeds, struct target *target)
{
    if (target && seeds->count < sizeof seeds->targets / sizeof seeds->targets[0])
        seeds->targets[seeds->count++] = target;
}

/* Wants each address of a list that is separated by spaces or commas. `seeds` may be NULL. */
static void want_list(struct discovery *discovery, const char *list, enum target_kind kind, int64_t now_ms,
                      struct seeds *seeds)
{
    for (size_t len; list += strspn(list, ", "), (len = strcspn(list, ", ")); list += len) {
        char address[MEMBER_ADDRESS_BYTES];
        snprintf(address, sizeof address, "%.*s", (int)len, list);
        struct target *target = want(discovery, address, kind, now_ms);
        if (seeds)
            add_seed(seeds, target);
    }
}

/* Wants the hosts of an address. If a proxy has reported the address, loopback means that proxy's host. */
static void want_hosts(struct discovery *discovery, const struct address *address, const char *proxy_host,
                       int64_t now_ms, struct seeds *seeds)
{
    if (address->kind != ADDRESS_TCP && !proxy_host)
        add_seed(seeds, want(discovery, "", TARGET_UNKNOWN, now_ms));
    for (int i = 0; address->kind == ADDRESS_TCP && i <= address->other_count; i++) {
        char text[MEMBER_ADDRESS_BYTES];
        const char *host = i ? address->others[i - 1].host : address->host;
        if (proxy_host && proxy_host[0] && address_is_loopback(host) && !address_is_loopback(proxy_host))
            host = proxy_host;
        member_address_format(host, i ? address->others[i - 1].port : address->port, text);
        add_seed(seeds, want(discovery, text, address->by_sentinels ? TARGET_SENTINEL : TARGET_UNKNOWN, now_ms));
    }
    discovery->by_hash = address->by_hash;
    snprintf(discovery->monitor, sizeof discovery->monitor, "%s",
             address->by_sentinels && strcmp(address->monitor, CLUSTER_REGISTER) != 0 ? address->monitor : "");
}

static void free_unwanted(struct discovery *discovery)
{
    size_t kept = 0;
    for (size_t i = 0; i < discovery->target_count; i++) {
        struct target *target = discovery->targets[i];
        bool is_used = target->is_wanted;
        for (int query = 0; query < QUERY_COUNT; query++)
            is_used |= target->samples[query].is_pending;
        if (is_used)
            discovery->targets[kept++] = target;
        else
            target_free(target);
    }
    discovery->target_count = kept;
}

/* --- shards --- */

/* Returns whether `a` knows the members better than `b`: it is up, is in a later epoch, or is the primary. */
static bool has_better_view(const struct target *a, const struct target *b, int64_t now_ms)
{
    const json_t *info_a = target_last(a, QUERY_INFO), *info_b = target_last(b, QUERY_INFO);
    double epoch_a = row_number(info_a, "replication.epoch"), epoch_b = row_number(info_b, "replication.epoch");
    if (target_is_up(a, now_ms) != target_is_up(b, now_ms))
        return target_is_up(a, now_ms);
    if (epoch_a != epoch_b)
        return epoch_a > epoch_b;
    return row_is(info_a, "replication.role", "primary");
}

/* Chooses among all nodes that have the shard id of a seed, because the seeds themselves may be down. */
static const struct target *choose_view(const struct discovery *discovery, const struct seeds *seeds, int64_t now_ms)
{
    const struct target *view = NULL;
    const char *id = "";
    for (size_t i = 0; i < seeds->count; i++) {
        const char *seed_id = row_text(target_last(seeds->targets[i], QUERY_INFO), "replication.shard");
        if (seed_id[0] && (!id[0] || target_is_up(seeds->targets[i], now_ms)))
            id = seed_id;
    }
    for (size_t i = 0; id[0] && i < discovery->target_count; i++) {
        const struct target *node = discovery->targets[i];
        if (row_is(target_last(node, QUERY_INFO), "replication.shard", id) &&
            json_array_size(target_last(node, QUERY_REPLICAS)) && (!view || has_better_view(node, view, now_ms)))
            view = node;
    }
    return view;
}

static void add_member(struct discovery *discovery, struct layout_shard *shard, struct target *target,
                       const json_t *row)
{
    for (size_t i = 0; i < shard->count; i++)
        if (discovery->members[shard->first + i].target == target)
            return;
    if (!target || discovery->member_count == STATUS_TARGETS_MAX)
        return;
    discovery->members[discovery->member_count++] = (struct layout_member){target, row};
    shard->count++;
}

/* Adds the rows of a member's `replicas`, or only those with this role. */
static void add_rows(struct discovery *discovery, struct layout_shard *shard, const json_t *rows, const char *role,
                     int64_t now_ms)
{
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        if (row_text(row, "address")[0] && (!role || row_is(row, "role", role)))
            add_member(discovery, shard, want(discovery, row_text(row, "address"), TARGET_NODE, now_ms), row);
    }
}

static struct layout_shard *append_shard(struct discovery *discovery)
{
    if (discovery->shard_count == discovery->shard_capacity) {
        size_t capacity = 2 * discovery->shard_capacity + 4;
        struct layout_shard *shards = realloc(discovery->shards, capacity * sizeof *shards);
        if (!shards)
            return NULL;
        discovery->shards = shards;
        discovery->shard_capacity = capacity;
    }
    struct layout_shard *shard = &discovery->shards[discovery->shard_count++];
    *shard = (struct layout_shard){.first = discovery->member_count};
    return shard;
}

/* `name` is NULL if only the members know it. */
static void add_shard(struct discovery *discovery, const char *name, uint32_t number, const struct seeds *seeds,
                      int64_t now_ms)
{
    struct layout_shard *shard = append_shard(discovery);
    if (!shard)
        return;
    shard->number = number;
    shard->view = choose_view(discovery, seeds, now_ms);
    const json_t *info = shard->view ? target_last(shard->view, QUERY_INFO) : NULL;
    const json_t *rows = shard->view ? target_last(shard->view, QUERY_REPLICAS) : NULL;
    snprintf(shard->name, sizeof shard->name, "%s", name ? name : row_text(info, "replication.monitor"));
    if (discovery->this_node) {
        add_member(discovery, shard, seeds->targets[0], row_find(rows, "address", seeds->targets[0]->listed));
        return;
    }
    add_rows(discovery, shard, rows, NULL, now_ms);
    for (size_t i = 0; !rows && i < seeds->count; i++)
        add_member(discovery, shard, seeds->targets[i], NULL);
    for (size_t i = 0; i < shard->count; i++) { /* only its parent lists a sub-replica */
        const struct target *member = discovery->members[shard->first + i].target;
        add_rows(discovery, shard, target_current(member, QUERY_REPLICAS, now_ms)->now, "sub-replica", now_ms);
    }
    want_list(discovery, row_text(info, "replication.sentinels"), TARGET_SENTINEL, now_ms, NULL);
}

static bool has_shard(const struct discovery *discovery, const char *name)
{
    for (size_t i = 0; i < discovery->shard_count; i++)
        if (strcmp(discovery->shards[i].name, name) == 0)
            return true;
    return false;
}

/* --- the sources of shards --- */

static bool is_in_cluster(const struct target *target, const struct slot_map *map)
{
    return row_number(target_last(target, QUERY_INFO), "cluster.id") == (double)map->cluster;
}

/* Drops the map when nodes reply but none of them is in that cluster any more, and no other node may be. */
static void check_map(struct discovery *discovery, int64_t now_ms)
{
    if (!discovery->map || discovery->keeps_map)
        return;
    for (size_t i = 0; i < discovery->map->shard_count; i++) {
        char address[MEMBER_ADDRESS_BYTES];
        struct bytes primary = map_shard_primary(&discovery->map->shards[i]);
        snprintf(address, sizeof address, "%.*s", (int)primary.len, primary.data);
        const struct target *node = find_target(discovery, address, now_ms);
        if (!node || !target_is_up(node, now_ms) || is_in_cluster(node, discovery->map) ||
            row_number(target_last(node, QUERY_INFO), "persistence.loading") > 0)
            return;
    }
    slot_map_free(discovery->map);
    discovery->map = NULL;
}

/* A node without replicas does not know its own address, but the map does. */
static void name_single_nodes(struct discovery *discovery)
{
    for (size_t i = 0; i < discovery->target_count; i++) {
        struct target *node = discovery->targets[i];
        const json_t *info = target_last(node, QUERY_INFO);
        if (!is_in_cluster(node, discovery->map) || !row_is(info, "replication.role", "alone"))
            continue;
        const struct map_shard *shard = slot_map_shard(discovery->map, (uint32_t)row_integer(info, "cluster.number"));
        if (shard && !strchr(shard->addresses, ' '))
            snprintf(node->listed, sizeof node->listed, "%s", shard->addresses);
    }
}

static void add_cluster(struct discovery *discovery, int64_t now_ms)
{
    const struct slot_map *map = discovery->map;
    name_single_nodes(discovery);
    for (uint32_t i = 0; i < map->shard_count; i++) {
        struct seeds seeds = {0};
        char name[REGISTER_NAME_BYTES];
        slot_map_shard_name(map->shards[i].number, name);
        want_list(discovery, map->shards[i].addresses, TARGET_NODE, now_ms, &seeds);
        add_shard(discovery, name, map->shards[i].number, &seeds, now_ms);
    }
    for (uint32_t i = 0; !discovery_sentinel(discovery, now_ms) && i < map->group.sentinels.count; i++)
        want(discovery, map->group.sentinels.addresses[i], TARGET_SENTINEL, now_ms);
}

static void add_monitored_shards(struct discovery *discovery, const struct target *sentinel, int64_t now_ms)
{
    const json_t *shards = target_last(sentinel, QUERY_SHARDS), *nodes = target_last(sentinel, QUERY_NODES);
    for (size_t i = 0; i < json_array_size(shards); i++) {
        const char *name = row_text(json_array_get(shards, i), "name");
        struct seeds seeds = {0};
        if (has_shard(discovery, name) || (discovery->monitor[0] && strcmp(name, discovery->monitor) != 0))
            continue;
        for (size_t j = 0; j < json_array_size(nodes); j++)
            if (row_is(json_array_get(nodes, j), "name", name))
                want_list(discovery, row_text(json_array_get(nodes, j), "address"), TARGET_NODE, now_ms, &seeds);
        add_shard(discovery, name, 0, &seeds, now_ms);
    }
    if (!discovery->map)
        want_list(discovery, row_text(target_last(sentinel, QUERY_ANY_NODE), "primary"), TARGET_NODE, now_ms, NULL);
}

static void add_given_nodes(struct discovery *discovery, const struct seeds *given, int64_t now_ms)
{
    for (size_t i = 0; discovery->by_hash && i < given->count; i++)
        add_shard(discovery, given->targets[i]->address, 0, &(struct seeds){{given->targets[i]}, 1}, now_ms);
    if (!discovery->by_hash && given->count)
        add_shard(discovery, NULL, 0, given, now_ms);
}

static const struct target *find_kind(const struct seeds *seeds, enum target_kind kind)
{
    for (size_t i = 0; i < seeds->count; i++)
        if (seeds->targets[i]->kind == kind)
            return seeds->targets[i];
    return NULL;
}

/* Replaces the given proxies with the hosts of their store. */
static void look_behind_proxy(struct discovery *discovery, struct seeds *given, int64_t now_ms)
{
    const struct target *proxy = find_kind(given, TARGET_PROXY);
    struct address store, at = {0};
    struct errmsg errmsg;
    if (!proxy)
        return;
    for (size_t i = 0; i < given->count; i++)
        if (given->targets[i]->kind == TARGET_UNKNOWN)
            given->targets[i]->kind = TARGET_PROXY;
    for (size_t i = 0; i < given->count && !target_last(proxy, QUERY_INFO); i++)
        proxy = given->targets[i];
    given->count = 0;
    if (discovery->this_node ||
        address_parse(row_text(target_last(proxy, QUERY_INFO), "proxy.store"), &store, &errmsg) < 0)
        return;
    if (proxy->address[0])
        address_parse_host_port(proxy->address, &at, &errmsg);
    want_hosts(discovery, &store, at.host, now_ms, given);
}

/* --- public --- */

void discovery_update(struct discovery *discovery, int64_t now_ms)
{
    struct seeds given = {0};
    discovery->shard_count = discovery->member_count = 0;
    discovery->is_truncated = false;
    for (size_t i = 0; i < discovery->target_count; i++)
        discovery->targets[i]->is_wanted = false;
    want_hosts(discovery, &discovery->address, NULL, now_ms, &given);
    look_behind_proxy(discovery, &given, now_ms);
    check_map(discovery, now_ms);
    const struct target *sentinel = discovery_sentinel(discovery, now_ms);
    bool by_sentinels = find_kind(&given, TARGET_SENTINEL);
    if (discovery->map)
        add_cluster(discovery, now_ms);
    if (by_sentinels && sentinel && !discovery->this_node)
        add_monitored_shards(discovery, sentinel, now_ms);
    if (!by_sentinels && !discovery->map)
        add_given_nodes(discovery, &given, now_ms);
    bool is_monitored = by_sentinels || discovery->map;
    for (size_t i = 0; i < discovery->target_count; i++)
        is_monitored |= discovery->targets[i]->is_wanted && discovery->targets[i]->kind == TARGET_SENTINEL;
    const json_t *peers =
        is_monitored && sentinel && !discovery->this_node ? target_last(sentinel, QUERY_SENTINELS) : NULL;
    for (size_t i = 0; i < json_array_size(peers); i++)
        want_list(discovery, row_text(json_array_get(peers, i), "address"), TARGET_SENTINEL, now_ms, NULL);
    free_unwanted(discovery);
}

static bool has_read_register(const struct target *target)
{
    return target->is_wanted && !target_probe(target)->error &&
           json_object_get(target_last(target, QUERY_REGISTER), "version");
}

/* Only the first sentinel that can read the register keeps doing so. Each read involves a quorum, and may preempt a
 * change of the map that is waiting for a slow disk. */
static bool needs_register(const struct discovery *discovery, const struct target *sentinel)
{
    for (size_t i = 0; discovery->targets[i] != sentinel; i++)
        if (has_read_register(discovery->targets[i]))
            return !has_read_register(sentinel);
    return true;
}

bool discovery_needs(const struct discovery *discovery, const struct target *target, enum query query)
{
    const json_t *info = target_last(target, QUERY_INFO);
    const struct slot_map *map = discovery->map;
    if (!target->is_wanted)
        return false;
    if (&target->samples[query] == target_probe(target))
        return true;
    if (target_probe(target)->error || !target_probe(target)->now || query == QUERY_INFO)
        return false;
    if (query == QUERY_ANY_NODE)
        return target->kind == TARGET_SENTINEL && !map && !discovery->monitor[0] && !discovery->this_node;
    if (query >= QUERY_SENTINELS)
        return target->kind == TARGET_SENTINEL &&
               (query != QUERY_REGISTER || (map && needs_register(discovery, target)));
    if (target->kind != TARGET_NODE)
        return false;
    if (query == QUERY_READY)
        return row_number(info, "server.ready") == 0;
    if (query == QUERY_MAP)
        return !discovery->this_node && row_number(info, "cluster.id") > 0 &&
               (!map || (is_in_cluster(target, map) && row_number(info, "cluster.map") != (double)target->map_version));
    return query != QUERY_LOCKS || !row_is(info, "replication.role", "replica");
}

/* Takes `map`. */
static void keep_newer_map(struct discovery *discovery, struct slot_map *map)
{
    struct slot_map *old = discovery->map;
    bool is_newer = map->cluster && (!old || (old->cluster == map->cluster && old->version < map->version));
    slot_map_free(is_newer ? old : map);
    discovery->map = is_newer ? map : old;
}

static void record_slots(struct target *node, const struct slot_map *map)
{
    uint32_t number = (uint32_t)row_integer(target_last(node, QUERY_INFO), "cluster.number");
    const struct map_migration *migration = slot_map_migration_of(map, number);
    node->map_version = map->version;
    node->migrating_slots = migration ? migration->slots : (struct slot_set){0};
    slot_map_slots_of(map, number, &node->owned_slots);
}

/* Returns the new sample of QUERY_REGISTER. */
static json_t *record_register(struct discovery *discovery, const struct kv_reply *reply)
{
    struct register_value value;
    struct slot_map *map;
    if (reply->error)
        return json_pack("{s:o}", "error", row_string(bytes_of(reply->text)));
    if (register_value_decode(kv_reply_bytes(reply), &value) < 0 || !value.bytes.len ||
        slot_map_decode(value.bytes, &map) < 0)
        return json_pack("{s:s}", "error", "the sentinels have no slot map");
    bool is_foreign = map->cluster != discovery->map->cluster;
    keep_newer_map(discovery, map);
    return is_foreign ? json_pack("{s:s}", "error", "the sentinels store the map of another cluster")
                      : json_pack("{s:I}", "version", (json_int_t)value.version);
}

void discovery_record(struct discovery *discovery, struct target *target, enum query query,
                      const struct kv_reply *reply)
{
    struct slot_map *map;
    if (query == QUERY_REGISTER && discovery->map) {
        json_decref(target->samples[query].now);
        target->samples[query].now = record_register(discovery, reply);
    }
    if (query == QUERY_ANY_NODE && reply->error == KV_MOVED && reply->primary.len) {
        json_decref(target->samples[query].now);
        target->samples[query].now = json_pack("{s:o*}", "primary", row_string(reply->primary));
    }
    if (query != QUERY_MAP || reply->error || slot_map_decode(kv_reply_bytes(reply), &map) < 0)
        return;
    record_slots(target, map);
    keep_newer_map(discovery, map);
}

const struct target *discovery_sentinel(const struct discovery *discovery, int64_t now_ms)
{
    const struct target *best = NULL;
    int best_rank = 0;
    for (size_t i = 0; i < discovery->target_count; i++) {
        const struct target *target = discovery->targets[i];
        const json_t *shards = target_last(target, QUERY_SHARDS);
        if (target->kind != TARGET_SENTINEL || !shards)
            continue;
        bool has_shard =
            discovery->monitor[0] ? row_find(shards, "name", discovery->monitor) != NULL : json_array_size(shards) > 0;
        int rank = 1 + 2 * target_is_up(target, now_ms) + has_shard;
        if (rank > best_rank) {
            best = target;
            best_rank = rank;
        }
    }
    return best;
}

const char *discovery_name(const struct discovery *discovery, const struct target *target)
{
    return target->listed[0] ? target->listed : target->address[0] ? target->address : discovery->address.text;
}

void discovery_close(struct discovery *discovery)
{
    for (size_t i = 0; i < discovery->target_count; i++)
        target_free(discovery->targets[i]);
    slot_map_free(discovery->map);
    free(discovery->shards);
}
