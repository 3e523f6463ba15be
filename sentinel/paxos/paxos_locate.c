/* Finds members whose addresses have changed, and writes the new addresses into the member list.
 *
 * A member is missing if it did not reply with its own id to the last ping at its listed address. While a member is
 * missing, this sentinel probes the listed and the configured addresses. For a member that is listed by IP address, it
 * also tries that member's port on the hosts that other sentinels connect from, and on the hosts in the slot map.
 * kvcore/topology/locator.h decides when a member has moved. Requests then go to the new address immediately, so a
 * majority can agree on the corrected list even if all members have moved.
 *
 * Votes are counted by acceptor id, so a wrong address cannot affect safety.
 */
#include "kvcore/topology/address.h"
#include "kvcore/topology/slot_map.h"
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>

enum { TICK_MS = 250, RETRY_MS = 2000, MAP_HOSTS_PER_PING = 16 };

/* A sentinel checks its own address only if it is the sole member. Otherwise the other members check it, because they
 * are the ones that must reach it. */
static bool is_checked(const struct paxos *paxos, unsigned index)
{
    return paxos->members->list.count == 1 || paxos->members->ids[index] != paxos->acceptor.id;
}

static bool is_numeric(const char *address)
{
    return address[0] == '[' || address[strspn(address, "0123456789.")] == ':';
}

static void reset_if_outdated(struct paxos *paxos)
{
    struct paxos_search *search = &paxos->search;
    if (search->version == paxos->members->version)
        return;
    search->version = paxos->members->version;
    search->routes = paxos->members->list;
    search->awaited = search->missing = 0;
}

/* --- candidates --------------------------------------------------------------------------------------------------- */

void paxos_locate_try_host(struct paxos *paxos, struct bytes host)
{
    const struct sentinel_list *list = &paxos->members->list;
    char address[MEMBER_ADDRESS_BYTES];
    for (unsigned i = 0; i < list->count; i++) {
        if (!(paxos->search.missing >> i & 1) || !is_numeric(list->addresses[i]))
            continue;
        snprintf(address, sizeof address, "%.*s%s", (int)host.len, host.data, strrchr(list->addresses[i], ':'));
        locator_add(&paxos->search.locator, address, false, paxos->now_ms);
    }
}

/* Takes the slot map from the local acceptor's vote, because reading the register needs a majority. The hosts of a
 * large cluster are tried in batches. */
static void try_slot_map_hosts(struct paxos *paxos)
{
    const struct paxos_vote *vote = paxos_acceptor_find(&paxos->acceptor, CLUSTER_REGISTER);
    struct slot_map *map;
    if (!vote || !vote->value.version || slot_map_decode(vote->value.bytes, &map) < 0)
        return;
    for (unsigned shards = 0, hosts = 0; shards < map->shard_count && hosts < MAP_HOSTS_PER_PING; shards++) {
        const char *at = map->shards[paxos->search.next_shard++ % map->shard_count].addresses;
        for (size_t len; (len = strcspn(at, " ")); at += len + (at[len] == ' '), hosts++) {
            const char *colon = memrchr(at, ':', len);
            if (colon)
                paxos_locate_try_host(paxos, bytes_make(at, (size_t)(colon - at)));
        }
    }
    slot_map_free(map);
}

static void add_list(struct paxos *paxos, const struct sentinel_list *list)
{
    for (unsigned i = 0; i < list->count; i++)
        locator_add(&paxos->search.locator, list->addresses[i], false, paxos->now_ms);
}

/* --- pings --- */

void paxos_locate_start_round(struct paxos *paxos)
{
    struct paxos_search *search = &paxos->search;
    const struct paxos_members *members = paxos->members;
    reset_if_outdated(paxos);
    if (paxos_members_find(members, paxos->acceptor.id) < 0)
        return;
    search->missing = search->awaited;
    for (unsigned i = 0; i < members->list.count; i++)
        search->awaited |= (unsigned)is_checked(paxos, i) << i;
    if (members->list.count == 1)
        paxos_send(paxos, members->list.addresses[0], 0, &(struct paxos_message){.kind = PAXOS_HELLO});
    if (search->missing)
        try_slot_map_hosts(paxos);
}

void paxos_locate_handle_reply(struct paxos *paxos, const struct paxos_message *reply)
{
    struct paxos_search *search = &paxos->search;
    int index = paxos_address_find(&paxos->members->list, reply->address);
    reset_if_outdated(paxos);
    if (paxos_is_internal_reply(paxos, reply))
        return;
    locator_report(&search->locator, reply->address, reply->acceptor, paxos->now_ms);
    if (index < 0 || !(search->awaited >> index & 1))
        return;
    if (reply->acceptor == paxos->members->ids[index]) {
        search->awaited &= ~(1u << index);
        search->missing &= ~(1u << index);
    } else if (!(search->missing >> index & 1)) {
        search->missing |= 1u << index;
        try_slot_map_hosts(paxos);
        paxos_wake(paxos);
    }
}

/* --- address changes --- */

/* A host name is never replaced by a guessed address, because DNS may only be failing temporarily. */
static bool may_move(const struct paxos *paxos, const char *listed, const char *found)
{
    return is_numeric(listed) || paxos_address_find(&paxos->members->list, found) >= 0 ||
           paxos_address_find(&paxos->configured, found) >= 0;
}

/* A member whose address another member has taken over gets the vacated address, so that no address is listed twice. */
static void update_routes(struct paxos *paxos)
{
    const struct paxos_members *members = paxos->members;
    struct sentinel_list *routes = &paxos->search.routes;
    *routes = members->list;
    for (unsigned i = 0; i < routes->count; i++) {
        const char *listed = members->list.addresses[i];
        const char *found = locator_find_moved(&paxos->search.locator, members->ids[i], listed, paxos->now_ms);
        if (!found || !is_checked(paxos, i) || !may_move(paxos, listed, found))
            continue;
        int displaced = paxos_address_find(routes, found);
        if (displaced >= 0)
            memmove(routes->addresses[displaced], routes->addresses[i], MEMBER_ADDRESS_BYTES);
        snprintf(routes->addresses[i], MEMBER_ADDRESS_BYTES, "%s", found);
    }
}

static void on_list_changed(void *user, int rc, const char *text)
{
    struct paxos *paxos = user;
    (void)text;
    paxos->search.retry_ms = paxos->now_ms + (rc < 0 ? RETRY_MS : TICK_MS);
}

void paxos_locate_tick(struct paxos *paxos)
{
    struct paxos_search *search = &paxos->search;
    reset_if_outdated(paxos);
    paxos->registers.has_missing_members = search->missing;
    if (!search->missing || !paxos_is_due(paxos, search->tick_ms))
        return;
    search->tick_ms = paxos->now_ms + TICK_MS;
    paxos_is_due(paxos, search->tick_ms);
    add_list(paxos, &paxos->members->list);
    add_list(paxos, &search->routes);
    add_list(paxos, &paxos->configured);
    for (const char *address; (address = locator_next_probe(&search->locator, paxos->now_ms));)
        paxos_send(paxos, address, 0, &(struct paxos_message){.kind = PAXOS_HELLO});
    update_routes(paxos);
    if (!sentinel_list_equal(&search->routes, &paxos->members->list) && paxos->now_ms >= search->retry_ms)
        (void)paxos_reconfig_begin_readdress(paxos, on_list_changed, paxos);
}
