/* A fault of one host's network, as it appears through TCP. The host has a node, and may have a sentinel. */
#include "tests/sim/shard/shard_internal.h"

enum {
    LOSS_PER_MILLE = 200,
    RETRANSMIT_MS = 200,
    RECONNECT_MS = 1000, /* a stalled connection is replaced after this time */
    LARGE_WRITES = 4,    /* one in this many writes is large */
};

void sim_network_fail(int node, enum network_fault_kind kind, int64_t end_ms)
{
    static const char *const names[] = {"packets of accepted connections", "packets of its own connections",
                                        "large packets", "a fifth of the packets"};
    unsigned directions = 1 + sim_below(3);
    struct network_fault *fault = &sim.network_fault;
    *fault = (struct network_fault){.kind = kind,
                                    .until_ms = end_ms,
                                    .node = node,
                                    .sentinel = NOWHERE,
                                    .is_inbound = directions & 1,
                                    .is_outbound = directions & 2};
    if (sim.sentinel_count && sim_maybe(700))
        fault->sentinel = FIRST_SENTINEL + (int)sim_below((unsigned)sim.sentinel_count);
    sim_trace("* the host of n%d and %s drops %s%s%s until %" PRId64, node,
              fault->sentinel == NOWHERE ? "no sentinel" : sim_address_of(fault->sentinel), names[kind],
              fault->is_inbound ? ", inbound" : "", fault->is_outbound ? ", outbound" : "", end_ms);
}

/* Returns whether the sender has opened the message's connection. */
static bool is_from_dialer(const struct message *message)
{
    enum kind kind = message->kind;
    return message->from >= FIRST_CLIENT || kind == SYNC_REQUEST || kind == ACKNOWLEDGE || kind == STATUS_REQUEST ||
           kind == GET || kind == SWAP || kind == VOTE_REQUEST || kind == PAXOS_REQUEST ||
           (kind == DISCONNECT && !message->flag);
}

static bool is_large(const struct message *message)
{
    if (message->kind == APPEND)
        return sim_record_at(message->record)->index / LARGE_WRITES >
               sim.nodes[message->from].links[message->to].ack.matched / LARGE_WRITES;
    if (message->kind == REQUEST)
        return !message->flag && message->op % LARGE_WRITES == 0;
    return message->link.sample_ms;
}

int64_t sim_network_delay_ms(const struct message *message)
{
    struct network_fault *fault = &sim.network_fault;
    bool leaves = message->from == fault->node || message->from == fault->sentinel;
    bool enters = message->to == fault->node || message->to == fault->sentinel;
    if (fault->until_ms <= sim.now_ms || leaves == enters || !(enters ? fault->is_inbound : fault->is_outbound))
        return 0;
    bool is_accepted = enters == is_from_dialer(message);
    int64_t *stalled_ms = &fault->stalled_until_ms[message->from][message->to][is_accepted];
    if (fault->kind == NETWORK_ACCEPTED || fault->kind == NETWORK_DIALED)
        return is_accepted == (fault->kind == NETWORK_ACCEPTED) ? -1 : 0;
    if (fault->kind == NETWORK_SIZE_LIMIT) {
        if (*stalled_ms <= sim.now_ms && is_large(message))
            *stalled_ms = sim.now_ms + RECONNECT_MS;
        return *stalled_ms > sim.now_ms ? -1 : 0;
    }
    if (*stalled_ms <= sim.now_ms) { /* otherwise the message is sent with the retransmission */
        *stalled_ms = sim.now_ms;
        for (int64_t wait_ms = RETRANSMIT_MS; wait_ms < RECONNECT_MS && sim_maybe(LOSS_PER_MILLE); wait_ms *= 2)
            *stalled_ms += wait_ms;
    }
    return *stalled_ms - sim.now_ms;
}
