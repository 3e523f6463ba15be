/* Reconfiguration: adds or removes one member at a time, or updates member addresses, while the registers stay in use.
 *
 *    PROBING ────> COLLECTING ──> REWRITING ──> SWAPPING ──┐     whenever the list changes: PROBING
 *        │ rejected                   │ no step is left    │
 *        v                            v: done              └──> the list has changed
 *
 * PROBING finds the reachable members and plans the next step toward the requested list. COLLECTING and REWRITING then
 * write every register known to a majority again under the current list. This is needed because a majority of the next
 * list intersects every majority of the current list, but not necessarily of the previous one. After the rewrite, no
 * value depends on the previous list.
 *
 * The step itself is a compare-and-swap of the register PAXOS_MEMBERS_NAME. Of two concurrent reconfigurations one
 * wins, and the other plans again. An interrupted reconfiguration needs no repair, because the next one starts with the
 * rewrite.
 */
#include "sentinel/paxos/paxos_internal.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    PROBE_MS = REGISTER_CALL_MS,
    /* a reconfiguration fails after this long without progress */
    STALL_MS = 3000,
    RECONFIG_MS = REGISTER_CHANGE_MS - 2 * REGISTER_CALL_MS, /* leaves time for the last call to complete */
};

static int begin(struct paxos *paxos, bool is_add, const char *address, registers_on_done *on_done, void *user)
{
    if (paxos->is_closing)
        return -ECANCELED;
    if (paxos->reconfig)
        return KV_BUSY;
    struct paxos_reconfig *reconfig = malloc(sizeof *reconfig);
    if (!reconfig)
        return -ENOMEM;
    *reconfig = (struct paxos_reconfig){.is_add = is_add, .on_done = on_done, .user = user};
    snprintf(reconfig->address, sizeof reconfig->address, "%s", address);
    paxos->reconfig = reconfig;
    paxos_wake(paxos);
    return 0;
}

int paxos_reconfig_begin(struct paxos *paxos, bool is_add, const char *address, registers_on_done *on_done, void *user)
{
    return address[0] && strlen(address) < MEMBER_ADDRESS_BYTES ? begin(paxos, is_add, address, on_done, user)
                                                                : -EINVAL;
}

int paxos_reconfig_begin_readdress(struct paxos *paxos, registers_on_done *on_done, void *user)
{
    return begin(paxos, false, "", on_done, user);
}

/* --- completion --- */

static void end(struct paxos *paxos, int rc, const char *text)
{
    struct paxos_reconfig *reconfig = paxos->reconfig;
    paxos->reconfig = NULL;
    reconfig->on_done(reconfig->user, rc, text);
    buf_close(&reconfig->names);
    free(reconfig);
}

static void succeed(struct paxos *paxos)
{
    const struct paxos_reconfig *reconfig = paxos->reconfig;
    struct errmsg message;
    const char *state = !reconfig->is_add            ? "no longer a member"
                        : reconfig->has_planned_step ? "now a member"
                                                     : "already a member";
    errmsg_set(&message, 0, "%s is %s; the sentinels are ", reconfig->address, state);
    paxos_errors_append_list(&message, &paxos->members->list, ~0u, ", ");
    end(paxos, 0, message.text);
}

/* A timeout in the final rewrite counts as success: the list has already changed, and that rewrite only copies the
 * values to a new member early. */
static void time_out(struct paxos *paxos)
{
    const struct paxos_reconfig *reconfig = paxos->reconfig;
    struct errmsg errmsg;
    if (reconfig->has_planned_step && reconfig->stage != RECONFIG_PROBING &&
        reconfig->next.version == paxos->members->version) {
        succeed(paxos);
        return;
    }
    int rc = paxos_errors_describe_failure(paxos, reconfig->serial, &errmsg);
    if (reconfig->has_planned_step)
        errmsg_append(&errmsg, "; the change may still take effect, so repeat it until it succeeds");
    end(paxos, rc, errmsg.text);
}

void paxos_reconfig_close(struct paxos *paxos)
{
    if (paxos->reconfig)
        end(paxos, -ECANCELED, "this sentinel is shutting down");
}

/* --- planning: each function updates `next`, or returns an error and sets `errmsg` --- */

static int plan_removal(const struct paxos_reconfig *reconfig, struct paxos_members *next, struct errmsg *errmsg)
{
    int index = paxos_address_find(&next->list, reconfig->address);
    if (index < 0 && !reconfig->has_planned_step) {
        errmsg_set(errmsg, -ENOENT, "%s is not a member; the sentinels are ", reconfig->address);
        paxos_errors_append_list(errmsg, &next->list, ~0u, ", ");
        return -ENOENT;
    }
    if (index >= 0 && next->list.count == 1)
        return errmsg_set(errmsg, -EINVAL, "%s is the last sentinel: add another one first", reconfig->address);
    if (index >= 0)
        paxos_members_drop(next, (unsigned)index);
    return 0;
}

