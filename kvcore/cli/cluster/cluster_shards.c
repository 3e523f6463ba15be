/* Shards come and go.
 *
 *   create     look at all nodes; replicas follow; sentinels; the first map; then as add
 *   add        look at all nodes; replicas follow; into the map, without slots; join; the root's attributes
 *   remove     drain; wait until it has nothing; its sentinels move; out of the map; release it from the sentinels
 *   dissolve   empty the register; release the last shard; it leaves the cluster; its sentinels end
 *
 * A removed shard goes on answering MOVED. As an empty store of its own it would take the changes of clients that still
 * have its address.
 */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/cli/common/sentinels.h"
#include "kvcore/os/clock.h"
#include "kvcore/os/random.h"

#include <stdio.h>
#include <stdlib.h>

/* The addresses of a primary's shard, its own first. */
static void list_members(const struct node_view *primary, char ret_addresses[CLUSTER_ADDRESSES_BYTES])
{
    const struct membership *roster = &primary->standing.membership;
    const char *own = membership_address(roster, primary->standing.node);
    int len = snprintf(ret_addresses, CLUSTER_ADDRESSES_BYTES, "%s", own[0] ? own : primary->address);
    for (uint32_t i = 0; i < roster->config.count; i++)
        if (roster->config.members[i].node != primary->standing.node && roster->addresses[i][0])
            len += snprintf(ret_addresses + len, (size_t)(CLUSTER_ADDRESSES_BYTES - len), " %s", roster->addresses[i]);
}

/* Is the node a shard of the map, or a member of one? */
static bool is_in_map(const struct cluster *cluster, const struct node_view *view)
{
    return cluster->map && view->cluster == cluster->map->cluster &&
           slot_map_shard(cluster->map, (uint32_t)view->number);
}

/* --- looking before anything is changed --------------------------------------------------------------------------- */

/* What all nodes that are named have to have in common, or must not. */
struct census {
    json_t *ids; /* address by node id */
    char loopback[ROSTER_ADDRESS_BYTES];
    bool has_machines; /* more than one */
    uint64_t machine;
    char with_password[ROSTER_ADDRESS_BYTES], without_password[ROSTER_ADDRESS_BYTES];
};

/* A node gives its own password when it calls another. */
static int count_password(struct cluster *cluster, struct census *census, const struct node_view *view)
{
    bool asks = false;
    int rc = cluster_asks_password(cluster, view->address, &asks);
    if (rc < 0)
        return rc;
    memcpy(asks ? census->with_password : census->without_password, view->address, sizeof view->address);
    if (census->with_password[0] && census->without_password[0])
        return cluster_fail(
            cluster, -EINVAL,
            "%s has a password and %s has none: start all nodes of a cluster with the same --password-file",
            census->with_password, census->without_password);
    return 0;
}

static int count_node(struct cluster *cluster, struct census *census, const struct node_view *view)
{
    char id[24];
    struct errmsg errmsg;
    struct address parsed;
    if (!view->has_log)
        return cluster_fail(cluster, -ENOTSUP,
                            "%s keeps no log: start it with --dir, and with the persistence `log` or `log+snapshots`",
                            view->address);
    snprintf(id, sizeof id, "%llx", (unsigned long long)view->node_id);
    if (json_object_get(census->ids, id))
        return cluster_fail(cluster, -EINVAL, "%s and %s are the same node, or have copies of one data directory",
                            json_string_value(json_object_get(census->ids, id)), view->address);
    json_object_set_new(census->ids, id, json_string(view->address));
    if (address_parse_host_port(view->address, &parsed, &errmsg) == 0 && address_is_loopback(parsed.host))
        memcpy(census->loopback, view->address, sizeof census->loopback);
    census->has_machines |= census->machine && census->machine != view->standing.host;
    census->machine = view->standing.host;
    if (census->has_machines && census->loopback[0])
        return cluster_fail(cluster, -EINVAL, "nodes on other machines cannot reach %s: name it by its host",
                            census->loopback);
    return count_password(cluster, census, view);
}

static int vet_primary(struct cluster *cluster, const struct node_view *view, bool may_have_data)
{
    const struct sentinel_group *home = &view->standing.membership.group;
    if (view->cluster && (!cluster->map || view->cluster != cluster->map->cluster))
        return cluster_fail(cluster, -EEXIST,
                            "%s belongs to another cluster; once it is removed from that, `kv -s kv://%s cluster "
                            "dissolve` frees it",
                            view->address, view->address);
    if (is_in_map(cluster, view))
        return 0;
    if (view->nodes > 1 && !may_have_data)
        return cluster_fail(cluster, -ENOTEMPTY,
                            "%s has data, which only the first shard of a new cluster may: start it with an empty "
                            "directory; `kv dump` and `kv load --merge` carry data over",
                            view->address);
    if (home->registers_id && !may_have_data && home->registers_id != cluster->home.registers_id)
        return cluster_fail(cluster, -EEXIST,
                            "other sentinels than the cluster's watch %s: take it out of their settings, then `kv -s "
                            "kv://%s sentinel release`",
                            view->address, view->address);
    return 0;
}

