/* Broadcasts a request to the members and counts their replies. A request that cannot be encoded for lack of memory is
 * treated as a lost message.
 */
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>

enum { PAUSE_FIRST_MS = 60, PAUSE_LAST_MS = 240 }; /* resend interval; doubles each time */
enum { SAVING_PAUSE_MS_MAX = 20 };                 /* the same while a member is saving; grows with the wait */

static void queue_local_request(struct paxos *paxos, struct bytes request)
{
    if (buf_reserve(&paxos->local_requests, VARINT_BYTES_MAX + request.len) == 0)
        peer_codec_put_bytes(&paxos->local_requests, request);
    paxos_wake(paxos);
}

void paxos_send(struct paxos *paxos, const char *address, uint64_t addressee, struct paxos_message *request)
{
    struct buf bytes = {0};
    if (paxos->registers.clone_of[0])
        return;
    request->addressee = addressee;
    request->members = *paxos->members;
    if (request->kind == PAXOS_HELLO)
        snprintf(request->address, sizeof request->address, "%s", address);
    int rc = paxos_message_encode(&bytes, request);
    if (rc == 0 && addressee == paxos->acceptor.id && !paxos->registers.is_unverified)
        queue_local_request(paxos, buf_bytes(&bytes));
    else if (rc == 0)
        paxos->host->send(paxos->host, address, buf_bytes(&bytes));
    buf_close(&bytes);
}

const struct sentinel_list *paxos_routes(const struct paxos *paxos)
{
    const struct paxos_search *search = &paxos->search;
    return search->missing && search->version == paxos->members->version ? &search->routes : &paxos->members->list;
}

/* While the address of the member at `index` is being changed, returns the new one. */
static const char *address_of_member(const struct paxos *paxos, unsigned index)
{
    const struct paxos_reconfig *reconfig = paxos->reconfig;
    return reconfig && reconfig->candidate == paxos->members->ids[index] ? reconfig->address
                                                                         : paxos_routes(paxos)->addresses[index];
}

void paxos_poll_begin(struct paxos *paxos, struct paxos_poll *poll)
{
    *poll = (struct paxos_poll){.tag = paxos_random(paxos),
                                .version = paxos->members->version,
                                .begin_ms = paxos->now_ms,
                                .repeat_ms = paxos->now_ms,
                                .pause_ms = PAUSE_FIRST_MS};
}

void paxos_poll_send(struct paxos *paxos, struct paxos_poll *poll, struct paxos_message *request)
{
    if (poll->repeats_soon) {
        int64_t pause_ms = 1 + (poll->sent_ms - poll->begin_ms) / 4;
        poll->repeat_ms = poll->sent_ms + (pause_ms < SAVING_PAUSE_MS_MAX ? pause_ms : SAVING_PAUSE_MS_MAX);
        poll->pause_ms = PAUSE_FIRST_MS;
    }
    if (!paxos_is_due(paxos, poll->repeat_ms))
        return;
    poll->repeats_soon = false;
    poll->sent_ms = paxos->now_ms;
    request->tag = poll->tag;
    for (unsigned i = 0; i < paxos->members->list.count; i++)
        if (!((poll->granted | poll->preempted) >> i & 1))
            paxos_send(paxos, address_of_member(paxos, i), paxos->members->ids[i], request);
    poll->repeat_ms = paxos->now_ms + poll->pause_ms;
    poll->pause_ms = poll->pause_ms < PAUSE_LAST_MS ? 2 * poll->pause_ms : PAUSE_LAST_MS;
    paxos_is_due(paxos, poll->repeat_ms);
}

/* Returns the bit of the member that sent the reply, or 0 if the reply does not belong to this poll. */
static unsigned voter_of(const struct paxos *paxos, const struct paxos_poll *poll, const struct paxos_message *reply)
{
    int index = paxos_members_find(paxos->members, reply->acceptor);
    return index >= 0 && reply->tag == poll->tag && poll->version == paxos->members->version ? 1u << index : 0;
}

bool paxos_poll_is_grant(const struct paxos *paxos, const struct paxos_poll *poll, const struct paxos_message *reply)
{
    return reply->result == PAXOS_GRANTED && (voter_of(paxos, poll, reply) & ~poll->granted);
}

void paxos_poll_count(const struct paxos *paxos, struct paxos_poll *poll, const struct paxos_message *reply)
{
    unsigned voter = voter_of(paxos, poll, reply);
    poll->saving = reply->is_saving ? poll->saving | voter : poll->saving & ~voter;
    if (reply->result == PAXOS_GRANTED)
        poll->granted |= voter;
    else if (reply->result == PAXOS_PREEMPTED)
        poll->preempted |= voter;
    else
        poll->repeats_soon |= voter && reply->is_saving;
}

bool paxos_poll_awaits_disks(const struct paxos *paxos, const struct paxos_poll *poll)
{
    return paxos_members_are_majority(paxos->members, poll->granted | poll->saving) &&
           !paxos_members_are_majority(paxos->members, poll->granted & ~poll->saving);
}
