/* Finds members whose addresses have changed, and writes the new addresses into the list.
 *
 * A member is missing if it did not reply, with its own id, to the last greeting at its listed address. While one is
 * missing, this sentinel probes the listed and the configured addresses. For a member that is listed by IP address it
 * also tries that member's port on the hosts that other sentinels connect from, and on the hosts of the slot map.
 * kvcore/topology/locator.h decides when a member has moved. Requests then go to the new address at once, so a majority
 * can agree on the corrected list even if all members have moved.
 *
 * A vote counts by the acceptor's id, so a wrong address cannot affect safety.
 */
#include "kvcore/topology/address.h"
#include "kvcore/topology/slot_map.h"
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>

enum { TICK_MS = 250, RETRY_MS = 2000, MAP_HOSTS_PER_GREETING = 16 };

/* A sentinel leaves its own address to the others, who are the ones that must reach it, unless there are none. */
static bool is_checked(const struct paxos *paxos, unsigned place)
{
    return paxos->members->list.count == 1 || paxos->members->ids[place] != paxos->acceptor.id;
}

static bool is_numeric(const char *address)
{
    return address[0] == '[' || address[strspn(address, "0123456789.")] == ':';
}

static void reset_if_outdated(struct paxos *paxos)
{
    struct paxos_locating *locating = &paxos->locating;
    if (locating->version == paxos->members->version)
        return;
    locating->version = paxos->members->version;
    locating->routes = paxos->members->list;
    locating->awaited = locating->missing = 0;
}

const struct sentinel_list *paxos_locate_routes(const struct paxos *paxos)
{
    const struct paxos_locating *locating = &paxos->locating;
    return locating->missing && locating->version == paxos->members->version ? &locating->routes
                                                                             : &paxos->members->list;
}

/* --- candidates --------------------------------------------------------------------------------------------------- */

void paxos_locate_try_host(struct paxos *paxos, struct bytes host)
{
    const struct sentinel_list *list = &paxos->members->list;
    char address[MEMBER_ADDRESS_BYTES];
    for (unsigned i = 0; i < list->count; i++) {
        if (!(paxos->locating.missing >> i & 1) || !is_numeric(list->addresses[i]))
            continue;
        snprintf(address, sizeof address, "%.*s%s", (int)host.len, host.data, strrchr(list->addresses[i], ':'));
        locator_add(&paxos->locating.locator, address, false, paxos->now_ms);
    }
}

/* Takes the map from this acceptor's own vote, because reading the register needs a majority. A large cluster is tried
 * in parts. */
static void try_slot_map_hosts(struct paxos *paxos)
{
    const struct paxos_vote *vote = paxos_acceptor_find(&paxos->acceptor, CLUSTER_REGISTER);
    struct slot_map *map;
    if (!vote || !vote->value.version || slot_map_decode(vote->value.bytes, &map) < 0)
        return;
    for (unsigned shards = 0, hosts = 0; shards < map->shard_count && hosts < MAP_HOSTS_PER_GREETING; shards++) {
        const char *at = map->shards[paxos->locating.next_shard++ % map->shard_count].addresses;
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
        locator_add(&paxos->locating.locator, list->addresses[i], false, paxos->now_ms);
}

/* --- greetings ---------------------------------------------------------------------------------------------------- */

void paxos_locate_greeting(struct paxos *paxos)
{
    struct paxos_locating *locating = &paxos->locating;
    const struct paxos_members *members = paxos->members;
    reset_if_outdated(paxos);
    if (paxos_members_find(members, paxos->acceptor.id) < 0)
        return;
    locating->missing = locating->awaited;
    for (unsigned i = 0; i < members->list.count; i++)
        locating->awaited |= (unsigned)is_checked(paxos, i) << i;
    if (members->list.count == 1)
        paxos_send(paxos, members->list.addresses[0], 0, &(struct paxos_message){.kind = PAXOS_HELLO});
    if (locating->missing)
        try_slot_map_hosts(paxos);
}

void paxos_locate_take(struct paxos *paxos, const struct paxos_message *reply)
{
    struct paxos_locating *locating = &paxos->locating;
    int place = paxos_address_find(&paxos->members->list, reply->address);
    reset_if_outdated(paxos);
    if (reply->acceptor == paxos->acceptor.id && reply->addressee == reply->acceptor)
        return; /* delivered internally, so it says nothing about the address */
    locator_report(&locating->locator, reply->address, reply->acceptor, paxos->now_ms);
    if (place < 0 || !(locating->awaited >> place & 1))
        return;
    if (reply->acceptor == paxos->members->ids[place]) {
        locating->awaited &= ~(1u << place);
        locating->missing &= ~(1u << place);
    } else if (!(locating->missing >> place & 1)) {
        locating->missing |= 1u << place;
        try_slot_map_hosts(paxos);
        paxos_wake(paxos);
    }
}

/* --- moves -------------------------------------------------------------------------------------------------------- */

/* A name is not replaced by a guessed address, since the name service may just be failing. */
static bool may_move(const struct paxos *paxos, const char *listed, const char *found)
{
    return is_numeric(listed) || paxos_address_find(&paxos->members->list, found) >= 0 ||
           paxos_address_find(&paxos->configured, found) >= 0;
}

/* A member whose address was taken over gets the vacated one, so that no address is listed twice. */
static void update_routes(struct paxos *paxos)
{
    const struct paxos_members *members = paxos->members;
    struct sentinel_list *routes = &paxos->locating.routes;
    *routes = members->list;
    for (unsigned i = 0; i < routes->count; i++) {
        const char *listed = members->list.addresses[i];
        const char *found = locator_find_moved(&paxos->locating.locator, members->ids[i], listed, paxos->now_ms);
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
    paxos->locating.retry_ms = paxos->now_ms + (rc < 0 ? RETRY_MS : TICK_MS);
}

void paxos_locate_tick(struct paxos *paxos)
{
    struct paxos_locating *locating = &paxos->locating;
    reset_if_outdated(paxos);
    paxos->registers.seeks_members = locating->missing;
    if (!locating->missing || !paxos_is_due(paxos, locating->tick_ms))
        return;
    locating->tick_ms = paxos->now_ms + TICK_MS;
    paxos_is_due(paxos, locating->tick_ms);
    add_list(paxos, &paxos->members->list);
    add_list(paxos, &locating->routes);
    add_list(paxos, &paxos->configured);
    for (const char *address; (address = locator_next_probe(&locating->locator, paxos->now_ms));)
        paxos_send(paxos, address, 0, &(struct paxos_message){.kind = PAXOS_HELLO});
    update_routes(paxos);
    if (!sentinel_list_equal(&locating->routes, &paxos->members->list) && paxos->now_ms >= locating->retry_ms)
        (void)paxos_change_begin_readdress(paxos, on_list_changed, paxos);
}
