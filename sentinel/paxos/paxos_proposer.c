/* The Paxos proposer, which executes gets and swaps. Calls are queued per register, and one round at a time serves the
 * first call in the queue. Gets have a queue of their own, so that they do not wait for the disks.
 *
 *             get                the newest ballot stays with a minority
 *    IDLE ──────────> READING ──────────────────────────────────┐
 *      │                 └── a majority has it: done            v
 *      └─────────────── swap ─────────────────────────────> PREPARING ── majority ──> ACCEPTING ── majority: done
 *                                                               └── preempted: backoff, then READING ──┘
 *
 * Unless it swaps the value, a round writes back the newest value it has found, because a value must not be returned
 * before a majority has accepted it. A quorum read (READING) writes nothing and preempts no proposer. If it sees a swap
 * in progress, it is retried so that the swap can finish. Both phases of a round must use the same member list; a newer
 * list restarts the round.
 *
 * Between distant members or on slow disks, a round takes longer than any fixed backoff, and proposers that preempt
 * each other would never finish. So a swap that finds another round in progress, or is preempted by one, waits in
 * READING until that round has ended or stalled. Each read takes a round trip, so the wait grows with the distance. If
 * the register has passed the expected version by then, the swap writes nothing.
 *
 * Rejected: adding measured round trips to the backoff. The preempted proposer would then still run a whole round.
 */
#include "kvcore/base/check.h"
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    CALL_MS = REGISTER_CALL_MS - 50, /* leaves a margin for a late tick */
    READ_RETRY_MS = 10,
    READ_STUCK_MS = 60, /* a ballot that only a minority has accepted for this long counts as abandoned */
    READING_MS_MAX = 300,
    SAVING_MS = 500,      /* a round that has waited for disks within this time does not time out */
    BACKOFF_FIRST_MS = 8, /* maximum backoff after the first preemption */
    BACKOFF_DOUBLINGS = 4,
};

#define NEVER INT64_MAX

struct paxos_call {
    TAILQ_ENTRY(paxos_call) list;
    enum paxos_call_kind kind;
    uint64_t serial, expected;
    int64_t end_ms; /* NEVER until the first tick */
    struct register_value value;
    registers_on_value *on_value;
    void *user;
    char bytes[];
};

enum round_phase { IDLE, READING, PREPARING, ACCEPTING };

struct paxos_round {
    TAILQ_ENTRY(paxos_round) list;
    char name[REGISTER_NAME_BYTES];
    bool has_gets; /* otherwise swaps and rewrites */
    TAILQ_HEAD(call_queue, paxos_call) calls;
    enum round_phase phase;
    struct paxos_poll poll;
    uint64_t serial; /* calls up to this serial were submitted before the round started */
    struct paxos_ballot ballot;
    struct paxos_ballot newest;   /* highest accepted ballot among the replies */
    struct paxos_ballot promised; /* highest promised ballot among the replies */
    unsigned holders;             /* members that have accepted `newest`, one bit each */
    struct register_value value;  /* the value of `newest`; while ACCEPTING, the value to write */
    struct buf bytes;             /* storage for the value of `newest` */
    int64_t retry_ms;
    unsigned retries;
    struct paxos_ballot stuck; /* `newest` of the last quorum read, unchanged since stuck_ms */
    int64_t stuck_ms, read_start_ms, read_end_ms;
    bool has_new_reply; /* since the last tick */
    int64_t saving_until_ms;
};

static struct paxos_round *find_round(const struct paxos *paxos, const char *name, bool has_gets)
{
    struct paxos_round *round;
    TAILQ_FOREACH(round, &paxos->rounds, list)
        if (round->has_gets == has_gets && strcmp(round->name, name) == 0)
            break;
    return round;
}

static struct paxos_round *round_new(struct paxos *paxos, const char *name, bool has_gets)
{
    struct paxos_round *round = calloc(1, sizeof *round);
    if (!round)
        return NULL;
    snprintf(round->name, sizeof round->name, "%s", name);
    round->has_gets = has_gets;
    TAILQ_INIT(&round->calls);
    TAILQ_INSERT_TAIL(&paxos->rounds, round, list);
    return round;
}

static void round_free(struct paxos *paxos, struct paxos_round *round)
{
    TAILQ_REMOVE(&paxos->rounds, round, list);
    buf_close(&round->bytes);
    free(round);
}

