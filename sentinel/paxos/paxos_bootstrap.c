/* Creates the first member list and propagates later ones. Every PAXOS_PING_MS a sentinel pings the other members, and
 * both sides adopt the newer list. A non-member also pings the configured addresses, and so learns its own address.
 *
 * A sentinel without a list adopts the first one it receives. If all configured sentinels reply to one round of pings
 * without a list, it bootstraps the registers. A majority is not enough: sentinels with empty disks could be
 * replacements in a group whose registers still exist. Concurrent bootstraps are safe, because the same replies produce
 * the same list.
 */
#include "sentinel/paxos/paxos_internal.h"

enum { REPEAT_MS = 100 }; /* ping interval while there is no list */

static void ping(struct paxos *paxos, const char *address, uint64_t addressee)
{
    struct paxos_message hello = {.kind = PAXOS_HELLO, .tag = paxos->bootstrap.tag};
    paxos_send(paxos, address, addressee, &hello);
}

static void ping_all(struct paxos *paxos)
{
    const struct paxos_members *members = paxos->members;
    bool is_member = paxos_members_find(members, paxos->acceptor.id) >= 0;
    for (unsigned i = 0; i < members->list.count; i++)
        if (members->ids[i] != paxos->acceptor.id)
            ping(paxos, members->list.addresses[i], members->ids[i]);
    for (unsigned i = 0; !is_member && i < paxos->configured.count; i++)
        if (paxos_address_find(&members->list, paxos->configured.addresses[i]) < 0)
            ping(paxos, paxos->configured.addresses[i], 0);
}

/* Returns whether the replies so far allow a bootstrap. If not, sets `errmsg` to the reason. */
static bool can_bootstrap(const struct paxos *paxos, struct errmsg *errmsg)
{
    const struct paxos_bootstrap *bootstrap = &paxos->bootstrap;
    const struct sentinel_list *list = &paxos->configured;
    unsigned unresponsive = 0, different = 0, duplicates = 0, own = 0;
    int rejecting = -1;
    uint64_t configured = paxos_addresses_hash(list);

    /* Concurrent bootstraps must produce the same list. All sentinels must therefore reply, have the same setting, and
     * appear once. */
    for (unsigned i = 0; i < list->count; i++) {
        if (!bootstrap->ids[i])
            unresponsive |= 1u << i;
        if (!bootstrap->ids[i] && bootstrap->rejections[i][0])
            rejecting = (int)i;
        different |= (unsigned)(bootstrap->ids[i] && bootstrap->configured[i] != configured) << i;
        own |= bootstrap->ids[i] == paxos->acceptor.id;
        for (unsigned other = 0; other < i; other++)
            if (bootstrap->ids[i] && bootstrap->ids[other] == bootstrap->ids[i])
                duplicates = 1u << i | 1u << other;
    }

    /* Errors in the settings come first, because starting the missing sentinels would not resolve them. */
    errmsg->text[0] = '\0';
    if (different) {
        errmsg_append(
            errmsg, "`sentinels` must list the same addresses, spelled identically, on all sentinels, but differs at ");
        paxos_errors_append_list(errmsg, list, different, " and ");
    } else if (duplicates) {
        paxos_errors_append_list(errmsg, list, duplicates, " and ");
        errmsg_append(errmsg, " are the same sentinel: list it once in `sentinels`");
    } else if (rejecting >= 0) {
        errmsg_append(errmsg, "%s replied: %s; compare `password`, `sentinels` and the certificates",
                      list->addresses[rejecting], bootstrap->rejections[rejecting]);
    } else if (unresponsive) {
        errmsg_append(errmsg, "the first start needs all sentinels: start ");
        paxos_errors_append_list(errmsg, list, unresponsive, " and ");
    } else if (!own) {
        errmsg_append(errmsg, "no address in `sentinels` leads to this sentinel: add its own");
    }
    return !errmsg->text[0];
}

void paxos_bootstrap_handle_reply(struct paxos *paxos, const struct paxos_message *reply)
{
    struct paxos_bootstrap *bootstrap = &paxos->bootstrap;
    struct paxos_members members;
    struct errmsg blocked_reason;
    if (reply->acceptor == paxos->acceptor.id)
        memcpy(bootstrap->own_address, reply->address, sizeof bootstrap->own_address);
    int index = paxos_address_find(&paxos->configured, reply->address);
    if (paxos->members->registers_id || reply->tag != bootstrap->tag || index < 0)
        return;
    bootstrap->ids[index] = reply->acceptor;
    bootstrap->configured[index] = reply->configured;
    if (!can_bootstrap(paxos, &blocked_reason))
        return;
    paxos_members_bootstrap(&paxos->configured, bootstrap->ids, &members);
    paxos_learn(paxos, &members);
}

static void start_ping_round(struct paxos *paxos)
{
    struct paxos_bootstrap *bootstrap = &paxos->bootstrap;
    bootstrap->tag = paxos_random(paxos);
    bootstrap->begin_ms = paxos->now_ms + PAXOS_PING_MS;
    bootstrap->repeat_ms = paxos->now_ms + REPEAT_MS;
    memset(bootstrap->ids, 0, sizeof bootstrap->ids);
    memset(bootstrap->rejections, 0, sizeof bootstrap->rejections);
    paxos_acceptor_retry(&paxos->acceptor);
    paxos_clone_start_round(paxos);
    paxos_locate_start_round(paxos);
    ping_all(paxos);
}

/* Also pings the sentinels that have already replied, because one of them may have received a list since. */
static void repeat_ping_round(struct paxos *paxos)
{
    can_bootstrap(paxos, &paxos->bootstrap.blocked_reason);
    paxos->bootstrap.repeat_ms = paxos->now_ms + REPEAT_MS;
    ping_all(paxos);
}

void paxos_bootstrap_tick(struct paxos *paxos)
{
    const struct paxos_bootstrap *bootstrap = &paxos->bootstrap;
    bool has_list = paxos->members->registers_id != 0;
    if (paxos->now_ms >= bootstrap->begin_ms)
        start_ping_round(paxos);
    else if (!has_list && paxos->now_ms >= bootstrap->repeat_ms)
        repeat_ping_round(paxos);
    paxos_is_due(paxos, has_list ? bootstrap->begin_ms : bootstrap->repeat_ms);
}
