/* Carries out gets and swaps. The calls on one register wait in a queue, and one round at a time serves the first.
 *
 *            get                no majority has the newest ballot, for a while
 *   IDLE ──────────> PEEKING ──────────────────────────────────┐
 *     │                 └── a majority has it: done            v
 *     └─────────────── swap ─────────────────────────────> PREPARING ── majority ──> ACCEPTING ── majority: done
 *                                                              ^── outbid, after a random pause ──┘
 *
 * A round writes back the newest value that it has found, unless it swaps it: a value that only a minority has may not
 * be told before a majority has it. A peek writes nothing and outbids nobody. One that meets a swap on its way is
 * repeated, to let the swap finish. Both halves of a round count under the same list; a newer list starts it anew.
 */
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    CALL_MS = REGISTER_PATIENCE_MS - 50, /* leaves room for a late tick */
    PEEK_AGAIN_MS = 10,
    PEEK_STUCK_MS = 60, /* a ballot that stays with a minority for so long has been given up */
    PEEKING_MS_MAX = 300,
    BACKOFF_FIRST_MS = 8, /* the longest pause after being outbid; doubles ... */
    BACKOFF_DOUBLINGS = 4,
};

#define NEVER INT64_MAX

struct call {
    TAILQ_ENTRY(call) list;
    enum paxos_call_kind kind;
    uint64_t serial, expected;
    int64_t end_ms; /* NEVER until the first tick */
    struct register_value value;
    registers_on_value *on_value;
    void *user;
    char bytes[];
};

enum phase { IDLE, PEEKING, PREPARING, ACCEPTING };

struct paxos_round {
    TAILQ_ENTRY(paxos_round) list;
    char name[REGISTER_NAME_BYTES];
    TAILQ_HEAD(call_queue, call) calls;
    enum phase phase;
    struct paxos_poll poll;
    uint64_t serial; /* the calls up to this one were made before the round began */
    struct paxos_ballot ballot;
    struct paxos_ballot newest;  /* the highest accepted ballot among the answers, ... */
    unsigned holders;            /* ... the members who have it, ... */
    struct register_value value; /* ... and its value; while ACCEPTING the one to write */
    struct buf bytes;            /* of the value that was found */
    int64_t retry_ms;
    unsigned retries;
    struct paxos_ballot stuck; /* `newest` of the last peek, and since when it is that */
    int64_t stuck_ms, peeking_end_ms;
};

static struct paxos_round *find_round(const struct paxos *paxos, const char *name)
{
    struct paxos_round *round;
    TAILQ_FOREACH(round, &paxos->rounds, list)
        if (strcmp(round->name, name) == 0)
            break;
    return round;
}