int paxos_proposer_call(struct paxos *paxos, enum paxos_call_kind kind, const char *name, uint64_t expected,
                        const struct register_value *value, registers_on_value *on_value, void *user)
{
    if (paxos->is_closing)
        return -ECANCELED;
    if (paxos->call_count == PAXOS_CALLS_MAX)
        return KV_BUSY;
    size_t len = value ? value->bytes.len : 0;
    struct paxos_round *round = find_round(paxos, name, kind == PAXOS_GET);
    struct paxos_call *call = malloc(sizeof *call + len);
    if (!call || (!round && !(round = round_new(paxos, name, kind == PAXOS_GET)))) {
        free(call);
        return -ENOMEM;
    }
    *call = (struct paxos_call){.kind = kind,
                                .serial = ++paxos->serial,
                                .expected = expected,
                                .end_ms = NEVER,
                                .on_value = on_value,
                                .user = user};
    if (value)
        call->value = (struct register_value){value->version, value->request, bytes_make(call->bytes, len)};
    if (len)
        memcpy(call->bytes, value->bytes.data, len);
    TAILQ_INSERT_TAIL(&round->calls, call, list);
    paxos->call_count++;
    paxos_wake(paxos);
    return 0;
}

/* --- completing calls --- */

static void end_call(struct paxos *paxos, struct paxos_round *round, struct paxos_call *call, int rc,
                     const char *reason)
{
    static const struct register_value none;
    TAILQ_REMOVE(&round->calls, call, list);
    paxos->call_count--;
    call->on_value(call->user, rc, rc < 0 ? &none : &round->value, reason);
    free(call);
}

/* Also completes every get that was already queued when the round started. The first call is completed last, because
 * the value may be stored in it. */
static void succeed(struct paxos *paxos, struct paxos_round *round)
{
    struct paxos_call *first = TAILQ_FIRST(&round->calls), *next;
    round->phase = IDLE;
    paxos_observe_value(paxos, round->name, &round->value);
    for (struct paxos_call *call = TAILQ_NEXT(first, list); call && call->serial <= round->serial; call = next) {
        next = TAILQ_NEXT(call, list);
        if (call->kind == PAXOS_GET)
            end_call(paxos, round, call, 0, "");
    }
    end_call(paxos, round, first, 0, "");
}

static void end_overdue_calls(struct paxos *paxos, struct paxos_round *round)
{
    struct errmsg errmsg;
    struct paxos_call *call = TAILQ_LAST(&round->calls, call_queue);
    for (; call && call->end_ms == NEVER; call = TAILQ_PREV(call, call_queue, list))
        call->end_ms = paxos->now_ms + CALL_MS;
    while ((call = TAILQ_FIRST(&round->calls)) && paxos_is_due(paxos, call->end_ms)) {
        if (!paxos_is_due(paxos, round->saving_until_ms) && !paxos_is_due(paxos, call->end_ms + REGISTER_SLOW_DISK_MS))
            return;
        round->phase = IDLE;
        end_call(paxos, round, call, paxos_errors_describe_failure(paxos, call->serial, &errmsg), errmsg.text);
    }
}

/* --- rounds --- */

static void enter(struct paxos *paxos, struct paxos_round *round, enum round_phase phase)
{
    round->phase = phase;
    round->retry_ms = NEVER;
    paxos_poll_begin(paxos, &round->poll);
    if (phase == ACCEPTING)
        return;
    round->serial = paxos->serial;
    round->newest = round->promised = (struct paxos_ballot){0};
    round->holders = 0;
    round->value = (struct register_value){0};
}

/* A preempted proposer skips some counters. Otherwise a proposer that never backs off would always stay ahead of it. */
static void prepare(struct paxos *paxos, struct paxos_round *round)
{
    const struct paxos_vote *own = paxos_acceptor_find(&paxos->acceptor, round->name);
    if (own && own->promised.counter > paxos->ballot.counter)
        paxos->ballot.counter = own->promised.counter;
    paxos->ballot.counter += 1 + 4 * round->retries;
    round->ballot = paxos->ballot;
    enter(paxos, round, PREPARING);
}

static void begin_reading(struct paxos *paxos, struct paxos_round *round)
{
    round->stuck = (struct paxos_ballot){0};
    round->stuck_ms = round->read_start_ms = paxos->now_ms;
    round->read_end_ms = paxos->now_ms + READING_MS_MAX;
    enter(paxos, round, READING);
}

static bool is_obsolete_swap(const struct paxos_round *round, uint64_t version)
{
    const struct paxos_call *call = TAILQ_FIRST(&round->calls);
    return call->kind == PAXOS_SWAP && version > call->expected;
}

static void begin(struct paxos *paxos, struct paxos_round *round)
{
    const struct paxos_vote *own = paxos_acceptor_find(&paxos->acceptor, round->name);
    round->retries = 0;
    if (round->has_gets || (own && (own->save.is_unsaved || paxos_ballot_compare(own->promised, own->accepted) > 0 ||
                                    is_obsolete_swap(round, own->value.version))))
        begin_reading(paxos, round);
    else
        prepare(paxos, round);
}