static bool is_member(const struct node_view *view, const struct node_view *primary)
{
    return view->node_id == primary->node_id ||
           (view->standing.membership.shard && view->standing.membership.shard == primary->standing.membership.shard);
}

static int vet_replica(struct cluster *cluster, const struct node_view *view, const struct node_view *primary)
{
    if (is_member(view, primary) || (!view->serves && !view->standing.membership.shard)) /* or it asks to be let in */
        return 0;
    if (view->standing.membership.shard ||
        (view->cluster && (view->cluster != primary->cluster || is_in_map(cluster, view))))
        return cluster_fail(cluster, -EEXIST,
                            "%s cannot follow %s, since it belongs to another shard: start it with an empty directory",
                            view->address, primary->address);
    if (view->nodes > 1)
        return cluster_fail(cluster, -ENOTEMPTY,
                            "%s has data, which it would lose as a replica of %s: name it first, or start it with an "
                            "empty directory",
                            view->address, primary->address);
    return 0;
}

/* Waits while the node loads its data, or a copy of its primary's. */
static int look_loaded(struct cluster *cluster, const char *address, struct node_view *ret_view)
{
    int64_t deadline_ms = clock_now_ms() + CLUSTER_ASK_MS; /* it closes its connections when it becomes a replica */
    int rc;
    while (((rc = cluster_look(cluster, address, ret_view)) == 0 ? ret_view->loads : rc == -ECONNRESET) &&
           cluster_pause(cluster, CLUSTER_PAUSE_MS, rc == 0 ? INT64_MAX : deadline_ms))
        continue;
    return rc;
}

/* The primary of the shard of the node that is named first. A node that does not run is not waited for. */
static int find_named(struct cluster *cluster, const struct map_shard *shard, struct node_view *ret_primary)
{
    char first[ROSTER_ADDRESS_BYTES];
    addresses_next(&(const char *){shard->addresses}, first);
    int rc = look_loaded(cluster, first, ret_primary);
    return rc < 0 || ret_primary->serves ? rc : cluster_find(cluster, first, cluster_deadline(cluster), ret_primary);
}

static int vet_shards(struct cluster *cluster, const struct map_shard *shards, uint32_t count, bool first_has_data)
{
    struct census census = {.ids = json_object()};
    struct node_view primary, view;
    char address[ROSTER_ADDRESS_BYTES];
    int rc = 0;
    for (uint32_t i = 0; cluster->map && i < cluster->map->shard_count; i++)
        if (cluster_primary(cluster, cluster->map->shards[i].number, 0, &view) == 0) {
            rc = count_password(cluster, &census, &view);
            break;
        }
    for (uint32_t i = 0; rc == 0 && i < count; i++) {
        if ((rc = find_named(cluster, &shards[i], &primary)) == 0)
            rc = vet_primary(cluster, &primary, first_has_data && i == 0);
        bool is_named = false;
        for (const char *rest = shards[i].addresses; rc == 0 && addresses_next(&rest, address);) {
            if ((rc = look_loaded(cluster, address, &view)) == 0 && (rc = count_node(cluster, &census, &view)) == 0)
                rc = vet_replica(cluster, &view, &primary);
            is_named |= rc == 0 && view.node_id == primary.node_id;
        }
        if (rc == 0 && !is_named)
            rc = count_node(cluster, &census, &primary);
    }
    json_decref(census.ids);
    return rc;
}

/* --- replicas ----------------------------------------------------------------------------------------------------- */

/* How far the primary says that a replica is: -1 not there, 0 to 100 on its way, 101 in sync. */
static int progress_of(struct cluster *cluster, const char *primary, uint64_t node)
{
    const struct kv_reply *reply =
        cluster_call(cluster, primary, &(struct kv_request){.op = KV_OP_REPLICAS}, CLUSTER_ASK_MS);
    json_t *rows = reply->error ? NULL : rows_json(reply);
    int percent = -1;
    for (size_t i = 0; i < json_array_size(rows); i++) {
        const json_t *row = json_array_get(rows, i);
        if (strtoull(sentinels_text(row, "node"), NULL, 16) != node ||
            strcmp(sentinels_text(row, "state"), "away") == 0)
            continue;
        bool is_in_sync = json_integer_value(json_object_get(row, "in_sync"));
        percent = is_in_sync ? 101 : (int)json_integer_value(json_object_get(row, "copied_percent"));
    }
    json_decref(rows);
    return percent;
}

