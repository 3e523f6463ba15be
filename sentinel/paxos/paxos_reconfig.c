/* Adds and removes members, one at a time, or changes their addresses, while the registers are in use.
 *
 *   SURVEYING ──> COLLECTING ──> REWRITING ──> SWAPPING ──┐     whenever the list changes: SURVEYING
 *       │ refused                    │ no step is left    │
 *       v                            v: done              └──> the list has changed
 *
 * The survey asks who answers, and plans the next step towards what was asked for. Then the present list is settled:
 * each register that a majority knows is written again under this list. A majority of the next list shares a member
 * with a majority of this one, but perhaps with none of the list before; after the rewriting nothing depends on that
 * older list. The step itself is a swap of the register PAXOS_MEMBERS_NAME, so of two changes at once one wins, and the
 * other plans anew. A change that is broken off leaves nothing to repair, since the next one settles first.
 */
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    SURVEY_MS = REGISTER_PATIENCE_MS,
    STALL_MS = 3000,                                           /* a change that makes no progress for so long fails */
    CHANGE_MS = REGISTER_CHANGE_MS - 2 * REGISTER_PATIENCE_MS, /* its last call has to end too */
};

enum stage { NEW, SURVEYING, COLLECTING, REWRITING, SWAPPING, SWAPPED };

struct paxos_change {
    bool adds;
    char address[MEMBER_ADDRESS_BYTES]; /* "": only the addresses of members change */
    registers_on_done *on_done;
    void *user;
    enum stage stage;
    int64_t end_ms, progress_ms;
    uint64_t serial; /* paxos->serial at the last progress */
    struct paxos_poll poll;
    uint64_t newcomer; /* the acceptor that has answered at `address`; 0: none */
    bool newcomer_is_foreign;
    char refusal[PAXOS_REFUSAL_BYTES]; /* by what runs at `address`; "": none */
    uint64_t answerers[SENTINELS_MAX]; /* who has answered this survey at each member's address; 0: nobody */
    struct paxos_members next;         /* the planned step; the present list if none is left */
    bool has_planned_step;             /* ever */
    struct buf names;                  /* to rewrite, REGISTER_NAME_BYTES each */
    bool is_calling;
};

static int begin(struct paxos *paxos, bool adds, const char *address, registers_on_done *on_done, void *user)
{
    if (paxos->is_closing)
        return -ECANCELED;
    if (paxos->change)
        return KV_BUSY;
    struct paxos_change *change = malloc(sizeof *change);
    if (!change)
        return -ENOMEM;
    *change = (struct paxos_change){.adds = adds, .on_done = on_done, .user = user};
    snprintf(change->address, sizeof change->address, "%s", address);
    paxos->change = change;
    paxos_wake(paxos);
    return 0;
}

int paxos_change_begin(struct paxos *paxos, bool adds, const char *address, registers_on_done *on_done, void *user)
{
    return address[0] && strlen(address) < MEMBER_ADDRESS_BYTES ? begin(paxos, adds, address, on_done, user) : -EINVAL;
}

int paxos_change_begin_readdress(struct paxos *paxos, registers_on_done *on_done, void *user)
{
    return begin(paxos, false, "", on_done, user);
}

const char *paxos_change_route(const struct paxos *paxos, unsigned place)
{
    const struct paxos_change *change = paxos->change;
    return change && change->newcomer == paxos->members->ids[place] ? change->address
                                                                    : paxos_locate_routes(paxos)->addresses[place];
}

/* --- the end ------------------------------------------------------------------------------------------------------ */

static void end(struct paxos *paxos, int rc, const char *text)
{
    struct paxos_change *change = paxos->change;
    paxos->change = NULL;
    change->on_done(change->user, rc, text);
    buf_close(&change->names);
    free(change);
}

static void succeed(struct paxos *paxos)
{
    const struct paxos_change *change = paxos->change;
    struct errmsg message;
    const char *state = !change->adds              ? "no member any more"
                        : change->has_planned_step ? "a member now"
                                                   : "a member already";
    errmsg_set(&message, 0, "%s is %s; the sentinels are ", change->address, state);
    paxos_words_list(&message, &paxos->members->list, ~0u, ", ");
    end(paxos, 0, message.text);
}