/* Returns the index of the member at whose address the candidate replies, however the address is spelled, or -1. A
 * member other than the candidate takes precedence. */
static int find_member_at_candidate(const struct paxos_reconfig *reconfig, const struct paxos_members *members)
{
    for (unsigned i = 0; i < members->list.count; i++)
        if (reconfig->responders[i] == reconfig->candidate && members->ids[i] != reconfig->candidate)
            return (int)i;
    return paxos_address_find(&members->list, reconfig->address);
}

/* Plans one step toward a list that has the candidate at its address. Leaves `next` unchanged if it already has. */
static int plan_addition(const struct paxos_reconfig *reconfig, struct paxos_members *next, struct errmsg *errmsg)
{
    /* Members are listed by acceptor id, which only the candidate's reply reveals. */
    if (reconfig->candidate_is_foreign)
        return errmsg_set(errmsg, -EINVAL,
                          "%s belongs to other registers: stop it, empty its directory, list these sentinels in its "
                          "`sentinels`, and start it",
                          reconfig->address);
    if (!reconfig->candidate && reconfig->rejection[0])
        return errmsg_set(errmsg, -ETIMEDOUT, "%s replied: %s; it must be a sentinel with the same password",
                          reconfig->address, reconfig->rejection);
    if (!reconfig->candidate)
        return errmsg_set(errmsg, -ETIMEDOUT, "no sentinel replies at %s: start it first, with the same password",
                          reconfig->address);

    /* No member has this address. A member that has moved there keeps its entry, and so needs no free one. */
    int index = find_member_at_candidate(reconfig, next);
    if (index < 0) {
        if (next->list.count == SENTINELS_MAX && paxos_members_find(next, reconfig->candidate) < 0)
            return errmsg_set(errmsg, -ENOSPC, "there are %d sentinels, which is the limit: remove one first",
                              SENTINELS_MAX);
        paxos_members_put(next, reconfig->candidate, reconfig->address);
        return 0;
    }
    if (next->ids[index] == reconfig->candidate)
        return 0;

    /* The address is listed with another id, as after the loss of a disk. Consecutive lists may differ in only one
     * member, so this step removes that id, and the next adds the candidate. */
    if (next->list.count <= 1)
        return errmsg_set(
            errmsg, -EINVAL,
            "%s is the last member, and another sentinel replies there: first add the member at its new address",
            reconfig->address);
    paxos_members_drop(next, (unsigned)index);
    return 0;
}

static int check_majority(const struct paxos *paxos, const struct paxos_members *next, struct errmsg *errmsg)
{
    const struct paxos_reconfig *reconfig = paxos->reconfig;
    unsigned reachable = 0;
    for (unsigned i = 0; i < next->list.count; i++) {
        int index = paxos_members_find(paxos->members, next->ids[i]);
        reachable |= (unsigned)(index < 0 || (reconfig->poll.granted >> index & 1)) << i;
    }
    if (paxos_members_are_majority(next, reachable))
        return 0;
    errmsg_set(errmsg, -EINVAL,
               "after this change no majority of the sentinels would be reachable: first start or remove ");
    paxos_errors_append_list(errmsg, &next->list, ~reachable, " or ");
    return -EINVAL;
}

static int plan(const struct paxos *paxos, struct paxos_members *ret_next, struct errmsg *errmsg)
{
    const struct paxos_reconfig *reconfig = paxos->reconfig;
    if (!paxos_members_are_majority(paxos->members, reconfig->poll.granted))
        return paxos_errors_describe_failure(paxos, reconfig->serial, errmsg);
    *ret_next = *paxos->members;
    if (!reconfig->address[0]) {
        ret_next->list = *paxos_routes(paxos);
        ret_next->version++;
        return 0;
    }
    int rc = reconfig->is_add ? plan_addition(reconfig, ret_next, errmsg) : plan_removal(reconfig, ret_next, errmsg);
    return rc < 0 ? rc : check_majority(paxos, ret_next, errmsg);
}

/* --- stages --- */

static void record_progress(struct paxos *paxos)
{
    paxos->reconfig->progress_ms = paxos->now_ms;
    paxos->reconfig->serial = ++paxos->serial;
    paxos_wake(paxos);
}

static void enter(struct paxos *paxos, enum reconfig_stage stage)
{
    paxos->reconfig->stage = stage;
    memset(paxos->reconfig->responders, 0, sizeof paxos->reconfig->responders);
    paxos_poll_begin(paxos, &paxos->reconfig->poll);
    record_progress(paxos);
}

/* Returns whether to keep waiting for probe replies. The address of a member that has not replied yet may lead to the
 * candidate, which would then be listed twice. */
