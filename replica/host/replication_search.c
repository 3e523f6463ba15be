/* Sends the probes of peer_search.h, and applies its decisions to the membership and to a node that is joining. */
#include "kvcore/base/log.h"
#include "kvcore/net/resolver.h"
#include "kvcore/os/clock.h"
#include "kvcore/topology/register_value.h"
#include "replica/host/replication_internal.h"
#include "replica/member/empty_node.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    SEED_CHECK_RETRY_MS = 3000,
    LOST_MS = 3000,      /* time without a primary or, on a node without replicas, without a request from a sentinel */
    MAP_SEARCH_MS = 300, /* per shard; at this rate, the locator has room for shards of three members */
    PREFETCH_MS = 1000,
    ORIGINAL_TIMEOUT_MS = 4000, /* an original that is merely stalled must not count as stopped */
};

/* --- probes --- */

struct search_probe {
    struct replication *replication;
    char address[MEMBER_ADDRESS_BYTES];
};

/* A host may resolve its own name to loopback, so a probe of itself yields an address that its certificate lacks. */
static bool is_worth_probing(const struct replication *replication, const char *address)
{
    const struct shard_file *file = &replication->member.file;
    return !replication->options.login.tls ||
           member_address_may_replace(address, membership_address(&file->membership, file->node));
}

static void on_probe_reply(void *user, const struct kv_reply *reply)
{
    struct search_probe *probe = user;
    struct replication *replication = probe->replication;
    struct member_status status;
    bool is_valid = !reply->error && member_status_decode(kv_reply_bytes(reply), &status) == 0;
    if (is_valid && status.process == replication->member.process) {
        if (!replication->name[0] && !replication->member.in_shard)
            replication_keep_name(replication, probe->address);
        if (!is_worth_probing(replication, status.address))
            status.address[0] = '\0';
    }
    peer_search_report(&replication->search,
                       replication->member.in_shard ? replication->member.file.membership.shard : 0, probe->address,
                       is_valid ? &status : NULL, clock_now_ms());
    free(probe);
}

static void send_probes(struct replication *replication, int64_t now_ms)
{
    for (const char *address; (address = peer_search_next_probe(&replication->search, now_ms));) {
        struct search_probe *probe = malloc(sizeof *probe);
        if (!probe)
            return;
        probe->replication = replication;
        snprintf(probe->address, sizeof probe->address, "%s", address);
        if (replication_probe(replication, address, replication->member.in_shard, LOCATOR_PROBE_MS, on_probe_reply,
                              probe) < 0)
            free(probe);
    }
}

/* --- missing members --- */

static void on_missing_reply(void *user, const struct kv_reply *reply)
{
    struct replication *replication = user;
    struct member_status status;
    if (!reply->error && member_status_decode(kv_reply_bytes(reply), &status) == 0 &&
        status.empty_state == EMPTY_AWAITS_POLL)
        replication->member.poll.due_ms = 0;
}

/* An empty node at a member's address starts to serve unless it is polled soon. The polls themselves stay rare, because
 * one that is in flight delays the removal of a failed replica. */
static void probe_missing_members(struct replication *replication, int64_t now_ms)
{
    const struct member *member = &replication->member;
    const struct membership *membership = &member->file.membership;
    if (now_ms < replication->probe_ms || !empty_node_should_probe(member, now_ms))
        return;

    replication->probe_ms = now_ms + MISSING_MEMBER_PROBE_MS - SHARD_TICK_MS / 2;
    for (uint32_t i = 0; i < membership->config.count; i++) {
        uint64_t node = membership->config.members[i].node;
        if (node != member->file.node && membership->addresses[i][0] && !senders_find_node(&replication->senders, node))
            (void)replication_probe(replication, membership->addresses[i], false,
                                    (uint32_t)shard_scale_ms(&member->options.times, LOCATOR_PROBE_MS),
                                    on_missing_reply, replication);
    }
}

/* --- in a cluster --- */

/* Returns the addresses that the slot map lists for this node's shard, or "" if the node is not in a cluster. */
static const char *address_in_slot_map(const struct replication *replication)
{
    const struct slot_ownership *placement = &replication->engine->store.state.ownership;
    const struct map_shard *shard = placement->map ? slot_map_shard(placement->map, placement->number) : NULL;
    return shard ? shard->addresses : "";
}

/* A member normally finds its shard through the sentinels. If they have all moved too, only the slot map is left. */
static void search_map_if_lost(struct replication *replication, int64_t now_ms)
{
    if (member_has_primary(&replication->member, now_ms) || !address_in_slot_map(replication)[0])
        replication->lost_ms = now_ms + LOST_MS;
    if (now_ms < replication->lost_ms || !register_client_is_unreachable(&replication->member.register_client, now_ms))
        return;
    const struct slot_map *map = replication->engine->store.state.ownership.map;
    replication->lost_ms = now_ms + MAP_SEARCH_MS;
    peer_search_try_shard(&replication->search, &map->shards[replication->searched_shards++ % map->shard_count],
                          now_ms);
}