/* The last rewriting only hands a new member its copies early: the change has happened without it. */
static void give_up(struct paxos *paxos)
{
    const struct paxos_change *change = paxos->change;
    struct errmsg errmsg;
    if (change->has_planned_step && change->stage != SURVEYING && change->next.version == paxos->members->version) {
        succeed(paxos);
        return;
    }
    int rc = paxos_words_failure(paxos, change->serial, &errmsg);
    if (change->has_planned_step)
        errmsg_append(&errmsg, "; the change may still take effect, so repeat it until it succeeds");
    end(paxos, rc, errmsg.text);
}

void paxos_change_close(struct paxos *paxos)
{
    if (paxos->change)
        end(paxos, -ECANCELED, "this sentinel is ending");
}

/* --- the plan: each function changes `next`, or returns an error and says why ------------------------------------- */

static int plan_removal(const struct paxos_change *change, struct paxos_members *next, struct errmsg *errmsg)
{
    int place = paxos_address_find(&next->list, change->address);
    if (place < 0 && !change->has_planned_step) {
        errmsg_set(errmsg, -ENOENT, "%s is no member; the sentinels are ", change->address);
        paxos_words_list(errmsg, &next->list, ~0u, ", ");
        return -ENOENT;
    }
    if (place >= 0 && next->list.count == 1)
        return errmsg_set(errmsg, -EINVAL, "%s is the last sentinel: add another one first", change->address);
    if (place >= 0)
        paxos_members_drop(next, (unsigned)place);
    return 0;
}

/* The member at whose address the newcomer answers, however that is spelt; another one goes before itself. -1: none. */
static int place_of_newcomer(const struct paxos_change *change, const struct paxos_members *members)
{
    for (unsigned i = 0; i < members->list.count; i++)
        if (change->answerers[i] == change->newcomer && members->ids[i] != change->newcomer)
            return (int)i;
    return paxos_address_find(&members->list, change->address);
}

static int plan_addition(const struct paxos_change *change, struct paxos_members *next, struct errmsg *errmsg)
{
    int place = place_of_newcomer(change, next);
    if (change->newcomer_is_foreign)
        return errmsg_set(errmsg, -EINVAL,
                          "%s belongs to other registers: stop it, empty its directory, name these sentinels in its "
                          "`sentinels`, and start it",
                          change->address);
    if (!change->newcomer && change->refusal[0])
        return errmsg_set(errmsg, -ETIMEDOUT, "%s refuses: %s; it must be a sentinel with the same password",
                          change->address, change->refusal);
    if (!change->newcomer)
        return errmsg_set(errmsg, -ETIMEDOUT, "no sentinel answers at %s: start it first, with the same password",
                          change->address);
    if (place < 0 && next->list.count == SENTINELS_MAX && paxos_members_find(next, change->newcomer) < 0)
        return errmsg_set(errmsg, -ENOSPC, "there are %d sentinels, which is the most: remove one first",
                          SENTINELS_MAX);
    if (place < 0)
        paxos_members_put(next, change->newcomer, change->address);
    else if (next->ids[place] != change->newcomer && next->list.count > 1)
        paxos_members_drop(next, (unsigned)place);
    else if (next->ids[place] != change->newcomer)
        return errmsg_set(errmsg, -EINVAL,
                          "%s is the last member, and another sentinel answers there: first add the member at "
                          "its new address",
                          change->address);
    return 0;
}

static int check_majority(const struct paxos *paxos, const struct paxos_members *next, struct errmsg *errmsg)
{
    const struct paxos_change *change = paxos->change;
    unsigned answering = 0;
    for (unsigned i = 0; i < next->list.count; i++) {
        int place = paxos_members_find(paxos->members, next->ids[i]);
        answering |= (unsigned)(place < 0 || (change->poll.granted >> place & 1)) << i;
    }
    if (paxos_members_are_majority(next, answering))
        return 0;
    errmsg_set(errmsg, -EINVAL, "after this change no majority of the sentinels would answer: first start or remove ");
    paxos_words_list(errmsg, &next->list, ~answering, " or ");
    return -EINVAL;
}

