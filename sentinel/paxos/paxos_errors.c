/* Builds the error messages of the built-in registers, each with the cause and the remedy. */
#include "sentinel/paxos/paxos_internal.h"

void paxos_errors_append_list(struct errmsg *errmsg, const struct sentinel_list *list, unsigned mask,
                              const char *separator)
{
    for (unsigned i = 0, count = 0; i < list->count; i++)
        if (mask >> i & 1)
            errmsg_append(errmsg, "%s%s", count++ ? separator : "", list->addresses[i]);
}

/* Returns the mask of members whose last reply arrived at or after `serial` and had this result. */
static unsigned members_with_result(const struct paxos *paxos, uint64_t serial, enum paxos_result result)
{
    unsigned mask = 0;
    for (unsigned i = 0; i < paxos->members->list.count; i++)
        mask |= (unsigned)(paxos->contacts[i].serial >= serial && paxos->contacts[i].result == result) << i;
    return mask;
}

static void append_advice(struct errmsg *errmsg, const char **separator, const char *advice,
                          const struct sentinel_list *list, unsigned mask)
{
    if (!mask)
        return;
    errmsg_append(errmsg, "%s%s ", *separator, advice);
    paxos_errors_append_list(errmsg, list, mask, " or ");
    *separator = ", or ";
}

int paxos_errors_describe_failure(const struct paxos *paxos, uint64_t serial, struct errmsg *errmsg)
{
    const struct sentinel_list *list = &paxos->members->list;
    const char *separator = ": ";
    if (!paxos->members->registers_id || paxos->registers.clone_of[0]) {
        paxos_errors_describe_state(paxos, errmsg);
        return -ETIMEDOUT;
    }
    unsigned healthy = members_with_result(paxos, serial, PAXOS_GRANTED) |
                       members_with_result(paxos, serial, PAXOS_PREEMPTED) |
                       members_with_result(paxos, serial, PAXOS_OUTDATED);
    unsigned full = members_with_result(paxos, serial, PAXOS_FULL),
             disk_failed = members_with_result(paxos, serial, PAXOS_DISK_ERROR);
    unsigned replaced =
        members_with_result(paxos, serial, PAXOS_WRONG_ID) | members_with_result(paxos, serial, PAXOS_FOREIGN);
    unsigned unresponsive = ((1u << list->count) - 1) & ~(healthy | full | disk_failed | replaced);
    if (paxos_members_are_majority(paxos->members, healthy))
        return errmsg_set(
            errmsg, -ETIMEDOUT,
            "timed out waiting for the sentinels to agree, because they or their disks are slow: try again");
    if (paxos_members_are_majority(paxos->members, healthy | full))
        return errmsg_set(errmsg, -ENOSPC, "the sentinels already store %d names, which is the limit: use one of those",
                          REGISTERS_MAX);
    errmsg_set(errmsg, -ETIMEDOUT, "a majority of the sentinels does not reply");
    append_advice(errmsg, &separator, "start", list, unresponsive);
    append_advice(errmsg, &separator, "free space on, or repair, the disk of", list, disk_failed);
    append_advice(errmsg, &separator, "restore the previous directory of", list, replaced);
    return -ETIMEDOUT;
}

bool paxos_errors_describe_state(const struct paxos *paxos, struct errmsg *errmsg)
{
    const struct paxos_bootstrap *bootstrap = &paxos->bootstrap;
    bool is_outside = false;
    errmsg->text[0] = '\0';
    if (!paxos->members->registers_id)
        errmsg_append(errmsg, "the registers are not bootstrapped yet: %s", bootstrap->blocked_reason.text);
    else if (paxos->disk_monitor.health == DISK_HUNG)
        errmsg_append(errmsg, "this sentinel's disk is hung, so it cannot vote; repair the disk");
    else if (paxos->registers.clone_of[0])
        errmsg_append(errmsg, "this sentinel is a clone of %s, and does not vote: " REGISTERS_CLONE_REMEDY,
                      paxos->registers.clone_of);
    else if (paxos->acceptor.disk_error)
        errmsg_append(errmsg, "this sentinel cannot write to its directory: %s; free space or repair the disk",
                      error_text(paxos->acceptor.disk_error));
    else if ((is_outside = paxos_members_find(paxos->members, paxos->acceptor.id) < 0))
        errmsg_append(errmsg, "this sentinel is not a member and cannot vote: run `kv sentinel add %s`",
                      bootstrap->own_address[0] ? bootstrap->own_address : "HOST:PORT");
    return is_outside;
}