/* --- a cluster's node without replicas --- */

/* Returns this node's address in the slot map if it is the only node of its shard, or else NULL. */
static const char *single_node_address(const struct replication *replication)
{
    const char *recorded = address_in_slot_map(replication);
    return replication->member.in_shard || replication->is_joining || !recorded[0] || strchr(recorded, ' ') ? NULL
                                                                                                            : recorded;
}

static void ignore_reply(void *user, const struct kv_reply *reply) { (void)user, (void)reply; }

/* Like a member, sends its address with a read of the shard's register. The sentinels then probe that address, from
 * which this node learns its host (replication_search_request). */
static void report_address(struct replication *replication)
{
    const struct slot_ownership *ownership = &replication->engine->store.state.ownership;
    const struct sentinel_group *group = &ownership->map->group;
    struct register_request request = {.registers_id = group->registers_id, .node = replication_id(replication)};
    struct buf bytes = {0};
    replication->map_check.has_reported = true;
    if (replication->sentinel_group.registers_id == group->registers_id)
        group = &replication->sentinel_group;
    slot_map_shard_name(ownership->number, request.name);
    replication_announced_address(replication, NULL, request.address);
    int rc = register_request_encode(&bytes, &request);
    for (uint32_t i = 0; rc == 0 && i < group->sentinels.count; i++)
        (void)peers_call(&replication->peers, group->sentinels.addresses[i],
                         &(struct kv_request){.op = KV_OP_REGISTER, .value = buf_bytes(&bytes)}, REGISTER_TIMEOUT_MS,
                         ignore_reply, NULL);
    buf_close(&bytes);
}

static bool is_ip_address(const char *text)
{
    struct address address;
    struct resolver_result numeric;
    struct errmsg errmsg;
    return address_parse_host_port(text, &address, &errmsg) == 0 &&
           resolver_parse_numeric(address.host, address.port, &numeric);
}

static bool map_lists(const struct slot_map *map, const char *address)
{
    for (uint32_t i = 0; map && i < map->shard_count; i++) {
        const char *at = map->shards[i].addresses;
        for (size_t len; (len = strcspn(at, " ")); at += len + (at[len] == ' '))
            if (bytes_equal(bytes_make(at, len), bytes_of(address)))
                return true;
    }
    return false;
}

/* An outdated disk image whose original is down looks like a node that has moved, and no replica has the newer writes.
 * So a new IP address needs evidence that the cluster's addresses were reassigned. */
static bool may_move_to(const struct replication *replication, const char *address)
{
    return !is_ip_address(address) || replication->map_check.is_reused || map_lists(replication->start_map, address) ||
           map_lists(replication->engine->store.state.ownership.map, address);
}

static void warn_of_new_address(struct map_address_check *check, const char *address)
{
    if (!check->has_reported || check->has_warned)
        return;
    check->has_warned = true;
    log_warning("the slot map lists this shard at %s. If this node has moved, and does not run from an outdated disk "
                "image, run `kv cluster add %s`",
                check->address, address);
}

static void end_initial_check(struct replication *replication)
{
    replication->map_check.is_initial = false;
    role_hide_map(&replication->engine->store.role, false);
}

/* Handles the probe of the address that the slot map lists for this node, which has no replicas. Stops the node if
 * another process serves its shard there. With --restored=yes, the node keeps running, but does not pass the check. */
static void on_map_address_reply(void *user, const struct kv_reply *reply)
{
    struct replication *replication = user;
    struct map_address_check *check = &replication->map_check;
    const struct slot_ownership *ownership = &replication->engine->store.state.ownership;
    struct member_status status;
    struct errmsg errmsg;
    check->in_flight = false;

    /* The result is void if the slot map has changed the address meanwhile. */
    if (replication->on_closed || !single_node_address(replication) ||
        strcmp(single_node_address(replication), check->address) != 0)
        return;

    /* A process that is loading does not report its shard yet, and may turn out to be the original. */
    bool has_replied = !reply->error && member_status_decode(kv_reply_bytes(reply), &status) == 0;
    bool is_other = has_replied && status.process != replication->member.process;
    bool is_original =
        is_other && status.cluster == ownership->map->cluster && status.shard_number == ownership->number;
    check->awaits_load = is_other && status.is_loading;
    check->has_passed = !is_original && !check->awaits_load;
    if (check->has_passed)
        end_initial_check(replication);
    check->is_reused = is_other && !is_original && status.cluster == ownership->map->cluster;

    if (is_original && !replication->options.is_restored) {
        errmsg_set(&errmsg, -EEXIST,
                   "this shard is served by the node that is running at %s. One of the two data directories is a copy: "
                   "keep this one if it may have newer writes",
                   check->address);
        replication->server.on_error(replication->server.user, errmsg.text);
    }

    /* If no sentinel has polled this node for LOST_MS, it may have moved, so it reports its address. A host name at
     * which nothing replies is kept, because DNS may merely lag behind. */
    if (check->has_passed && clock_now_ms() >= replication->lost_ms &&
        (has_replied ? is_other : is_ip_address(check->address)))
        report_address(replication);
}

