/* Sends the probes of peer_search.h, and applies its decisions to the roster and to a node that is joining. */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/clock.h"
#include "replica/host/replication_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    SEED_CHECK_RETRY_MS = 3000,
    LOST_MS = 3000, /* without a primary, or for a node without replicas, without a request from a sentinel */
};

/* --- probes ------------------------------------------------------------------------------------------------------- */

struct probe {
    struct membership *membership;
    char address[MEMBER_ADDRESS_BYTES];
};

int membership_probe(struct membership *membership, const char *address, bool sends_address, uint32_t timeout_ms,
                     peers_on_reply *on_reply, void *user)
{
    struct question question = {0};
    struct buf bytes = {0};
    if (sends_address)
        membership_announce(membership, NULL, question.sender_address);
    int rc = question_encode(&bytes, &question);
    const struct kv_request request = {.op = KV_OP_MEMBER, .value = buf_bytes(&bytes)};
    if (rc == 0)
        rc = peers_call(&membership->peers, address, &request, timeout_ms, on_reply, user);
    buf_close(&bytes);
    return rc;
}

static void on_probe_reply(void *user, const struct kv_reply *reply)
{
    struct probe *probe = user;
    struct membership *membership = probe->membership;
    struct standing standing;
    bool is_valid = !reply->error && standing_decode(kv_reply_bytes(reply), &standing) == 0;
    peer_search_report(&membership->search, membership->member.in_shard ? membership->member.file.roster.shard : 0,
                       probe->address, is_valid ? &standing : NULL, clock_now_ms());
    free(probe);
}

static void send_probes(struct membership *membership, int64_t now_ms)
{
    for (const char *address; (address = peer_search_next_probe(&membership->search, now_ms));) {
        struct probe *probe = malloc(sizeof *probe);
        if (!probe)
            return;
        probe->membership = membership;
        snprintf(probe->address, sizeof probe->address, "%s", address);
        if (membership_probe(membership, address, membership->member.in_shard, LOCATOR_PROBE_MS, on_probe_reply,
                             probe) < 0)
            free(probe);
    }
}

/* --- in a cluster ------------------------------------------------------------------------------------------------- */

/* The address under which the slot map lists this node's shard; "": the node is in no cluster. */
static const char *address_in_slot_map(const struct membership *membership)
{
    const struct placement *placement = &membership->engine->store.state.placement;
    const struct map_shard *shard = placement->map ? slot_map_shard(placement->map, placement->number) : NULL;
    return shard ? shard->addresses : "";
}

static void scan_if_lost(struct membership *membership, int64_t now_ms)
{
    if (member_has_primary(&membership->member, clock_now_ms()) || !address_in_slot_map(membership)[0])
        membership->scan_ms = now_ms + LOST_MS;
    if (now_ms < membership->scan_ms)
        return;
    membership->scan_ms = now_ms + LOCATOR_PROBE_MS;
    peer_search_scan(&membership->search, membership->engine->store.state.placement.map, membership->member.in_shard,
                     &membership->scan_cursor, now_ms);
}

/* --- the warning about replica-of --------------------------------------------------------------------------------- */

static void on_seed_identified(void *user, uint64_t node, bool has_replied)
{
    struct membership *membership = user;
    if (node || membership->on_closed || !membership->member.in_shard)
        return;
    if (!has_replied && !member_has_primary(&membership->member, clock_now_ms()) && membership->search.seed_count == 1)
        membership->seed_check_ms = clock_now_ms() + SEED_CHECK_RETRY_MS; /* a member may have moved there */
    else if (++membership->seeds_checked < membership->search.seed_count)
        membership->seed_check_ms = clock_now_ms();
    else if (has_replied || member_has_primary(&membership->member, clock_now_ms()))
        log_warning("this node belongs to a shard without %s: replica-of does not count; `kv replicas` shows the "
                    "members, `kv replicaof none` leaves them",
                    membership->options.replica_of);
}

