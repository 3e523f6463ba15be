/* Sends a request to the members and counts their answers. A request that cannot be encoded for want of memory is a
 * lost message like any other. */
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>

enum { PAUSE_FIRST_MS = 60, PAUSE_LAST_MS = 240 }; /* before a request is repeated; doubles */

static void keep_for_own_acceptor(struct paxos *paxos, struct bytes request)
{
    if (buf_reserve(&paxos->own_requests, VARINT_BYTES_MAX + request.len) == 0)
        peer_codec_put_bytes(&paxos->own_requests, request);
    paxos_wake(paxos);
}

void paxos_send(struct paxos *paxos, const char *address, uint64_t addressee, struct paxos_message *request)
{
    struct buf bytes = {0};
    request->addressee = addressee;
    request->members = *paxos->members;
    if (request->kind == PAXOS_HELLO)
        snprintf(request->address, sizeof request->address, "%s", address);
    int rc = paxos_message_encode(&bytes, request);
    if (rc == 0 && addressee == paxos->acceptor.id)
        keep_for_own_acceptor(paxos, buf_bytes(&bytes));
    else if (rc == 0)
        paxos->host->send(paxos->host, address, buf_bytes(&bytes));
    buf_close(&bytes);
}

void paxos_poll_begin(struct paxos *paxos, struct paxos_poll *poll)
{
    *poll = (struct paxos_poll){.tag = paxos_random(paxos),
                                .version = paxos->members->version,
                                .repeat_ms = paxos->now_ms,
                                .pause_ms = PAUSE_FIRST_MS};
}

void paxos_poll_send(struct paxos *paxos, struct paxos_poll *poll, struct paxos_message *request)
{
    if (!paxos_is_due(paxos, poll->repeat_ms))
        return;
    request->tag = poll->tag;
    for (unsigned i = 0; i < paxos->members->list.count; i++)
        if (!((poll->granted | poll->outbid) >> i & 1))
            paxos_send(paxos, paxos_change_route(paxos, i), paxos->members->ids[i], request);
    poll->repeat_ms = paxos->now_ms + poll->pause_ms;
    poll->pause_ms = poll->pause_ms < PAUSE_LAST_MS ? 2 * poll->pause_ms : PAUSE_LAST_MS;
    paxos_is_due(paxos, poll->repeat_ms);
}

/* The bit of the member whose answer to this poll that is; 0: it is none. */
static unsigned voter_of(const struct paxos *paxos, const struct paxos_poll *poll, const struct paxos_message *answer)
{
    int place = paxos_members_find(paxos->members, answer->acceptor);
    return place >= 0 && answer->tag == poll->tag && poll->version == paxos->members->version ? 1u << place : 0;
}

bool paxos_poll_is_grant(const struct paxos *paxos, const struct paxos_poll *poll, const struct paxos_message *answer)
{
    return answer->verdict == PAXOS_GRANTED && (voter_of(paxos, poll, answer) & ~poll->granted);
}

void paxos_poll_count(const struct paxos *paxos, struct paxos_poll *poll, const struct paxos_message *answer)
{
    if (answer->verdict == PAXOS_GRANTED)
        poll->granted |= voter_of(paxos, poll, answer);
    else if (answer->verdict == PAXOS_OUTBID)
        poll->outbid |= voter_of(paxos, poll, answer);
}
