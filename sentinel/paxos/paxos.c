/* Joins the parts of the core: passes calls, requests and answers to them, and keeps `struct registers` up to date. */
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>
#include <stdlib.h>

/* SplitMix64 (Steele, Lea and Flood 2014), but never 0. */
uint64_t paxos_random(struct paxos *paxos)
{
    uint64_t mixed = paxos->chance += 0x9e3779b97f4a7c15;
    mixed = (mixed ^ mixed >> 30) * 0xbf58476d1ce4e5b9;
    mixed = (mixed ^ mixed >> 27) * 0x94d049bb133111eb;
    return mixed ? mixed ^ mixed >> 31 : 1;
}

void paxos_wake(struct paxos *paxos)
{
    if (paxos->is_ticking)
        paxos->wake_ms = paxos->now_ms;
    else if (!paxos->is_closing)
        paxos->host->wake(paxos->host);
}

bool paxos_is_due(struct paxos *paxos, int64_t at_ms)
{
    if (at_ms > paxos->now_ms && at_ms < paxos->wake_ms)
        paxos->wake_ms = at_ms;
    return at_ms <= paxos->now_ms;
}

/* --- news --------------------------------------------------------------------------------------------------------- */

/* Follows whatever may have changed the acceptor's list or its health. */
static void refresh(struct paxos *paxos)
{
    if (paxos->shown.version != paxos->members->version) {
        struct paxos_contact contacts[SENTINELS_MAX] = {0};
        for (unsigned i = 0; i < paxos->members->list.count; i++) {
            int was = paxos_members_find(&paxos->shown, paxos->members->ids[i]);
            if (was >= 0)
                contacts[i] = paxos->contacts[was];
        }
        memcpy(paxos->contacts, contacts, sizeof contacts);
        paxos->shown = *paxos->members;
        paxos->registers.id = paxos->members->registers_id;
        paxos->registers.sentinels = paxos->members->list;
        paxos->founding.begin_ms = INT64_MIN; /* the others are told at once */
        paxos_wake(paxos);
    }
    struct errmsg errmsg;
    paxos_words_trouble(paxos, &errmsg);
    errmsg_copy(&errmsg, paxos->registers.trouble, sizeof paxos->registers.trouble);
}

void paxos_learn(struct paxos *paxos, const struct paxos_members *members)
{
    paxos_acceptor_learn(&paxos->acceptor, members);
    refresh(paxos);
}

/* Tells the watchers of the register who have not found this version yet. */
static void hint(struct paxos *paxos, const char *name, uint64_t version, bool is_chosen)
{
    struct paxos_watch *watch;
    LIST_FOREACH(watch, &paxos->watches, list) {
        if (version <= watch->version || strcmp(watch->name, name) != 0)
            continue;
        watch->version = is_chosen ? version : watch->version;
        watch->is_due = true;
        paxos_wake(paxos);
    }
}

void paxos_found(struct paxos *paxos, const char *name, const struct register_value *value)
{
    hint(paxos, name, value->version, true);
    if (strcmp(name, PAXOS_MEMBERS_NAME) != 0 || !value->version)
        return;
    struct paxos_members members;
    struct decode decode = peer_codec_begin(value->bytes);
    paxos_members_decode(&decode, &members);
    if (!decode.bad)
        paxos_learn(paxos, &members);
}

/* --- messages ----------------------------------------------------------------------------------------------------- */

static int answer_request(struct paxos *paxos, struct bytes bytes, struct paxos_message *ret_answer)
{
    struct paxos_message request;
    int rc = paxos_message_decode(bytes, &request);
    if (rc < 0)
        return rc;
    paxos_acceptor_answer(&paxos->acceptor, &request, ret_answer);
    if (request.kind == PAXOS_HELLO && !paxos->members->registers_id)
        ret_answer->configured = paxos_addresses_hash(&paxos->configured);
    if (request.kind == PAXOS_ACCEPT && ret_answer->verdict == PAXOS_GRANTED)
        hint(paxos, request.name, request.value.version, false);
    refresh(paxos);
    return 0;
}

static void note_contact(struct paxos *paxos, const struct paxos_message *answer)
{
    int place = paxos_members_find(paxos->members, answer->addressee);
    if (place < 0)
        return;
    struct paxos_contact *contact = &paxos->contacts[place];
    bool refused_vote = contact->verdict == PAXOS_UNSAVED || contact->verdict == PAXOS_CROWDED;
    bool is_vote = answer->kind >= PAXOS_PREPARE;
    contact->serial = paxos->serial;
    if (is_vote || !refused_vote || answer->verdict != PAXOS_GRANTED) /* a full disk still grants what needs no write */
        contact->verdict = answer->verdict;
}

static void take_answer(struct paxos *paxos, const struct paxos_message *answer)
{
    if (paxos->members->registers_id || answer->kind == PAXOS_HELLO)
        paxos_learn(paxos, &answer->members);
    note_contact(paxos, answer);
    if (answer->kind == PAXOS_HELLO) {
        paxos_founding_take(paxos, answer);
        paxos_locate_take(paxos, answer);
    }
    if (answer->kind == PAXOS_HELLO || answer->kind == PAXOS_NAMES)
        paxos_change_take(paxos, answer);
    else
        paxos_proposer_take(paxos, answer);
    refresh(paxos);
}

int paxos_deliver(struct paxos *paxos, struct bytes bytes)
{
    struct paxos_message answer;
    int rc = paxos_message_decode(bytes, &answer);
    if (rc == 0)
        take_answer(paxos, &answer);
    return rc;
}