static int await_replica(struct cluster *cluster, const struct map_shard *shard, const struct node_view *replica)
{
    int64_t deadline_ms = cluster_deadline(cluster);
    struct node_view primary;
    progress_begin(&cluster->progress, "copying to a replica", cluster->quiet);
    do {
        int rc = find_named(cluster, shard, &primary);
        int percent = rc < 0 ? -1 : progress_of(cluster, primary.address, replica->node_id);
        if (rc < 0 || percent > 100)
            return rc;
        if (percent >= 0) {
            deadline_ms = cluster_deadline(cluster);
            progress_show_part(&cluster->progress, (uint64_t)percent, 100);
        }
    } while (cluster_pause(cluster, CLUSTER_PAUSE_MS / 2, deadline_ms));
    cluster_fail(cluster, 0, "see its log");
    cluster_call(cluster, replica->address, &(struct kv_request){.op = KV_OP_REPLICAS}, CLUSTER_ASK_MS);
    return cluster_fail(cluster, -ETIMEDOUT, "%s does not follow %s: %s", replica->address, primary.address,
                        cluster->why);
}

/* With `force`, since a node without keys may have a log all the same. */
static int form_shard(struct cluster *cluster, const struct map_shard *shard)
{
    struct node_view primary, view;
    char address[ROSTER_ADDRESS_BYTES];
    int rc = find_named(cluster, shard, &primary);
    for (const char *rest = shard->addresses; rc == 0 && addresses_next(&rest, address);) {
        const struct kv_request order = {
            .op = KV_OP_REPLICAOF, .name = bytes_of(primary.address), .options = KV_OPT_FORCE};
        if ((rc = look_loaded(cluster, address, &view)) < 0 || view.node_id == primary.node_id)
            continue;
        bool is_new = !view.standing.membership.shard;
        if (is_new && view.serves && (rc = vet_replica(cluster, &view, &primary)) == 0)
            rc = cluster_call(cluster, address, &order, CLUSTER_ORDER_MS)->error;
        if (rc == 0)
            rc = await_replica(cluster, shard, &view);
        if (rc == 0 && is_new)
            cluster_say(cluster, "%s is a replica of %s", address, primary.address);
    }
    return rc;
}

/* --- the sentinels' watch ----------------------------------------------------------------------------------------- */

/* Is this the name of a shard that was in the map? Sentinels that watch it by their settings answer for it still. */
static bool is_forsaken(struct cluster *cluster, const struct sentinel_group *home)
{
    const struct kv_request request = {.op = KV_OP_SHARDS, .name = bytes_of(home->name)};
    char name[REGISTER_NAME_BYTES];
    uint32_t number = (uint32_t)strtoul(home->name + strcspn(home->name, "0123456789"), NULL, 10);
    slot_map_shard_name(number, name);
    if (!home->registers_id || strcmp(name, home->name) != 0 || (cluster->map && slot_map_shard(cluster->map, number)))
        return false;
    int64_t deadline_ms = clock_now_ms() + CLUSTER_ASK_MS; /* they may not have read the map yet */
    do {
        for (uint32_t i = 0; i < home->sentinels.count; i++)
            if (cluster_call(cluster, home->sentinels.addresses[i], &request, CLUSTER_ASK_MS)->error)
                return true;
    } while (cluster_pause(cluster, CLUSTER_PAUSE_MS, deadline_ms));
    return false;
}

/* A primary refuses for some seconds after the last question of a sentinel. */
int cluster_release(struct cluster *cluster, const char *addresses)
{
    int64_t deadline_ms = cluster_deadline(cluster);
    struct node_view view;
    int rc = cluster_find(cluster, addresses, deadline_ms, &view);
    if (rc < 0 || !is_forsaken(cluster, &view.standing.membership.group))
        return rc;
    while ((rc = cluster_call(cluster, view.address, &(struct kv_request){.op = KV_OP_UNMONITOR}, CLUSTER_ORDER_MS)
                     ->error) &&
           cluster_pause(cluster, 5 * CLUSTER_PAUSE_MS, deadline_ms))
        continue;
    if (rc == 0)
        cluster_say(cluster, "no sentinels watch %s any more", view.address);
    return rc;
}