static bool awaits_members(struct paxos *paxos)
{
    const struct paxos_reconfig *reconfig = paxos->reconfig;
    if (!reconfig->is_add ||
        (reconfig->has_planned_step && paxos_members_find(paxos->members, reconfig->candidate) >= 0))
        return false;
    for (unsigned i = 0; i < paxos->members->list.count; i++)
        if (!reconfig->responders[i])
            return !paxos_is_due(paxos, reconfig->progress_ms + PROBE_MS);
    return false;
}

/* Plans the next step from the replies so far. Then starts that step, fails, or keeps probing. */
static void probe(struct paxos *paxos)
{
    struct paxos_reconfig *reconfig = paxos->reconfig;
    struct paxos_message hello = {.kind = PAXOS_HELLO, .tag = reconfig->poll.tag};
    struct errmsg errmsg;

    int rc = plan(paxos, &reconfig->next, &errmsg);
    if (rc == 0 && awaits_members(paxos)) {
        paxos_poll_send(paxos, &reconfig->poll, &hello);
        return;
    }
    if (rc == 0) {
        /* Notify the removed sentinel, because members ping only each other. */
        if (!reconfig->is_add && reconfig->address[0] && reconfig->has_planned_step)
            paxos_send(paxos, reconfig->address, 0, &hello);
        reconfig->has_planned_step |= reconfig->next.version != paxos->members->version;
        reconfig->names.len = 0;
        enter(paxos, RECONFIG_COLLECTING);
        return;
    }

    /* A later reply may still make the plan succeed, so the error is final only after all replies or a timeout. */
    bool awaits_candidate = reconfig->is_add && !reconfig->candidate && !reconfig->candidate_is_foreign;
    bool has_all_replies = paxos->members->registers_id && !awaits_candidate &&
                           reconfig->poll.granted == (1u << paxos->members->list.count) - 1;
    int64_t timeout_ms = reconfig->has_planned_step ? STALL_MS : PROBE_MS;
    if (has_all_replies || paxos_is_due(paxos, reconfig->progress_ms + timeout_ms)) {
        end(paxos, rc, errmsg.text);
        return;
    }

    /* The poll reaches only the members, so the candidate is pinged separately, at the same interval. */
    if (awaits_candidate && paxos->now_ms >= reconfig->poll.repeat_ms)
        paxos_send(paxos, reconfig->address, 0, &hello);
    paxos_poll_send(paxos, &reconfig->poll, &hello);
}

static void collect(struct paxos *paxos)
{
    struct paxos_message request = {.kind = PAXOS_NAMES};
    if (paxos_members_are_majority(paxos->members, paxos->reconfig->poll.granted))
        enter(paxos, RECONFIG_REWRITING);
    else
        paxos_poll_send(paxos, &paxos->reconfig->poll, &request);
}

/* A failed call is retried in the next tick. */
static void on_value(void *user, int rc, const struct register_value *value, const char *reason)
{
    struct paxos *paxos = user;
    (void)value, (void)reason;
    paxos->reconfig->is_calling = false;
    paxos_wake(paxos);
    if (rc < 0)
        return;
    if (paxos->reconfig->stage == RECONFIG_SWAPPING)
        paxos->reconfig->stage = RECONFIG_SWAPPED;
    else
        paxos->reconfig->names.len -= REGISTER_NAME_BYTES;
    record_progress(paxos);
}

static void track_call(struct paxos *paxos, int rc)
{
    if (rc < 0)
        end(paxos, rc, error_text(rc));
    else
        paxos->reconfig->is_calling = true;
}

static void rewrite(struct paxos *paxos)
{
    const struct buf *names = &paxos->reconfig->names;
    if (names->len)
        track_call(paxos, paxos_proposer_call(paxos, PAXOS_REWRITE, names->data + names->len - REGISTER_NAME_BYTES, 0,
                                              NULL, on_value, paxos));
    else if (paxos->reconfig->next.version != paxos->members->version)
        enter(paxos, RECONFIG_SWAPPING);
    else
        succeed(paxos);
}

/* The register's version equals the version of the list in it. The register is empty while the first list is in
 * effect. */
static void swap(struct paxos *paxos)
{
    const struct paxos_members *next = &paxos->reconfig->next;
    uint64_t expected = paxos->members->version == 1 ? 0 : paxos->members->version;
    struct buf bytes = {0};
    int rc = PEER_CODEC_PUT(&bytes, PEER_CODEC_VERSION);
    if (rc == 0)
        rc = paxos_members_encode(&bytes, next);
    const struct register_value value = {next->version, paxos_random(paxos), buf_bytes(&bytes)};
    if (rc == 0)
        rc = paxos_proposer_call(paxos, PAXOS_SWAP, PAXOS_MEMBERS_NAME, expected, &value, on_value, paxos);
    buf_close(&bytes);
    track_call(paxos, rc);
}

