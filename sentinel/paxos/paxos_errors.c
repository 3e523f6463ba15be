/* Says what is wrong with the built-in registers, and what to do about it. */
#include "sentinel/paxos/paxos_internal.h"

void paxos_words_list(struct errmsg *errmsg, const struct sentinel_list *list, unsigned places, const char *joint)
{
    for (unsigned i = 0, told = 0; i < list->count; i++)
        if (places >> i & 1)
            errmsg_append(errmsg, "%s%s", told++ ? joint : "", list->addresses[i]);
}

/* The members whose last answer has come since this serial, with this verdict. */
static unsigned answered(const struct paxos *paxos, uint64_t serial, enum paxos_verdict verdict)
{
    unsigned places = 0;
    for (unsigned i = 0; i < paxos->members->list.count; i++)
        places |= (unsigned)(paxos->contacts[i].serial >= serial && paxos->contacts[i].verdict == verdict) << i;
    return places;
}

static void advise(struct errmsg *errmsg, const char **joint, const char *advice, const struct sentinel_list *list,
                   unsigned places)
{
    if (!places)
        return;
    errmsg_append(errmsg, "%s%s ", *joint, advice);
    paxos_words_list(errmsg, list, places, " or ");
    *joint = ", or ";
}

int paxos_words_failure(const struct paxos *paxos, uint64_t serial, struct errmsg *errmsg)
{
    const struct sentinel_list *list = &paxos->members->list;
    const char *joint = ": ";
    if (!paxos->members->registers_id) {
        paxos_words_trouble(paxos, errmsg);
        return -ETIMEDOUT;
    }
    unsigned well = answered(paxos, serial, PAXOS_GRANTED) | answered(paxos, serial, PAXOS_OUTBID) |
                    answered(paxos, serial, PAXOS_OUTDATED);
    unsigned crowded = answered(paxos, serial, PAXOS_CROWDED), unsaved = answered(paxos, serial, PAXOS_UNSAVED);
    unsigned replaced = answered(paxos, serial, PAXOS_STRANGER) | answered(paxos, serial, PAXOS_FOREIGN);
    unsigned silent = ((1u << list->count) - 1) & ~(well | crowded | unsaved | replaced);
    if (paxos_members_are_majority(paxos->members, well))
        return errmsg_set(errmsg, -ETIMEDOUT,
                          "the sentinels have not agreed in time, as they are slow or busy: try again");
    if (paxos_members_are_majority(paxos->members, well | crowded))
        return errmsg_set(errmsg, -ENOSPC, "the sentinels keep %d names, which is the most: use one of those",
                          REGISTERS_MAX);
    errmsg_set(errmsg, -ETIMEDOUT, "a majority of the sentinels does not answer");
    advise(errmsg, &joint, "start", list, silent);
    advise(errmsg, &joint, "make room on, or repair, the disk of", list, unsaved);
    advise(errmsg, &joint, "bring back the former directory of", list, replaced);
    return -ETIMEDOUT;
}

void paxos_words_trouble(const struct paxos *paxos, struct errmsg *errmsg)
{
    const struct paxos_founding *founding = &paxos->founding;
    errmsg->text[0] = '\0';
    if (!paxos->members->registers_id)
        errmsg_append(errmsg, "the registers are not founded yet: %s", founding->obstacle.text);
    else if (paxos->acceptor.disk_error)
        errmsg_append(errmsg, "this sentinel cannot write to its directory: %s; make room, or repair the disk",
                      error_text(paxos->acceptor.disk_error));
    else if (paxos_members_find(paxos->members, paxos->acceptor.id) < 0)
        errmsg_append(errmsg, "this sentinel is no member, and has no vote: run `kv sentinel add %s`",
                      founding->own_address[0] ? founding->own_address : "HOST:PORT");
}