/* Waits until a shard with replicas would be failed over: its members know the sentinels, and those know the roster. */
static int await_watch(struct cluster *cluster, uint32_t shard)
{
    int64_t deadline_ms = cluster_deadline(cluster);
    struct node_view view;
    uint64_t version = 0;
    int rc;
    do {
        const struct membership *roster = &view.standing.membership;
        if ((rc = cluster_primary(cluster, shard, deadline_ms, &view)) < 0 || !roster->shard)
            return rc;
        if (roster->group.registers_id && (rc = cluster_peek(cluster, roster->group.name, &version)) < 0)
            return rc;
        if (version && version >= roster->group.since)
            return 0;
    } while (cluster_pause(cluster, CLUSTER_PAUSE_MS, deadline_ms));
    return cluster_fail(cluster, -ETIMEDOUT, "the sentinels do not watch shard %u yet; `kv sentinel status` says why",
                        shard);
}

/* --- into the map ------------------------------------------------------------------------------------------------- */

/* The first shard behind the number `after` that has an address of this primary's shard; 0: none has. */
static uint32_t number_by_address(const struct cluster *cluster, const struct node_view *primary, uint32_t after)
{
    char members[CLUSTER_ADDRESSES_BYTES], address[ROSTER_ADDRESS_BYTES];
    list_members(primary, members);
    for (uint32_t i = 0; cluster->map && i < cluster->map->shard_count; i++)
        for (const char *rest = members; cluster->map->shards[i].number > after && addresses_next(&rest, address);)
            if (cluster_addresses_match(cluster, cluster->map->shards[i].addresses, address))
                return cluster->map->shards[i].number;
    return 0;
}

/* The shard of the map that has this primary, or one of its addresses; 0: none has. */
static uint32_t number_in_map(const struct cluster *cluster, const struct node_view *primary)
{
    return is_in_map(cluster, primary) ? (uint32_t)primary->number : number_by_address(cluster, primary, 0);
}

static struct slot_map *first_map(const struct cluster *cluster)
{
    uint64_t id = 0;
    while (!(id >>= 11))
        id = random_nonzero();
    struct slot_map *map = slot_map_new(id);
    CHECK(map);
    map->version = cluster->version + 1;
    map->group = cluster->home;
    return map;
}

/* A number is passed over whose name has a register already: of a dissolved cluster, or of a `monitor`. */
static int put_into_map(struct cluster *cluster, const struct node_view *primary)
{
    struct slot_map *next = cluster->map ? cluster_next(cluster) : first_map(cluster);
    char members[CLUSTER_ADDRESSES_BYTES], name[REGISTER_NAME_BYTES];
    uint64_t version;
    int rc;
    for (;; next->next_number++) {
        slot_map_shard_name(next->next_number, name);
        if ((rc = cluster_peek(cluster, name, &version)) < 0 || !version)
            break;
    }
    list_members(primary, members);
    if (rc == 0 && slot_map_add(next, members) < 0)
        rc = cluster_fail(cluster, -ENOSPC, "a cluster has at most %d shards at a time, and %d in all", SHARDS_MAX,
                          SHARD_NUMBER_MAX);
    if (rc == 0)
        return cluster_swap(cluster, next);
    slot_map_free(next);
    return rc;
}

static bool has_slots(const struct slot_map *map, uint32_t shard)
{
    struct slot_set slots;
    slot_map_slots_of(map, shard, &slots);
    return slot_set_count(&slots);
}

/* Has the map name just the present members: clients distrust a single node while a former member answers. */
static int readdress(struct cluster *cluster, uint32_t shard, const struct node_view *primary)
{
    char members[CLUSTER_ADDRESSES_BYTES];
    const struct map_shard *found;
    int rc = 0;
    list_members(primary, members);
    while (rc == 0 && (found = slot_map_shard(cluster->map, shard)) && strcmp(found->addresses, members) != 0) {
        struct slot_map *next = cluster_next(cluster);
        CHECK(slot_map_set_addresses(next, shard, members) == 0);
        rc = cluster_swap(cluster, next);
    }
    return rc;
}

/* `is_first`: the shard is the one with which the cluster begins. */
static int join_shard(struct cluster *cluster, uint32_t shard, bool is_first)
{
    int64_t deadline_ms = cluster_deadline(cluster);
    struct node_view view;
    int rc;
    while ((rc = cluster_primary(cluster, shard, deadline_ms, &view)) == -ENXIO) {
        if (has_slots(cluster->map, shard) && !is_first)
            return cluster_fail(cluster, -EEXIST,
                                "%s; start shard %u with its data, or give those up by `kv cluster add --force %s`",
                                cluster->why, shard, view.address);
        if ((rc = cluster_fence(cluster, shard, &view)) < 0 || (rc = readdress(cluster, shard, &view)) < 0)
            return rc;
        rc = cluster_join(cluster, view.address, cluster->map, shard);
        if (rc == 0)
            cluster_say(cluster, "%s is shard %u", view.address, shard);
        else if (rc == -EEXIST || rc == -ENOTEMPTY || rc == -ENOTSUP || rc == -EINVAL ||
                 !cluster_pause(cluster, CLUSTER_PAUSE_MS, deadline_ms))
            return rc;
    }
    return rc;
}