/* Advances the running reconfiguration, if there is one. Ends it with an error at a stall or at its deadline, unless
 * the requested list is already in effect (time_out). */
void paxos_reconfig_tick(struct paxos *paxos)
{
    struct paxos_reconfig *reconfig = paxos->reconfig;
    /* A pending call has its own timeout, and its callback needs `reconfig`. */
    if (!reconfig || reconfig->is_calling)
        return;

    /* A plan and its rewrite are valid for one list only, so every new list restarts the probing. */
    if (reconfig->stage == RECONFIG_NEW)
        reconfig->end_ms = paxos->now_ms + RECONFIG_MS;
    if (reconfig->stage == RECONFIG_NEW || reconfig->poll.version != paxos->members->version)
        enter(paxos, RECONFIG_PROBING);

    /* PROBING precedes the test for a stall, because `probe` has its own timeout, with a more specific error. */
    if (!reconfig->address[0] && reconfig->stage == RECONFIG_PROBING &&
        sentinel_list_equal(paxos_routes(paxos), &paxos->members->list))
        end(paxos, 0, "no member has moved");
    else if (paxos_is_due(paxos, reconfig->end_ms))
        time_out(paxos);
    else if (reconfig->stage == RECONFIG_PROBING)
        probe(paxos);
    else if (paxos_is_due(paxos, reconfig->progress_ms + STALL_MS))
        time_out(paxos);
    else if (reconfig->stage == RECONFIG_COLLECTING)
        collect(paxos);
    else if (reconfig->stage == RECONFIG_REWRITING)
        rewrite(paxos);
    else if (reconfig->stage == RECONFIG_SWAPPING)
        swap(paxos);
    else /* Whether it wins or loses, a swap yields a newer list, unless votes have been lost. */
        end(paxos, -EBADMSG,
            "the stored list of sentinels is older than the one in use, so their files were removed or restored: stop "
            "all sentinels, empty their directories, and start them");
}

/* --- replies --- */

static bool has_name(const struct buf *names, const char *name)
{
    for (size_t at = 0; at < names->len; at += REGISTER_NAME_BYTES)
        if (strcmp(names->data + at, name) == 0)
            return true;
    return false;
}

static int merge_names(struct buf *names, struct bytes packed)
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

void paxos_reconfig_record_rejection(struct paxos *paxos, const char *address, const char *reason)
{
    if (paxos->reconfig && strcmp(address, paxos->reconfig->address) == 0)
        snprintf(paxos->reconfig->rejection, sizeof paxos->reconfig->rejection, "%s", reason);
}

/* Records a reply to the current poll of PROBING or COLLECTING. Changes no stage: the next tick does that. */
void paxos_reconfig_handle_reply(struct paxos *paxos, const struct paxos_message *reply)
{
    struct paxos_reconfig *reconfig = paxos->reconfig;
    if (!reconfig || reconfig->stage == RECONFIG_NEW || reply->tag != reconfig->poll.tag)
        return;

    /* The candidate's id is not known in advance, so its reply is recognized by the address that it repeats. A sole
     * member's internal reply repeats its listed address even after a move, which no other member would correct. */
    bool is_unconfirmed = paxos->members->list.count == 1 && paxos_is_internal_reply(paxos, reply);
    bool is_from_candidate = strcmp(reply->address, reconfig->address) == 0 && !is_unconfirmed;
    if (reply->kind == PAXOS_HELLO && reconfig->is_add && is_from_candidate) {
        reconfig->candidate_is_foreign = reply->result == PAXOS_FOREIGN;
        reconfig->candidate = reconfig->candidate_is_foreign ? 0 : reply->acceptor;
    }

    /* Record which acceptor replies at each member's address, for find_member_at_candidate. The indexes are those of
     * the poll's list. */
    int index = paxos_members_find(paxos->members, reply->addressee);
    if (reply->kind == PAXOS_HELLO && index >= 0 && reconfig->poll.version == paxos->members->version)
        reconfig->responders[index] = reply->acceptor;

    /* A grant must not count without its names, or a register could miss the rewrite. The request will be repeated. */
    bool brings_names = reconfig->stage == RECONFIG_COLLECTING && paxos_poll_is_grant(paxos, &reconfig->poll, reply);
    if (brings_names && merge_names(&reconfig->names, reply->value.bytes) < 0)
        return;
    paxos_poll_count(paxos, &reconfig->poll, reply);

    /* A majority that is still saving has not stalled. */
    if (reply->is_saving && paxos_poll_awaits_disks(paxos, &reconfig->poll))
        reconfig->progress_ms = paxos->now_ms;
    paxos_wake(paxos);
}
