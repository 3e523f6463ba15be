/* Keeps a copy of a sentinel's directory from voting beside the original.
 *
 * A clone has the original's acceptor id. The other members never send it a request, but it would count its own
 * acceptor's vote, so the clone and the original could each form a majority with a different member. A member therefore
 * pings its own listed address after its start and after each change of the list. If another process replies with its
 * id, it is a clone, and neither sends nor serves requests for as long as it runs. Until the first reply, its requests
 * to itself go to the listed address, where the original would vote.
 *
 * A member that has moved, or is behind NAT, gets no reply. It uses its own acceptor after VERIFY_MS and keeps pinging,
 * so a clone that cannot reach the original is detected only once it can.
 */
#include "sentinel/paxos/paxos_internal.h"

enum { VERIFY_MS = PAXOS_PING_MS };

/* Returns NULL if this sentinel is not a member. */
static const char *listed_address(const struct paxos *paxos)
{
    int index = paxos_members_find(paxos->members, paxos->acceptor.id);
    return index < 0 ? NULL : paxos->members->list.addresses[index];
}

void paxos_clone_init(struct paxos *paxos) { paxos->registers.is_unverified = listed_address(paxos); }

void paxos_clone_start_round(struct paxos *paxos)
{
    struct paxos_clone_check *check = &paxos->clone_check;
    const char *address = listed_address(paxos);
    if (!check->deadline_ms)
        check->deadline_ms = paxos->now_ms + VERIFY_MS;
    paxos->registers.is_unverified &= paxos->now_ms < check->deadline_ms;
    if (address && check->verified_version != paxos->members->version)
        paxos_send(paxos, address, 0, &(struct paxos_message){.kind = PAXOS_HELLO, .tag = paxos->ballot.run});
}

void paxos_clone_handle_reply(struct paxos *paxos, const struct paxos_message *reply)
{
    const char *address = listed_address(paxos);
    /* The tag excludes a late reply to an earlier process of this sentinel. */
    if (reply->tag != paxos->ballot.run || !address || strcmp(reply->address, address) != 0)
        return;
    paxos->registers.is_unverified = false;
    if (reply->ballot.run == paxos->ballot.run)
        paxos->clone_check.verified_version = paxos->members->version;
    else if (reply->acceptor == paxos->acceptor.id)
        memcpy(paxos->registers.clone_of, address, sizeof paxos->registers.clone_of);
}