static int admit(struct cluster *cluster, const struct map_shard *shard, bool is_first, uint32_t *ret_number)
{
    struct node_view primary, listed;
    uint32_t number = 0;
    int rc = find_named(cluster, shard, &primary);
    if (rc == 0 && !is_in_map(cluster, &primary) && !number_in_map(cluster, &primary))
        rc = cluster_release(cluster, primary.address);
    while (rc == 0 && !(number = number_in_map(cluster, &primary)))
        if ((rc = vet_primary(cluster, &primary, is_first && !cluster->map)) == 0)
            rc = put_into_map(cluster, &primary);
    if (rc == 0 && is_in_map(cluster, &primary) && cluster_primary(cluster, number, 0, &listed) < 0)
        rc = readdress(cluster, number, &primary); /* the shard has moved */
    if (rc == 0)
        rc = join_shard(cluster, number, is_first && cluster->map->shard_count == 1);
    if (rc == 0 && primary.standing.membership.shard) /* the primary would, but other shards would hear of it late */
        rc = readdress(cluster, number, &primary);
    if (rc == 0)
        rc = cluster_copy_root(cluster, number);
    *ret_number = number;
    return rc;
}

static int admit_all(struct cluster *cluster, const struct map_shard *shards, uint32_t count, bool creates)
{
    uint32_t numbers[SHARDS_MAX];
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < count; i++)
        rc = admit(cluster, &shards[i], creates && i == 0, &numbers[i]);
    for (uint32_t i = 0; rc == 0 && i < count; i++)
        rc = await_watch(cluster, numbers[i]);
    for (uint32_t i = 0; rc == 0 && i < cluster->map->shard_count; i++)
        cluster_tell(cluster, cluster->map->shards[i].number);
    return rc;
}

/* Sets home where the first shard has sentinels already, or the user names some; and the map, if there is one. */
static int find_home(struct cluster *cluster, const struct node_view *first, const struct sentinel_list *sentinels)
{
    const struct sentinel_group *watch = &first->standing.membership.group;
    int rc = first->cluster ? cluster_map_of(cluster, first->address, &cluster->map) : 0;
    if (rc < 0)
        return rc;
    cluster->home = cluster->map ? cluster->map->group : *watch;
    uint64_t id = cluster->home.registers_id;
    if (sentinels->count)
        cluster->home = (struct sentinel_group){.sentinels = *sentinels};
    if (!cluster->home.sentinels.count || (rc = cluster_meet_sentinels(cluster)) < 0)
        return rc;
    if (id && id != cluster->home.registers_id)
        return cluster_fail(cluster, -EEXIST, "%s has other sentinels, which it keeps: leave --sentinels out",
                            first->address);
    return 0;
}

static int read_for_create(struct cluster *cluster, const struct node_view *first)
{
    int rc = cluster_read(cluster, cluster_deadline(cluster));
    if (rc == -ENOENT && cluster->map)
        return cluster_fail(cluster, -EEXIST, "the cluster of %s is being dissolved: repeat `kv cluster dissolve`",
                            first->address);
    if (rc == 0 && !number_in_map(cluster, first))
        return cluster_fail(cluster, -EEXIST,
                            "the sentinels keep a cluster that does not have %s; `kv cluster add` adds to that",
                            first->address);
    return rc == -ENOENT ? 0 : rc;
}

int cluster_create(struct cluster *cluster, const struct map_shard *shards, uint32_t count,
                   const struct sentinel_list *sentinels)
{
    struct node_view first;
    int rc = find_named(cluster, &shards[0], &first);
    if (rc == 0)
        rc = find_home(cluster, &first, sentinels);
    bool has_home = cluster->home.sentinels.count;
    if (rc == 0 && has_home)
        rc = read_for_create(cluster, &first);
    if (rc == 0)
        rc = vet_shards(cluster, shards, count, true);
    if (rc == 0 && !has_home && (rc = cluster_found_sentinels(cluster, shards, count)) == 0)
        rc = read_for_create(cluster, &first);
    for (uint32_t i = 0; rc == 0 && i < count; i++)
        rc = form_shard(cluster, &shards[i]);
    if (rc == 0 && !cluster->map)
        rc = cluster_arrange_sentinels(cluster, shards, count, 0);
    return rc < 0 ? rc : admit_all(cluster, shards, count, true);
}

/* If the node that is named first stands where a shard has lost its data, it joins as a new shard and inherits that
 * one's slots. Under the old number, other shards would answer its renames by their receipts for the lost shard's. */