bool paxos_refused(struct paxos *paxos, const char *address, const char *why)
{
    int place = paxos_address_find(&paxos->configured, address);
    if (place >= 0)
        snprintf(paxos->founding.refusals[place], PAXOS_REFUSAL_BYTES, "%s", why);
    paxos_change_refused(paxos, address, why);
    return place >= 0 || paxos->change || paxos_address_find(&paxos->members->list, address) >= 0;
}

static void answer_own_requests(struct paxos *paxos)
{
    struct paxos_message answer;
    if (!paxos->own_requests.len)
        return;
    struct decode requests = {paxos->own_requests.data, paxos->own_requests.data + paxos->own_requests.len, false};
    while (peer_codec_has_more(&requests))
        if (answer_request(paxos, decode_bytes(&requests), &answer) == 0)
            take_answer(paxos, &answer);
    buf_close(&paxos->own_requests);
}

int64_t paxos_tick(struct paxos *paxos, int64_t now_ms)
{
    struct paxos_watch *watch;
    paxos->is_ticking = true;
    paxos->now_ms = now_ms;
    answer_own_requests(paxos);
    paxos->wake_ms = INT64_MAX;
    paxos_founding_tick(paxos);
    paxos_locate_tick(paxos);
    paxos_change_tick(paxos);
    paxos_proposer_tick(paxos);
    refresh(paxos);
    LIST_FOREACH(watch, &paxos->watches, list) {
        bool is_due = watch->is_due && !paxos->is_closing;
        watch->is_due = false;
        if (is_due)
            watch->on_change(watch->user);
    }
    paxos->is_ticking = false;
    return paxos->wake_ms;
}

/* --- the operations ----------------------------------------------------------------------------------------------- */

static struct paxos *paxos_of(struct registers *registers) { return (struct paxos *)registers; }

static int op_get(struct registers *registers, const char *name, registers_on_value *on_value, void *user)
{
    if (!register_name_is_valid(bytes_of(name)))
        return -EINVAL;
    return paxos_proposer_call(paxos_of(registers), PAXOS_GET, name, 0, NULL, on_value, user);
}

static int op_swap(struct registers *registers, const char *name, uint64_t expected, const struct register_value *value,
                   registers_on_value *on_value, void *user)
{
    if (!register_name_is_valid(bytes_of(name)) || value->version <= expected ||
        value->bytes.len > REGISTER_VALUE_BYTES_MAX)
        return -EINVAL;
    return paxos_proposer_call(paxos_of(registers), PAXOS_SWAP, name, expected, value, on_value, user);
}

static int op_watch(struct registers *registers, const char *name, void (*on_change)(void *user), void *user)
{
    struct paxos_watch *watch = malloc(sizeof *watch);
    if (!watch)
        return -ENOMEM;
    *watch = (struct paxos_watch){.on_change = on_change, .user = user};
    snprintf(watch->name, sizeof watch->name, "%s", name);
    LIST_INSERT_HEAD(&paxos_of(registers)->watches, watch, list);
    return 0;
}

static int op_add(struct registers *registers, const char *address, registers_on_done *on_done, void *user)
{
    return paxos_change_begin(paxos_of(registers), true, address, on_done, user);
}

static int op_remove(struct registers *registers, const char *address, registers_on_done *on_done, void *user)
{
    return paxos_change_begin(paxos_of(registers), false, address, on_done, user);
}

static int op_serve(struct registers *registers, struct bytes request, struct buf *out)
{
    struct paxos_message answer;
    int rc = answer_request(paxos_of(registers), request, &answer);
    return rc < 0 ? rc : paxos_message_encode(out, &answer);
}

static void op_try_host(struct registers *registers, struct bytes host)
{
    paxos_locate_try_host(paxos_of(registers), host);
}

static void op_free(struct registers *registers, void (*on_closed)(void *user), void *user)
{
    struct paxos *paxos = paxos_of(registers);
    paxos->is_closing = true;
    paxos->host->close(paxos->host, on_closed, user);
}

static const struct registers_ops ops = {.get = op_get,
                                         .swap = op_swap,
                                         .watch = op_watch,
                                         .add = op_add,
                                         .remove = op_remove,
                                         .serve = op_serve,
                                         .try_host = op_try_host,
                                         .free = op_free};

struct registers *paxos_registers(struct paxos *paxos) { return &paxos->registers; }

int paxos_new(struct paxos_host *host, struct disk *disk, const struct sentinel_list *configured, uint64_t seed,
              struct paxos **ret_paxos, struct errmsg *errmsg)
{
    struct paxos *paxos = malloc(sizeof *paxos);
    if (!paxos)
        return errmsg_set(errmsg, -ENOMEM, "%s", error_text(-ENOMEM));
    *paxos = (struct paxos){.registers = {.ops = &ops, .sentinels = *configured},
                            .host = host,
                            .configured = *configured,
                            .members = &paxos->acceptor.members,
                            .founding = {.begin_ms = INT64_MIN, .obstacle = {"the sentinels are being asked"}},
                            .chance = seed,
                            .is_ticking = true}; /* the host is not woken before it has the core */
    TAILQ_INIT(&paxos->rounds);
    paxos->ballot.run = paxos_random(paxos);
    int rc = paxos_acceptor_open(&paxos->acceptor, disk, paxos_random(paxos), errmsg);
    if (rc < 0) {
        free(paxos);
        return rc;
    }
    refresh(paxos);
    paxos->is_ticking = false;
    *ret_paxos = paxos;
    return 0;
}

void paxos_free(struct paxos *paxos)
{
    if (!paxos)
        return;
    paxos->is_closing = true;
    paxos_proposer_close(paxos);
    paxos_change_close(paxos);
    for (struct paxos_watch *watch; (watch = LIST_FIRST(&paxos->watches)); free(watch))
        LIST_REMOVE(watch, list);
    paxos_acceptor_close(&paxos->acceptor);
    buf_close(&paxos->own_requests);
    free(paxos);
}
