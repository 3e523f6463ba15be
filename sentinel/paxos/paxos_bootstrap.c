/* How a sentinel comes by its list of members. It greets the others every PAXOS_GREETING_MS, and both sides take the
 * newer list. A sentinel that is no member greets the configured addresses too, and so finds out its own.
 *
 * A sentinel without a list takes the first that it is told. If all configured sentinels answer one greeting without a
 * list, it founds the registers. All must answer, since a majority of empty disks could be sentinels that were replaced
 * while the registers live on. Several may found at once: they make the same list of the same answers.
 */
#include "sentinel/paxos/paxos_internal.h"

enum { REPEAT_MS = 100 }; /* while there is no list */

static void greet(struct paxos *paxos, const char *address, uint64_t addressee)
{
    struct paxos_message hello = {.kind = PAXOS_HELLO, .tag = paxos->founding.tag};
    paxos_send(paxos, address, addressee, &hello);
}

static void greet_all(struct paxos *paxos)
{
    const struct paxos_members *members = paxos->members;
    bool is_member = paxos_members_find(members, paxos->acceptor.id) >= 0;
    for (unsigned i = 0; i < members->list.count; i++)
        if (members->ids[i] != paxos->acceptor.id)
            greet(paxos, members->list.addresses[i], members->ids[i]);
    for (unsigned i = 0; !is_member && i < paxos->configured.count; i++)
        if (paxos_address_find(&members->list, paxos->configured.addresses[i]) < 0)
            greet(paxos, paxos->configured.addresses[i], 0);
}

/* Do the answers so far allow the founding? If not, `errmsg` says why. */
static bool may_found(const struct paxos *paxos, struct errmsg *errmsg)
{
    const struct paxos_founding *founding = &paxos->founding;
    const struct sentinel_list *list = &paxos->configured;
    unsigned silent = 0, different = 0, twins = 0, own = 0;
    int refuser = -1;
    uint64_t configured = paxos_addresses_hash(list);
    for (unsigned i = 0; i < list->count; i++) {
        silent |= (unsigned)!founding->ids[i] << i;
        if (!founding->ids[i] && founding->refusals[i][0])
            refuser = (int)i;
        different |= (unsigned)(founding->ids[i] && founding->configured[i] != configured) << i;
        own |= founding->ids[i] == paxos->acceptor.id;
        for (unsigned other = 0; other < i; other++)
            if (founding->ids[i] && founding->ids[other] == founding->ids[i])
                twins = 1u << i | 1u << other;
    }
    errmsg->text[0] = '\0';
    if (different) {
        errmsg_append(errmsg, "`sentinels` must name the same addresses everywhere, spelt alike, and differs at ");
        paxos_words_list(errmsg, list, different, " and ");
    } else if (twins) {
        paxos_words_list(errmsg, list, twins, " and ");
        errmsg_append(errmsg, " are the same sentinel: name it once in `sentinels`");
    } else if (refuser >= 0) {
        errmsg_append(errmsg, "%s refuses: %s; compare `password`, `sentinels` and the certificates",
                      list->addresses[refuser], founding->refusals[refuser]);
    } else if (silent) {
        errmsg_append(errmsg, "the first start needs all sentinels: start ");
        paxos_words_list(errmsg, list, silent, " and ");
    } else if (!own) {
        errmsg_append(errmsg, "no address in `sentinels` leads to this sentinel: add its own");
    }
    return !errmsg->text[0];
}

void paxos_founding_take(struct paxos *paxos, const struct paxos_message *answer)
{
    struct paxos_founding *founding = &paxos->founding;
    struct paxos_members members;
    struct errmsg obstacle;
    if (answer->acceptor == paxos->acceptor.id)
        memcpy(founding->own_address, answer->address, sizeof founding->own_address);
    int place = paxos_address_find(&paxos->configured, answer->address);
    if (paxos->members->registers_id || answer->tag != founding->tag || place < 0)
        return;
    founding->ids[place] = answer->acceptor;
    founding->configured[place] = answer->configured;
    if (!may_found(paxos, &obstacle))
        return;
    paxos_members_found(&paxos->configured, founding->ids, &members);
    paxos_learn(paxos, &members);
}

static void begin_greeting(struct paxos *paxos)
{
    struct paxos_founding *founding = &paxos->founding;
    founding->tag = paxos_random(paxos);
    founding->begin_ms = paxos->now_ms + PAXOS_GREETING_MS;
    founding->repeat_ms = paxos->now_ms + REPEAT_MS;
    memset(founding->ids, 0, sizeof founding->ids);
    memset(founding->refusals, 0, sizeof founding->refusals);
    paxos_acceptor_retry(&paxos->acceptor);
    paxos_locate_greeting(paxos);
    greet_all(paxos);
}

/* Those who have answered are asked again too: one of them may have got a list since. */
static void repeat_greeting(struct paxos *paxos)
{
    may_found(paxos, &paxos->founding.obstacle);
    paxos->founding.repeat_ms = paxos->now_ms + REPEAT_MS;
    greet_all(paxos);
}

void paxos_founding_tick(struct paxos *paxos)
{
    const struct paxos_founding *founding = &paxos->founding;
    bool has_list = paxos->members->registers_id != 0;
    if (paxos->now_ms >= founding->begin_ms)
        begin_greeting(paxos);
    else if (!has_list && paxos->now_ms >= founding->repeat_ms)
        repeat_greeting(paxos);
    paxos_is_due(paxos, has_list ? founding->begin_ms : founding->repeat_ms);
}