static int replace_lost(struct cluster *cluster, const struct map_shard *named)
{
    struct node_view heir;
    int rc = find_named(cluster, named, &heir);
    uint32_t lost = rc < 0 ? 0 : number_by_address(cluster, &heir, 0), number = 0;
    if (!lost || (is_in_map(cluster, &heir) && heir.number <= lost) ||
        (rc = cluster_primary(cluster, lost, cluster_deadline(cluster), &heir)) != -ENXIO)
        return rc;
    rc = cluster_fence(cluster, lost, &heir);
    while (rc == 0 && !(number = number_by_address(cluster, &heir, lost)))
        rc = put_into_map(cluster, &heir);
    if (rc == 0)
        rc = join_shard(cluster, number, false);
    if (rc == 0)
        rc = cluster_inherit(cluster, lost, number);
    return rc < 0 ? rc : cluster_release(cluster, heir.address);
}

int cluster_add(struct cluster *cluster, const struct map_shard *shards, uint32_t count)
{
    int rc = vet_shards(cluster, shards, count, false);
    for (uint32_t i = 0; rc == 0 && cluster->force && i < count; i++)
        rc = replace_lost(cluster, &shards[i]);
    for (uint32_t i = 0; rc == 0 && i < count; i++)
        rc = form_shard(cluster, &shards[i]);
    if (rc == 0)
        rc = admit_all(cluster, shards, count, false);
    return rc < 0 ? rc : cluster_arrange_sentinels(cluster, cluster->map->shards, cluster->map->shard_count, 0);
}

int cluster_mend(struct cluster *cluster)
{
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < cluster->map->shard_count; i++)
        rc = join_shard(cluster, cluster->map->shards[i].number, false);
    if (rc == 0)
        rc = cluster_copy_root(cluster, 0);
    return rc < 0 ? rc : cluster_arrange_sentinels(cluster, cluster->map->shards, cluster->map->shard_count, 0);
}

/* --- out of the map ----------------------------------------------------------------------------------------------- */

/* Files without a name do not move: they stay until their last user closes them. Also returns when another command has
 * given the shard slots, whose files would stay for ever. */
static int await_empty(struct cluster *cluster, uint32_t shard)
{
    enum { TELL_MS = 1000 };
    int64_t tell_ms = clock_now_ms() + TELL_MS;
    struct node_view view;
    int rc;
    while ((rc = cluster_primary(cluster, shard, cluster_deadline(cluster), &view)) == 0 &&
           (view.sweeping || view.transfers || view.nodes > 1)) {
        if (view.map > cluster->map->version && (rc = cluster_read(cluster, cluster_deadline(cluster))) < 0)
            return rc;
        if (has_slots(cluster->map, shard))
            return 0;
        if (!view.sweeping && clock_now_ms() >= tell_ms) {
            tool_complain(cluster->tool,
                          "waiting until files without a name are closed: shard %u has %llu; `kv -s kv://%s clients` "
                          "shows who holds them, and --force gives them up",
                          shard, (unsigned long long)view.nodes - 1, view.address);
            tell_ms = INT64_MAX;
        }
        cluster_pause(cluster, tell_ms == INT64_MAX ? 10 * CLUSTER_PAUSE_MS : CLUSTER_PAUSE_MS, INT64_MAX);
    }
    if (rc < 0 && rc != -ENXIO && slot_map_shard(cluster->map, shard))
        return cluster_fail(cluster, rc, "%s; it has no slots, and --force takes it out unasked", cluster->why);
    return 0;
}

/* A rename that has taken a file to the shard waits for that shard's answer, wherever the slot is by now. No new one
 * begins once the other shard has the map, so it is enough to see it without any, once. */
static int await_transfers(struct cluster *cluster, uint32_t leaving)
{
    struct node_view view;
    for (uint32_t i = 0; i < cluster->map->shard_count; i++) {
        int64_t deadline_ms = cluster_deadline(cluster);
        uint32_t shard = cluster->map->shards[i].number;
        int rc = 0;
        cluster_tell(cluster, shard);
        while (shard != leaving && (rc = cluster_primary(cluster, shard, deadline_ms, &view)) == 0 && view.transfers)
            if (!cluster_pause(cluster, 1, deadline_ms))
                return cluster_fail(cluster, -EBUSY, "shard %u is still renaming files, perhaps to shard %u: try again",
                                    shard, leaving);
        if (rc < 0 && rc != -ENXIO)
            return cluster_fail(cluster, rc, "%s, and may be renaming a file to shard %u: start it first", cluster->why,
                                leaving);
    }
    return 0;
}

/* Gives up if the shard has slots again after the drain: two commands that remove different shards would pass them to
 * and fro for ever. */