/* A majority has replied, and another round has not ended. After a delay, reads again or preempts that round. */
static void retry_read(struct paxos *paxos, struct paxos_round *round)
{
    /* Once this round has had to wait for disks, its delays grow with the length of the wait. That gives distant
     * members and a distant proposer more time. */
    int64_t extra_ms = round->saving_until_ms ? (paxos->now_ms - round->read_start_ms) / 8 : 0;
    extra_ms = extra_ms < SAVING_MS / 4 ? extra_ms : SAVING_MS / 4;

    if (round->retry_ms == NEVER)
        round->retry_ms = paxos->now_ms + READ_RETRY_MS + extra_ms;
    if (!paxos_is_due(paxos, round->retry_ms))
        return;

    /* The other round is making progress if the newest ballot has changed, or if the acceptors are still saving. */
    bool awaits_disks = paxos_poll_awaits_disks(paxos, &round->poll);
    if (awaits_disks || paxos_ballot_compare(round->newest, round->stuck) != 0) {
        round->stuck = round->newest;
        round->stuck_ms = paxos->now_ms + extra_ms;
    }
    if (awaits_disks && extra_ms)
        round->read_end_ms = paxos->now_ms + READING_MS_MAX;

    /* The other proposer may have died, so the wait is limited. This round then preempts the other, and writes back
     * the newest value. */
    if (paxos->now_ms >= round->stuck_ms + READ_STUCK_MS || paxos->now_ms >= round->read_end_ms)
        prepare(paxos, round);
    else
        enter(paxos, round, READING);
}

static void advance_read(struct paxos *paxos, struct paxos_round *round)
{
    bool is_agreed = paxos_members_are_majority(paxos->members, round->holders);
    if (is_agreed && (round->has_gets || is_obsolete_swap(round, round->value.version)))
        succeed(paxos, round);
    else if (is_agreed && paxos_ballot_compare(round->promised, round->newest) <= 0)
        prepare(paxos, round);
    else
        retry_read(paxos, round);
}

/* An acceptor has promised a higher ballot. The other acceptors may still form a majority during the backoff. */
static void back_off(struct paxos *paxos, struct paxos_round *round)
{
    unsigned doublings = round->retries < BACKOFF_DOUBLINGS ? round->retries : BACKOFF_DOUBLINGS;
    if (round->retry_ms == NEVER)
        round->retry_ms = paxos->now_ms + 1 + (int64_t)(paxos_random(paxos) % (BACKOFF_FIRST_MS << doublings));
    if (!paxos_is_due(paxos, round->retry_ms))
        return;
    round->retries++;
    begin_reading(paxos, round);
}

static void propose(struct paxos *paxos, struct paxos_round *round)
{
    const struct paxos_call *call = TAILQ_FIRST(&round->calls);
    if (call->kind == PAXOS_SWAP && round->value.version == call->expected)
        round->value = call->value;
    enter(paxos, round, ACCEPTING);
}

static void advance(struct paxos *paxos, struct paxos_round *round)
{
    bool has_majority = paxos_members_are_majority(paxos->members, round->poll.granted);
    if (round->has_new_reply && paxos_poll_awaits_disks(paxos, &round->poll))
        round->saving_until_ms = paxos->now_ms + SAVING_MS;
    round->has_new_reply = false;
    if (round->poll.version != paxos->members->version)
        round->phase = IDLE;
    else if (round->phase == ACCEPTING && has_majority)
        succeed(paxos, round);
    else if (round->phase == READING && has_majority)
        advance_read(paxos, round);
    else if (has_majority)
        propose(paxos, round);
    else if (round->poll.preempted)
        back_off(paxos, round);
}

static void send_request(struct paxos *paxos, struct paxos_round *round)
{
    static const enum paxos_kind kinds[] = {
        [READING] = PAXOS_READ, [PREPARING] = PAXOS_PREPARE, [ACCEPTING] = PAXOS_ACCEPT};
    struct paxos_message request = {.kind = kinds[round->phase], .ballot = round->ballot};
    memcpy(request.name, round->name, sizeof request.name);
    if (round->phase == ACCEPTING)
        request.value = round->value;
    else if (TAILQ_FIRST(&round->calls)->kind == PAXOS_SWAP)
        request.may_create = strcmp(round->name, PAXOS_MEMBERS_NAME) != 0;
    paxos_poll_send(paxos, &round->poll, &request);
}