/* Checks one seed at a time, and warns if none of them leads to a member. */
static void check_seeds(struct membership *membership, int64_t now_ms)
{
    const char *seed = membership->search.seeds[membership->seeds_checked].address;
    if (!membership->seed_check_ms || now_ms < membership->seed_check_ms)
        return;
    membership->seed_check_ms = 0;
    if (!membership_is_at(membership, seed) &&
        strcmp(seed, membership->member.file.is_sub ? membership->member.file.source : "") != 0)
        (void)member_identify(membership, seed, on_seed_identified, membership);
}

/* --- a node that is joining --------------------------------------------------------------------------------------- */

static void join_through_seeds(struct membership *membership, int64_t now_ms)
{
    struct errmsg errmsg = {0};
    const char *seed;
    enum join_action action = peer_search_join(&membership->search, now_ms, &seed);
    if (action != JOIN_FOLLOW && membership_is_called_by_primary(membership)) {
        action = JOIN_FOLLOW;
        seed = membership->calling_primary;
    }
    if (action == JOIN_FOLLOW) {
        if (!membership->upstream || strcmp(seed, membership->member.file.source) != 0)
            (void)membership_join(membership, seed, false, false, &errmsg);
        membership->joins = membership->joins_by_seeds = true; /* after an error, the next tick retries */
    } else if (action == JOIN_WAIT) {
        membership_stop_following(membership);
        membership->engine->store.hindrance = "replica-of names this node first; it is checking for an existing shard";
    } else if (membership_leave(membership) == 0) {
        log_info("replica-of leads to this node itself (%s), and no shard was found: it is the first primary",
                 membership->search.seeds[0].address);
    }
}

int membership_join_seeds(struct membership *membership, struct errmsg *errmsg)
{
    int rc =
        membership_join(membership, membership->search.seeds[0].address, false, membership->options.is_sub, errmsg);
    membership->joins_by_seeds = !membership->options.is_sub;
    return rc;
}

/* --- entry points ------------------------------------------------------------------------------------------------- */

void membership_search_start(struct membership *membership, bool is_member)
{
    const char *seeds = membership->options.replica_of;
    uint64_t node = is_member ? membership->member.file.node : membership_id(membership);
    peer_search_init(&membership->search, node, membership->member.process, seeds ? seeds : "", clock_now_ms());
    membership->scan_ms = clock_now_ms() + LOST_MS;
    membership->seed_check_ms = is_member && membership->search.seed_count ? clock_now_ms() : 0;
}

void membership_search_tick(struct membership *membership)
{
    int64_t now_ms = clock_now_ms();
    if (engine_is_loading(membership->engine) || membership->member.identity.is_unverified)
        return;
    if (membership->joins && membership->joins_by_seeds)
        join_through_seeds(membership, now_ms);
    if (membership->member.in_shard)
        check_seeds(membership, now_ms);
    member_find_moved(&membership->member, &membership->search, now_ms);
    scan_if_lost(membership, now_ms);
    send_probes(membership, now_ms);
}

void membership_search_request(struct membership *membership, const struct conn *conn, const struct question *question)
{
    char address[ROSTER_ADDRESS_BYTES];
    const char *recorded = address_in_slot_map(membership);
    if (membership->member.in_shard && question->sender_address[0]) {
        memcpy(address, question->sender_address, sizeof address);
        membership_complete_address(conn, address);
        peer_search_hint(&membership->search, address, clock_now_ms());
    }
    if (membership->member.in_shard || !recorded[0] ||
        question->offer.registers_id != membership->engine->store.state.placement.map->home.registers_id)
        return;
    membership->offered_home = question->offer;
    if (!question->target_address[0] || strcmp(question->target_address, recorded) == 0)
        membership->scan_ms = clock_now_ms() + LOST_MS;
    else
        peer_search_hint(&membership->search, question->target_address, clock_now_ms());
}

const char *membership_moved_in_cluster(struct membership *membership)
{
    const char *announce = membership->options.announce, *recorded = address_in_slot_map(membership);
    if (membership->member.in_shard || membership->joins || !recorded[0] || strchr(recorded, ' '))
        return NULL;
    return announce && announce[0] ? announce : peer_search_find_self(&membership->search, recorded, clock_now_ms());
}