/* Probes each address that the slot map lists for this node once, and repeatedly while no sentinel polls it there. */
static void check_map_address(struct replication *replication, int64_t now_ms)
{
    struct map_address_check *check = &replication->map_check;
    const char *recorded = single_node_address(replication);
    check->is_initial &= recorded != NULL;
    if (!recorded || check->in_flight)
        return;
    if (strcmp(recorded, check->address) != 0) {
        *check = (struct map_address_check){0};
        snprintf(check->address, sizeof check->address, "%s", recorded);
        replication->lost_ms = now_ms + LOST_MS;
    }
    if (now_ms < check->due_ms || (check->has_passed && now_ms < replication->lost_ms))
        return;
    check->due_ms = now_ms + LOCATOR_PROBE_MS;
    check->in_flight =
        replication_probe(replication, recorded, false, ORIGINAL_TIMEOUT_MS, on_map_address_reply, replication) == 0;
}

/* --- the warning about replica-of --- */

static void on_seed_identified(void *user, uint64_t node, bool has_replied)
{
    struct replication *replication = user;
    if (node || replication->on_closed || !replication->member.in_shard)
        return;
    if (!has_replied && !member_has_primary(&replication->member, clock_now_ms()) &&
        replication->search.seed_count == 1)
        replication->seed_check_ms = clock_now_ms() + SEED_CHECK_RETRY_MS; /* a member may have moved there */
    else if (++replication->seeds_checked < replication->search.seed_count)
        replication->seed_check_ms = clock_now_ms();
    else if (has_replied || member_has_primary(&replication->member, clock_now_ms()))
        log_warning("this node belongs to a shard without %s: replica-of is ignored; `kv replicas` shows the members, "
                    "`kv replicaof none` leaves the shard",
                    replication->options.replica_of);
}

/* Checks one seed at a time, and warns if none of them leads to a member. */
static void check_seeds(struct replication *replication, int64_t now_ms)
{
    const char *seed = replication->search.seeds[replication->seeds_checked].address;
    if (!replication->seed_check_ms || now_ms < replication->seed_check_ms)
        return;
    replication->seed_check_ms = 0;
    if (!replication_has_member_at(replication, seed) &&
        strcmp(seed, replication->member.file.is_sub ? replication->member.file.source : "") != 0)
        (void)replication_identify(replication, seed, on_seed_identified, replication);
}

/* --- a node that is joining --- */

/* After an error, the next tick retries. */
static void on_bootstrapped(struct replication *replication, int rc, const struct status_request *notice)
{
    (void)notice;
    if (rc == 0)
        log_info("replica-of leads to this node itself (%s), and no shard was found: it is the first primary",
                 replication->search.seeds[0].address);
}

/* The primary records the address in the first request, so that request waits for the probe that finds the name. */
static bool awaits_name(const struct replication *replication)
{
    const struct peer_search *search = &replication->search;
    for (unsigned i = 0; !replication->name[0] && i < search->seed_count; i++)
        if (search->seeds[i].state == SEED_UNKNOWN && replication_needs_name(replication, search->seeds[i].address))
            return true;
    return false;
}

static void join_through_seeds(struct replication *replication, int64_t now_ms)
{
    struct errmsg errmsg = {0};
    const char *seed;
    enum join_action action = peer_search_join(&replication->search, now_ms, &seed);
    if (awaits_name(replication))
        return;
    if (action != JOIN_FOLLOW && suspension_is_polled_by_primary(&replication->suspension)) {
        action = JOIN_FOLLOW;
        seed = replication->suspension.polling_primary;
    }
    if (action == JOIN_FOLLOW) {
        if (!replication->primary_link || strcmp(seed, replication->member.file.source) != 0)
            (void)replication_join(replication, seed, false, false, &errmsg);
        replication->is_joining = replication->joins_by_seeds = true; /* after an error, the next tick retries */
    } else if (action == JOIN_WAIT) {
        replication_close_link(replication);
        role_set_blocked(
            &replication->engine->store.role,
            "the first node in replica-of is checking for an existing shard before it becomes the primary");
    } else if (replication->suspension.state == EMPTY_AWAITS_OPERATOR) {
        replication_close_link(replication);
        if (replication->engine->store.role.blocked_reason != replication->suspension.reason)
            log_warning("%s", replication->suspension.reason);
        role_set_blocked(&replication->engine->store.role, replication->suspension.reason);
    } else {
        replication_leave(replication, on_bootstrapped);
    }
}