void paxos_proposer_tick(struct paxos *paxos)
{
    for (struct paxos_round *round = TAILQ_FIRST(&paxos->rounds), *next; round; round = next) {
        if (round->phase != IDLE)
            advance(paxos, round);
        end_overdue_calls(paxos, round);
        if (round->phase == IDLE && !TAILQ_EMPTY(&round->calls) && paxos->members->registers_id)
            begin(paxos, round);
        if (round->phase != IDLE)
            send_request(paxos, round);
        next = TAILQ_NEXT(round, list);
        if (TAILQ_EMPTY(&round->calls))
            round_free(paxos, round);
    }
}

/* --- replies --- */

/* Keeps the value with the highest ballot. Returns -ENOMEM, with the round unchanged, on failure. */
static int record_value(struct paxos *paxos, struct paxos_round *round, const struct paxos_message *reply)
{
    int order = paxos_ballot_compare(reply->accepted, round->newest);
    if (order > 0) {
        struct buf bytes = {0};
        int rc = buf_append(&bytes, reply->value.bytes.data, reply->value.bytes.len);
        if (rc < 0)
            return rc;
        buf_close(&round->bytes);
        round->bytes = bytes;
        round->value = (struct register_value){reply->value.version, reply->value.request, buf_bytes(&bytes)};
        round->newest = reply->accepted;
        round->holders = 0;
    }
    if (order >= 0)
        round->holders |= 1u << paxos_members_find(paxos->members, reply->acceptor);
    return 0;
}

/* Counts an acceptor's reply toward the current phase of its round. Completes no call: the next tick advances the
 * round. */
void paxos_proposer_handle_reply(struct paxos *paxos, const struct paxos_message *reply)
{
    /* A register may have two rounds, one for gets and one for swaps. The tag tells them apart. */
    struct paxos_round *round = find_round(paxos, reply->name, true);
    if (!round || reply->tag != round->poll.tag)
        round = find_round(paxos, reply->name, false);

    /* Even a late reply shows a ballot that the next round must exceed. */
    if (reply->ballot.counter > paxos->ballot.counter)
        paxos->ballot.counter = reply->ballot.counter;
    if (!round || round->phase == IDLE || reply->tag != round->poll.tag)
        return;

    /* A grant must not count without its value, or the round could overwrite a chosen value. If memory is short, the
     * reply is treated as lost. */
    bool brings_value = round->phase != ACCEPTING && paxos_poll_is_grant(paxos, &round->poll, reply);
    if (brings_value && record_value(paxos, round, reply) < 0)
        return;

    if (paxos_ballot_compare(reply->ballot, round->promised) > 0)
        round->promised = reply->ballot;
    paxos_poll_count(paxos, &round->poll, reply);
    round->has_new_reply = true;
    paxos_wake(paxos);
}

void paxos_proposer_close(struct paxos *paxos)
{
    for (struct paxos_round *round; (round = TAILQ_FIRST(&paxos->rounds)); round_free(paxos, round))
        while (!TAILQ_EMPTY(&round->calls))
            end_call(paxos, round, TAILQ_FIRST(&round->calls), -ECANCELED, "this sentinel is shutting down");
}

/* --- invariants --- */

static void check_round(const struct paxos *paxos, const struct paxos_round *round)
{
    /* A round serves the first call in its queue. */
    CHECK(round->phase == IDLE || !TAILQ_EMPTY(&round->calls));

    /* A read returns a value that a majority holds, so only members that have granted this poll may count. */
    if (round->phase == READING || round->phase == PREPARING)
        CHECK((round->holders & ~round->poll.granted) == 0);

    if (round->phase == PREPARING || round->phase == ACCEPTING) {
        /* No other round may get this ballot: it has this process's `run`, and the counter has reached it. */
        CHECK(round->ballot.run == paxos->ballot.run && round->ballot.counter <= paxos->ballot.counter);

        /* An acceptor that has promised this ballot can only have accepted lower ones. */
        CHECK(paxos_ballot_compare(round->newest, round->ballot) < 0);
    }
}

void paxos_proposer_check_rounds(const struct paxos *paxos)
{
    const struct paxos_round *round;
    const struct paxos_call *call;
    unsigned call_count = 0;

    TAILQ_FOREACH(round, &paxos->rounds, list) {
        check_round(paxos, round);

        /* `succeed` relies on this order to complete only the gets that are older than the round. */
        uint64_t serial = 0;
        TAILQ_FOREACH(call, &round->calls, list) {
            CHECK(call->serial > serial && (call->kind == PAXOS_GET) == round->has_gets);
            serial = call->serial;
            call_count++;
        }
    }

    /* A count that is too high would eventually reject all calls. */
    CHECK(call_count == paxos->call_count);
}