static int take_out(struct cluster *cluster, uint32_t shard)
{
    int rc = cluster_reach(cluster, &(struct goal){.kind = GOAL_DRAIN, .shard = shard});
    if (rc == 0 && !cluster->force)
        rc = await_empty(cluster, shard);
    if (rc == 0 && has_slots(cluster->map, shard))
        return cluster_fail(cluster, -EBUSY,
                            "another command has given shard %u slots meanwhile: repeat this one when that has ended",
                            shard);
    if (rc == 0 && (rc = await_transfers(cluster, shard)) < 0 && cluster->force)
        rc = 0;
    if (rc == 0)
        rc = cluster_arrange_sentinels(cluster, cluster->map->shards, cluster->map->shard_count, shard);
    if (rc < 0)
        return rc;
    struct slot_map *next = cluster_next(cluster);
    if (slot_map_remove(next, shard) == 0)
        return cluster_swap(cluster, next);
    slot_map_free(next);
    return 0;
}

int cluster_remove(struct cluster *cluster, uint32_t shard)
{
    char addresses[CLUSTER_ADDRESSES_BYTES] = "";
    struct node_view view;
    int rc = 0;
    for (const struct map_shard *found; rc == 0 && (found = slot_map_shard(cluster->map, shard));) {
        snprintf(addresses, sizeof addresses, "%s", found->addresses);
        rc = take_out(cluster, shard);
    }
    if (rc < 0)
        return rc;
    for (uint32_t i = 0; i < cluster->map->shard_count; i++)
        cluster_tell(cluster, cluster->map->shards[i].number);
    if (cluster_find(cluster, addresses, 0, &view) == 0 && view.cluster == cluster->map->cluster) {
        (void)cluster_join(cluster, view.address, cluster->map, 0);
        rc = cluster_release(cluster, addresses);
    }
    cluster_say(cluster, "shard %u is out of the cluster; its nodes may be stopped", shard);
    return rc;
}

/* Gives the last map to those of the nodes that were removed, so that they lead clients straight to the last shard. */
static void tell_removed(struct cluster *cluster, const char *named)
{
    char address[ROSTER_ADDRESS_BYTES];
    struct node_view view;
    while (addresses_next(&named, address))
        if (cluster_look(cluster, address, &view) == 0 && view.serves && view.cluster == cluster->map->cluster &&
            !is_in_map(cluster, &view))
            (void)cluster_join(cluster, address, cluster->map, 0);
}

/* Has the register hold no map any more. If the node's shard was removed, it only sets cluster->map. */
static int empty_register(struct cluster *cluster, const struct node_view *view, const char *named)
{
    int rc = cluster_map_of(cluster, view->address, &cluster->map);
    if (rc < 0 || !is_in_map(cluster, view))
        return rc;
    cluster->home = cluster->map->group;
    for (rc = cluster_read(cluster, cluster_deadline(cluster)); rc == 0 && is_in_map(cluster, view);) {
        if (cluster->map->shard_count > 1)
            return cluster_fail(cluster, -EBUSY, "the cluster has %u shards: `kv cluster remove` all but one first",
                                cluster->map->shard_count);
        tell_removed(cluster, named);
        if ((rc = cluster_join(cluster, view->address, cluster->map, 0)) == 0)
            rc = cluster_swap(cluster, NULL);
    }
    if (rc != -ENOENT)
        return rc;
    slot_map_free(cluster->map);
    cluster->map = NULL;
    return 0;
}

/* A primary refuses while it still removes what it has given away. */
static int leave(struct cluster *cluster, const char *members, struct node_view *ret_view)
{
    int64_t deadline_ms = cluster_deadline(cluster);
    int rc;
    while ((rc = cluster_find(cluster, members, deadline_ms, ret_view)) == 0 &&
           (rc = cluster_join(cluster, ret_view->address, NULL, 0)) < 0 &&
           cluster_pause(cluster, CLUSTER_PAUSE_MS, ret_view->sweeping ? INT64_MAX : deadline_ms))
        continue;
    return rc;
}

/* Takes the newest map that a shard of the present one goes by. */
static void update_copy(struct cluster *cluster)
{
    struct node_view view;
    for (uint32_t i = 0; i < cluster->map->shard_count; i++) {
        struct slot_map *newer = NULL;
        if (cluster_primary(cluster, cluster->map->shards[i].number, 0, &view) < 0 ||
            view.map <= cluster->map->version || cluster_map_of(cluster, view.address, &newer) < 0)
            continue;
        slot_map_free(cluster->map);
        cluster->map = newer;
        update_copy(cluster);
        return;
    }
}