int replication_join_seeds(struct replication *replication, struct errmsg *errmsg)
{
    int rc =
        replication_join(replication, replication->search.seeds[0].address, false, replication->options.is_sub, errmsg);
    replication->joins_by_seeds = !replication->options.is_sub;
    if (replication->joins_by_seeds && awaits_name(replication))
        replication_close_link(replication);
    return rc;
}

/* --- entry points --- */

void replication_search_start(struct replication *replication, bool is_member)
{
    const char *seeds = replication->options.replica_of;
    uint64_t node = is_member ? replication->member.file.node : replication_id(replication);
    peer_search_init(&replication->search, node, replication->member.process, seeds ? seeds : "", clock_now_ms());
    replication->lost_ms = clock_now_ms() + LOST_MS;
    replication->seed_check_ms = is_member && replication->search.seed_count ? clock_now_ms() : 0;
    if (is_member)
        replication_keep_name(replication, membership_address(&replication->member.file.membership, node));
    if (is_member || !single_node_address(replication))
        return;
    replication->start_map = slot_map_next(replication->engine->store.state.ownership.map);
    check_map_address(replication, clock_now_ms());
    replication->map_check.is_initial = replication->map_check.in_flight && !replication->options.is_restored;
}

static void prefetch_name(const char *text)
{
    struct address address;
    struct errmsg errmsg;
    if (text[0] && !is_ip_address(text) && address_parse_host_port(text, &address, &errmsg) == 0)
        resolver_prefetch(address.host);
}

/* A member may first connect to another member or to a sentinel in a failover, when DNS may be down. */
static void prefetch_names(struct replication *replication, int64_t now_ms)
{
    const struct membership *membership = &replication->member.file.membership;
    if (now_ms < replication->prefetch_due_ms)
        return;
    replication->prefetch_due_ms = now_ms + PREFETCH_MS;
    for (uint32_t i = 0; i < membership->config.count; i++)
        if (membership->config.members[i].node != replication_id(replication))
            prefetch_name(membership->addresses[i]);
    for (uint32_t i = 0; i < membership->group.sentinels.count; i++)
        prefetch_name(membership->group.sentinels.addresses[i]);
}

void replication_search_tick(struct replication *replication)
{
    int64_t now_ms = clock_now_ms();
    if (replication->member.in_shard)
        prefetch_names(replication, now_ms);
    if (engine_is_loading(replication->engine) || replication->member.identity.is_unverified)
        return;
    if (replication->is_joining && replication->joins_by_seeds)
        join_through_seeds(replication, now_ms);
    if (replication->member.in_shard)
        check_seeds(replication, now_ms);
    member_find_moved(&replication->member, &replication->search, now_ms);
    if (replication->member.in_shard)
        search_map_if_lost(replication, now_ms);
    check_map_address(replication, now_ms);
    send_probes(replication, now_ms);
    probe_missing_members(replication, now_ms);
}

void replication_search_request(struct replication *replication, const struct conn *conn,
                                const struct status_request *status_request)
{
    char address[MEMBER_ADDRESS_BYTES];
    const char *recorded = address_in_slot_map(replication);
    if (replication->member.in_shard && status_request->sender_address[0]) {
        memcpy(address, status_request->sender_address, sizeof address);
        replication_complete_address(conn, address);
        if (is_worth_probing(replication, address))
            peer_search_hint(&replication->search, address, clock_now_ms());
    }
    if (replication->member.in_shard || !recorded[0] ||
        status_request->invitation.registers_id != replication->engine->store.state.ownership.map->group.registers_id)
        return;
    replication->sentinel_group = status_request->invitation;
    if (!status_request->target_address[0] || strcmp(status_request->target_address, recorded) == 0) {
        replication->lost_ms = clock_now_ms() + LOST_MS;
        end_initial_check(replication); /* the listed address leads to this process */
    } else if (may_move_to(replication, status_request->target_address)) {
        peer_search_hint(&replication->search, status_request->target_address, clock_now_ms());
    } else {
        warn_of_new_address(&replication->map_check, status_request->target_address);
    }
}

const char *replication_new_address(struct replication *replication)
{
    const char *announce = replication->options.announce, *recorded = single_node_address(replication);
    if (!recorded || !replication->map_check.has_passed || strcmp(recorded, replication->map_check.address) != 0)
        return NULL;
    return announce && announce[0] ? announce : peer_search_find_self(&replication->search, recorded, clock_now_ms());
}