static struct paxos_round *round_new(struct paxos *paxos, const char *name)
{
    struct paxos_round *round = calloc(1, sizeof *round);
    if (!round)
        return NULL;
    snprintf(round->name, sizeof round->name, "%s", name);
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
    struct paxos_round *round = find_round(paxos, name);
    struct call *call = malloc(sizeof *call + len);
    if (!call || (!round && !(round = round_new(paxos, name)))) {
        free(call);
        return -ENOMEM;
    }
    *call = (struct call){.kind = kind,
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

/* --- the end of a call -------------------------------------------------------------------------------------------- */

static void end_call(struct paxos *paxos, struct paxos_round *round, struct call *call, int rc, const char *why)
{
    static const struct register_value none;
    TAILQ_REMOVE(&round->calls, call, list);
    paxos->call_count--;
    call->on_value(call->user, rc, rc < 0 ? &none : &round->value, why);
    free(call);
}

/* The value is also the answer to each get that waited when the round began. The first call ends last, since the value
 * may be its own. */
static void succeed(struct paxos *paxos, struct paxos_round *round)
{
    struct call *first = TAILQ_FIRST(&round->calls), *next;
    round->phase = IDLE;
    paxos_found(paxos, round->name, &round->value);
    for (struct call *call = TAILQ_NEXT(first, list); call && call->serial <= round->serial; call = next) {
        next = TAILQ_NEXT(call, list);
        if (call->kind == PAXOS_GET)
            end_call(paxos, round, call, 0, "");
    }
    end_call(paxos, round, first, 0, "");
}

static void end_overdue_calls(struct paxos *paxos, struct paxos_round *round)
{
    struct errmsg errmsg;
    struct call *call = TAILQ_LAST(&round->calls, call_queue);
    for (; call && call->end_ms == NEVER; call = TAILQ_PREV(call, call_queue, list))
        call->end_ms = paxos->now_ms + CALL_MS;
    while ((call = TAILQ_FIRST(&round->calls)) && paxos_is_due(paxos, call->end_ms)) {
        round->phase = IDLE;
        end_call(paxos, round, call, paxos_words_failure(paxos, call->serial, &errmsg), errmsg.text);
    }
}

/* --- a round ------------------------------------------------------------------------------------------------------ */

static void enter(struct paxos *paxos, struct paxos_round *round, enum phase phase)
{
    round->phase = phase;
    round->retry_ms = NEVER;
    paxos_poll_begin(paxos, &round->poll);
    if (phase == ACCEPTING)
        return;
    round->serial = paxos->serial;
    round->newest = (struct paxos_ballot){0};
    round->holders = 0;
    round->value = (struct register_value){0};
}

/* A proposer that was outbid skips some counters, or one that never pauses would always be ahead of it. */
static void prepare(struct paxos *paxos, struct paxos_round *round)
{
    const struct paxos_vote *own = paxos_acceptor_find(&paxos->acceptor, round->name);
    if (own && own->promised.counter > paxos->ballot.counter)
        paxos->ballot.counter = own->promised.counter;
    paxos->ballot.counter += 1 + 4 * round->retries;
    round->ballot = paxos->ballot;
    enter(paxos, round, PREPARING);
}

static void begin(struct paxos *paxos, struct paxos_round *round)
{
    round->retries = 0;
    round->stuck = (struct paxos_ballot){0};
    round->peeking_end_ms = paxos->now_ms + PEEKING_MS_MAX;
    if (TAILQ_FIRST(&round->calls)->kind == PAXOS_GET)
        enter(paxos, round, PEEKING);
    else
        prepare(paxos, round);
}

/* A majority has answered, and does not agree. */
static void peek_again(struct paxos *paxos, struct paxos_round *round)
{
    if (round->retry_ms == NEVER)
        round->retry_ms = paxos->now_ms + PEEK_AGAIN_MS;
    if (!paxos_is_due(paxos, round->retry_ms))
        return;
    if (paxos_ballot_compare(round->newest, round->stuck) != 0) {
        round->stuck = round->newest;
        round->stuck_ms = paxos->now_ms;
    }
    if (paxos->now_ms >= round->stuck_ms + PEEK_STUCK_MS || paxos->now_ms >= round->peeking_end_ms)
        prepare(paxos, round);
    else
        enter(paxos, round, PEEKING);
}

/* Somebody has promised a higher ballot. The others may still make a majority during the pause. */
static void back_off(struct paxos *paxos, struct paxos_round *round)
{
    unsigned doublings = round->retries < BACKOFF_DOUBLINGS ? round->retries : BACKOFF_DOUBLINGS;
    if (round->retry_ms == NEVER)
        round->retry_ms = paxos->now_ms + 1 + (int64_t)(paxos_random(paxos) % (BACKOFF_FIRST_MS << doublings));
    if (!paxos_is_due(paxos, round->retry_ms))
        return;
    round->retries++;
    prepare(paxos, round);
}

static void propose(struct paxos *paxos, struct paxos_round *round)
{
    const struct call *call = TAILQ_FIRST(&round->calls);
    if (call->kind == PAXOS_SWAP && round->value.version == call->expected)
        round->value = call->value;
    enter(paxos, round, ACCEPTING);
}

static void advance(struct paxos *paxos, struct paxos_round *round)
{
    bool has_majority = paxos_members_are_majority(paxos->members, round->poll.granted);
    bool is_agreed = paxos_members_are_majority(paxos->members, round->holders);
    if (round->poll.version != paxos->members->version)
        round->phase = IDLE;
    else if ((round->phase == PEEKING && is_agreed) || (round->phase == ACCEPTING && has_majority))
        succeed(paxos, round);
    else if (round->phase == PEEKING && has_majority)
        peek_again(paxos, round);
    else if (has_majority)
        propose(paxos, round);
    else if (round->poll.outbid)
        back_off(paxos, round);
}

static void ask(struct paxos *paxos, struct paxos_round *round)
{
    static const enum paxos_kind kinds[] = {
        [PEEKING] = PAXOS_PEEK, [PREPARING] = PAXOS_PREPARE, [ACCEPTING] = PAXOS_ACCEPT};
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
            ask(paxos, round);
        next = TAILQ_NEXT(round, list);
        if (TAILQ_EMPTY(&round->calls))
            round_free(paxos, round);
    }
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

/* Keeps the value of the highest ballot. -ENOMEM, and nothing has changed. */
static int note_value(struct paxos *paxos, struct paxos_round *round, const struct paxos_message *answer)
{
    int order = paxos_ballot_compare(answer->accepted, round->newest);
    if (order > 0) {
        struct buf bytes = {0};
        int rc = buf_append(&bytes, answer->value.bytes.data, answer->value.bytes.len);
        if (rc < 0)
            return rc;
        buf_close(&round->bytes);
        round->bytes = bytes;
        round->value = (struct register_value){answer->value.version, answer->value.request, buf_bytes(&bytes)};
        round->newest = answer->accepted;
        round->holders = 0;
    }
    if (order >= 0)
        round->holders |= 1u << paxos_members_find(paxos->members, answer->acceptor);
    return 0;
}

void paxos_proposer_take(struct paxos *paxos, const struct paxos_message *answer)
{
    struct paxos_round *round = find_round(paxos, answer->name);
    if (answer->ballot.counter > paxos->ballot.counter)
        paxos->ballot.counter = answer->ballot.counter;
    if (!round || round->phase == IDLE || answer->tag != round->poll.tag)
        return;
    bool brings_value = round->phase != ACCEPTING && paxos_poll_is_grant(paxos, &round->poll, answer);
    if (brings_value && note_value(paxos, round, answer) < 0)
        return;
    paxos_poll_count(paxos, &round->poll, answer);
    paxos_wake(paxos);
}

void paxos_proposer_close(struct paxos *paxos)
{
    for (struct paxos_round *round; (round = TAILQ_FIRST(&paxos->rounds)); round_free(paxos, round))
        while (!TAILQ_EMPTY(&round->calls))
            end_call(paxos, round, TAILQ_FIRST(&round->calls), -ECANCELED, "this sentinel is ending");
}