bool cluster_is_dissolved(struct cluster *cluster)
{
    struct node_view view;
    update_copy(cluster);
    if (cluster->map->shard_count > 1 || cluster_primary(cluster, cluster->map->shards[0].number, 0, &view) != -ENXIO)
        return false;
    cluster_fail(
        cluster, 0,
        "the cluster is no more: its last shard has left it, and the store is kv://%s. A node that was removed "
        "only sends clients there: stop it, or free it by `kv -s kv://NODE cluster dissolve`",
        view.address);
    return true;
}

/* Finds a primary that is in the map, or the last shard after it has left. */
static int follow_map(struct cluster *cluster, struct node_view *ret_view)
{
    int rc = 0;
    update_copy(cluster);
    for (uint32_t i = 0; i < cluster->map->shard_count; i++) {
        bool is_last = i + 1 == cluster->map->shard_count;
        rc =
            cluster_primary(cluster, cluster->map->shards[i].number, is_last ? cluster_deadline(cluster) : 0, ret_view);
        if (rc == 0 || (rc == -ENXIO && cluster->map->shard_count == 1 && !ret_view->cluster))
            return 0;
    }
    return rc;
}

static void store_of(const char *addresses, char ret_store[CLUSTER_ADDRESSES_BYTES])
{
    snprintf(ret_store, CLUSTER_ADDRESSES_BYTES, "%s", addresses);
    for (char *space = ret_store; (space = strchr(space, ' '));)
        *space = ',';
}

static void say_freed(struct cluster *cluster, const char *address)
{
    char store[CLUSTER_ADDRESSES_BYTES];
    bool is_over = cluster_is_dissolved(cluster);
    store_of(cluster->map->shards[0].addresses, store);
    cluster_say(cluster,
                "%s had been removed, and is now an empty store of its own: take it out of the clients' addresses",
                address);
    cluster_say(cluster, "the data are %s at %s://%s", is_over ? "in the store" : "in the cluster, which goes on",
                cluster->tool->address.is_secure ? "kvs" : "kv", store);
}

/* Removed nodes are not freed here: a client that names one beside the store could take it for the store. */
static void say_dissolved(struct cluster *cluster, const char *members, const char *named)
{
    char store[CLUSTER_ADDRESSES_BYTES], address[ROSTER_ADDRESS_BYTES];
    struct node_view view;
    store_of(members, store);
    cluster_say(cluster, "the cluster is dissolved, and all its data are in one store: set KV_STORE=%s://%s",
                cluster->tool->address.is_secure ? "kvs" : "kv", store);
    while (addresses_next(&named, address))
        if (cluster_look(cluster, address, &view) == 0 && view.cluster && !addresses_have(members, address) &&
            view.serves)
            cluster_say(cluster, "%s had been removed, and only sends clients on: stop it once none names it", address);
}

/* The sentinels name each other by their own ports, which tell an operator little. */
static int name_absent(struct cluster *cluster, int rc, const struct node_view *primary)
{
    char members[CLUSTER_ADDRESSES_BYTES], address[ROSTER_ADDRESS_BYTES], why[CLUSTER_WHY_BYTES];
    struct node_view view;
    memcpy(why, cluster->why, sizeof why);
    list_members(primary, members);
    for (const char *rest = members; addresses_next(&rest, address);)
        if (cluster_look(cluster, address, &view) < 0)
            return cluster_fail(cluster, rc, "the node %s is away: start it, and repeat this command (%s)", address,
                                why);
    return cluster_fail(cluster, rc, "%s", why);
}

int cluster_dissolve(struct cluster *cluster, const char *named, bool frees)
{
    char members[CLUSTER_ADDRESSES_BYTES];
    struct node_view view;
    int rc = cluster_find(cluster, named, cluster_deadline(cluster), &view);
    if (rc < 0)
        return rc;
    const struct node_view first = view;
    bool had_cluster = view.cluster;
    while (rc == 0 && view.cluster && (rc = empty_register(cluster, &view, named)) == 0 && cluster->map && !frees) {
        rc = follow_map(cluster, &view);
        slot_map_free(cluster->map);
        cluster->map = NULL;
    }
    if (rc < 0)
        return rc == -ETIMEDOUT ? name_absent(cluster, rc, &first) : rc;
    list_members(&view, members);
    if (view.cluster && (rc = cluster_release(cluster, members)) == 0)
        rc = leave(cluster, members, &view);
    if (rc == 0 && !view.standing.membership.group.registers_id)
        rc = cluster_end_sentinels(cluster, members);
    if (rc == 0 && cluster->map)
        say_freed(cluster, view.address);
    else if (rc == 0 && had_cluster)
        say_dissolved(cluster, members, named);
    else if (rc == 0)
        cluster_say(cluster, "%s is in no cluster", view.address);
    return rc;
}