static int plan(const struct paxos *paxos, struct paxos_members *ret_next, struct errmsg *errmsg)
{
    const struct paxos_change *change = paxos->change;
    if (!paxos_members_are_majority(paxos->members, change->poll.granted))
        return paxos_words_failure(paxos, change->serial, errmsg);
    *ret_next = *paxos->members;
    if (!change->address[0]) {
        ret_next->list = *paxos_locate_routes(paxos);
        ret_next->version++;
        return 0;
    }
    int rc = change->adds ? plan_addition(change, ret_next, errmsg) : plan_removal(change, ret_next, errmsg);
    return rc < 0 ? rc : check_majority(paxos, ret_next, errmsg);
}

/* --- the stages --------------------------------------------------------------------------------------------------- */

static void note_progress(struct paxos *paxos)
{
    paxos->change->progress_ms = paxos->now_ms;
    paxos->change->serial = ++paxos->serial;
    paxos_wake(paxos);
}

static void enter(struct paxos *paxos, enum stage stage)
{
    paxos->change->stage = stage;
    memset(paxos->change->answerers, 0, sizeof paxos->change->answerers);
    paxos_poll_begin(paxos, &paxos->change->poll);
    note_progress(paxos);
}

/* The address of a member that has not answered yet may lead to the newcomer, which would then be listed twice. */
static bool awaits_members(struct paxos *paxos)
{
    const struct paxos_change *change = paxos->change;
    if (!change->adds || (change->has_planned_step && paxos_members_find(paxos->members, change->newcomer) >= 0))
        return false;
    for (unsigned i = 0; i < paxos->members->list.count; i++)
        if (!change->answerers[i])
            return !paxos_is_due(paxos, change->progress_ms + SURVEY_MS);
    return false;
}

static void survey(struct paxos *paxos)
{
    struct paxos_change *change = paxos->change;
    struct paxos_message hello = {.kind = PAXOS_HELLO, .tag = change->poll.tag};
    struct errmsg errmsg;
    bool awaits_newcomer = change->adds && !change->newcomer && !change->newcomer_is_foreign;
    bool is_complete = paxos->members->registers_id && !awaits_newcomer &&
                       change->poll.granted == (1u << paxos->members->list.count) - 1;
    int rc = plan(paxos, &change->next, &errmsg);
    if (rc == 0 && awaits_members(paxos)) {
        paxos_poll_send(paxos, &change->poll, &hello);
    } else if (rc == 0) {
        if (!change->adds && change->address[0] && change->has_planned_step) /* the members greet only each other */
            paxos_send(paxos, change->address, 0, &hello);
        change->has_planned_step |= change->next.version != paxos->members->version;
        change->names.len = 0;
        enter(paxos, COLLECTING);
    } else if (is_complete ||
               paxos_is_due(paxos, change->progress_ms + (change->has_planned_step ? STALL_MS : SURVEY_MS))) {
        end(paxos, rc, errmsg.text);
    } else {
        if (awaits_newcomer && paxos->now_ms >= change->poll.repeat_ms)
            paxos_send(paxos, change->address, 0, &hello);
        paxos_poll_send(paxos, &change->poll, &hello);
    }
}

static void collect(struct paxos *paxos)
{
    struct paxos_message request = {.kind = PAXOS_NAMES};
    if (paxos_members_are_majority(paxos->members, paxos->change->poll.granted))
        enter(paxos, REWRITING);
    else
        paxos_poll_send(paxos, &paxos->change->poll, &request);
}

/* A call that has failed is made again. */
static void on_value(void *user, int rc, const struct register_value *value, const char *why)
{
    struct paxos *paxos = user;
    (void)value, (void)why;
    paxos->change->is_calling = false;
    paxos_wake(paxos);
    if (rc < 0)
        return;
    if (paxos->change->stage == SWAPPING)
        paxos->change->stage = SWAPPED;
    else
        paxos->change->names.len -= REGISTER_NAME_BYTES;
    note_progress(paxos);
}

static void note_call(struct paxos *paxos, int rc)
{
    if (rc < 0)
        end(paxos, rc, error_text(rc));
    else
        paxos->change->is_calling = true;
}

static void rewrite(struct paxos *paxos)
{
    const struct buf *names = &paxos->change->names;
    if (names->len)
        note_call(paxos, paxos_proposer_call(paxos, PAXOS_REWRITE, names->data + names->len - REGISTER_NAME_BYTES, 0,
                                             NULL, on_value, paxos));
    else if (paxos->change->next.version != paxos->members->version)
        enter(paxos, SWAPPING);
    else
        succeed(paxos);
}

