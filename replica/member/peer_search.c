#include "replica/member/peer_search.h"

#include <stdio.h>
#include <string.h>

void peer_search_init(struct peer_search *search, uint64_t node, uint64_t process, const char *seeds, int64_t now_ms)
{
    *search = (struct peer_search){.node = node, .process = process, .started_ms = now_ms, .complete_ms = now_ms};
    while (*seeds && search->seed_count < ADDRESS_NODES_MAX) {
        size_t len = strcspn(seeds, ",");
        snprintf(search->seeds[search->seed_count++].address, MEMBER_ADDRESS_BYTES, "%.*s", (int)len, seeds);
        seeds += len + (seeds[len] == ',');
    }
}

static void activate(struct peer_search *search, int64_t now_ms)
{
    search->active_until_ms = now_ms + LOCATOR_EXPIRY_MS;
}

static bool is_active(const struct peer_search *search, int64_t now_ms) { return now_ms < search->active_until_ms; }

static void add_members(struct peer_search *search, const struct membership *membership, int64_t now_ms)
{
    for (uint32_t i = 0; i < membership->config.count; i++)
        locator_add(&search->locator, membership->addresses[i], false, now_ms);
}

static void add_seeds(struct peer_search *search, int64_t now_ms)
{
    for (unsigned i = 0; i < search->seed_count; i++)
        locator_add(&search->locator, search->seeds[i].address, true, now_ms);
}

void peer_search_tick(struct peer_search *search, const struct membership *membership, bool is_complete, int64_t now_ms)
{
    if (is_complete)
        search->complete_ms = now_ms;
    if (now_ms - search->complete_ms >= PEER_SEARCH_DELAY_MS)
        activate(search, now_ms);
    if (!is_active(search, now_ms))
        return;
    add_members(search, membership, now_ms);
    add_seeds(search, now_ms);
}

/* Only a new address starts a search. Otherwise two members would keep each other searching with their probes. */
void peer_search_hint(struct peer_search *search, const char *address, int64_t now_ms)
{
    if (locator_add(&search->locator, address, false, now_ms))
        activate(search, now_ms);
}

void peer_search_try_shard(struct peer_search *search, const struct map_shard *shard, int64_t now_ms)
{
    char address[MEMBER_ADDRESS_BYTES];
    const char *at = shard->addresses;
    activate(search, now_ms);
    for (size_t len; (len = strcspn(at, " ")); at += len + (at[len] == ' ')) {
        snprintf(address, sizeof address, "%.*s", (int)len, at);
        locator_add(&search->locator, address, true, now_ms);
    }
}

const char *peer_search_next_probe(struct peer_search *search, int64_t now_ms)
{
    return is_active(search, now_ms) ? locator_next_probe(&search->locator, now_ms) : NULL;
}

static enum seed_state seed_state_of(const struct peer_search *search, const struct member_status *reply)
{
    if (!reply)
        return SEED_NO_SHARD;
    if (reply->process == search->process)
        return SEED_SELF;
    if (reply->membership.shard)
        return SEED_IN_SHARD;
    return reply->is_loading ? SEED_LOADING : SEED_NO_SHARD;
}

void peer_search_report(struct peer_search *search, uint64_t shard, const char *address,
                        const struct member_status *reply, int64_t now_ms)
{
    enum seed_state state = seed_state_of(search, reply);
    bool is_member = reply && shard && reply->membership.shard == shard;
    for (unsigned i = 0; i < search->seed_count; i++)
        if (strcmp(search->seeds[i].address, address) == 0)
            search->seeds[i].state = state;
    locator_report(&search->locator, address, is_member ? reply->node : state == SEED_SELF ? search->node : 0, now_ms);
    if (!is_member)
        return;
    locator_add(&search->locator, reply->address, false, now_ms);
    add_members(search, &reply->membership, now_ms);
}

bool peer_search_correct(struct peer_search *search, struct membership *membership, uint32_t index, int64_t now_ms)
{
    const struct shard_member *member = &membership->config.members[index];
    const char *moved = is_active(search, now_ms)
                            ? locator_find_moved(&search->locator, member->node, membership->addresses[index], now_ms)
                            : NULL;
    if (!moved)
        return false;
    (void)membership_set_address(membership, member->node, member->incarnation, moved);
    return true;
}

enum join_action peer_search_join(struct peer_search *search, int64_t now_ms, const char **ret_seed)
{
    bool must_wait = now_ms - search->started_ms < PEER_SEARCH_BOOTSTRAP_MS;
    activate(search, now_ms);
    add_seeds(search, now_ms);
    for (const struct seed *seed = search->seeds; seed < search->seeds + search->seed_count; seed++) {
        must_wait |= seed->state == SEED_UNKNOWN || seed->state == SEED_LOADING;
        if (seed->state == SEED_IN_SHARD) {
            *ret_seed = seed->address;
            return JOIN_FOLLOW;
        }
    }
    if (search->seeds[0].state == SEED_SELF)
        return must_wait ? JOIN_WAIT : JOIN_BOOTSTRAP;
    *ret_seed = search->seeds[0].address;
    return JOIN_FOLLOW;
}

/* The result outlasts the search, because the sentinels may be unavailable for longer. */
const char *peer_search_find_self(struct peer_search *search, const char *recorded, int64_t now_ms)
{
    if (is_active(search, now_ms)) {
        locator_add(&search->locator, recorded, false, now_ms);
        const char *moved = locator_find_moved(&search->locator, search->node, recorded, now_ms);
        if (moved) {
            snprintf(search->moved_from, sizeof search->moved_from, "%s", recorded);
            snprintf(search->moved_to, sizeof search->moved_to, "%s", moved);
        }
    }
    if (strcmp(search->moved_from, recorded) != 0 || locator_id_at(&search->locator, recorded, now_ms) == search->node)
        search->moved_from[0] = '\0';
    return search->moved_from[0] ? search->moved_to : NULL;
}