/* The register has the version of its list, and is empty while the first list holds. */
static void swap(struct paxos *paxos)
{
    const struct paxos_members *next = &paxos->change->next;
    uint64_t expected = paxos->members->version == 1 ? 0 : paxos->members->version;
    struct buf bytes = {0};
    int rc = PEER_CODEC_PUT(&bytes, PEER_CODEC_VERSION);
    if (rc == 0)
        rc = paxos_members_encode(&bytes, next);
    const struct register_value value = {next->version, paxos_random(paxos), buf_bytes(&bytes)};
    if (rc == 0)
        rc = paxos_proposer_call(paxos, PAXOS_SWAP, PAXOS_MEMBERS_NAME, expected, &value, on_value, paxos);
    buf_close(&bytes);
    note_call(paxos, rc);
}

void paxos_change_tick(struct paxos *paxos)
{
    struct paxos_change *change = paxos->change;
    if (!change || change->is_calling)
        return;
    if (change->stage == NEW)
        change->end_ms = paxos->now_ms + CHANGE_MS;
    if (change->stage == NEW || change->poll.version != paxos->members->version)
        enter(paxos, SURVEYING);
    if (!change->address[0] && change->stage == SURVEYING &&
        sentinel_list_equal(paxos_locate_routes(paxos), &paxos->members->list))
        end(paxos, 0, "no member has moved");
    else if (paxos_is_due(paxos, change->end_ms))
        give_up(paxos);
    else if (change->stage == SURVEYING)
        survey(paxos);
    else if (paxos_is_due(paxos, change->progress_ms + STALL_MS))
        give_up(paxos);
    else if (change->stage == COLLECTING)
        collect(paxos);
    else if (change->stage == REWRITING)
        rewrite(paxos);
    else if (change->stage == SWAPPING)
        swap(paxos);
    else /* won or lost, a swap brings a newer list, unless votes have vanished */
        end(paxos, -EBADMSG,
            "the stored list of sentinels is older than the one in use, so files of theirs were removed or restored: "
            "stop all sentinels, empty their directories, and start them");
}

/* --- answers ------------------------------------------------------------------------------------------------------ */

static bool has_name(const struct buf *names, const char *name)
{
    for (size_t at = 0; at < names->len; at += REGISTER_NAME_BYTES)
        if (strcmp(names->data + at, name) == 0)
            return true;
    return false;
}

static int note_names(struct buf *names, struct bytes packed)
{
    struct decode decode = {packed.data, packed.len ? packed.data + packed.len : packed.data, false};
    int rc = 0;
    while (rc == 0 && peer_codec_has_more(&decode)) {
        char name[REGISTER_NAME_BYTES] = "";
        peer_codec_get_text(&decode, name, sizeof name);
        if (!paxos_name_is_valid(name))
            rc = -EPROTO;
        else if (!has_name(names, name))
            rc = buf_append(names, name, sizeof name);
    }
    return rc;
}

void paxos_change_refused(struct paxos *paxos, const char *address, const char *why)
{
    if (paxos->change && strcmp(address, paxos->change->address) == 0)
        snprintf(paxos->change->refusal, sizeof paxos->change->refusal, "%s", why);
}

void paxos_change_take(struct paxos *paxos, const struct paxos_message *answer)
{
    struct paxos_change *change = paxos->change;
    if (!change || change->stage == NEW || answer->tag != change->poll.tag)
        return;
    if (answer->kind == PAXOS_HELLO && change->adds && strcmp(answer->address, change->address) == 0) {
        change->newcomer_is_foreign = answer->verdict == PAXOS_FOREIGN;
        change->newcomer = change->newcomer_is_foreign ? 0 : answer->acceptor;
    }
    int place = paxos_members_find(paxos->members, answer->addressee);
    if (answer->kind == PAXOS_HELLO && place >= 0 && change->poll.version == paxos->members->version)
        change->answerers[place] = answer->acceptor;
    bool brings_names = change->stage == COLLECTING && paxos_poll_is_grant(paxos, &change->poll, answer);
    if (brings_names && note_names(&change->names, answer->value.bytes) < 0)
        return;
    paxos_poll_count(paxos, &change->poll, answer);
    paxos_wake(paxos);
}
