/* Polls: a member requests the status of all other members, and acts on the replies.
 *
 *    START       the configuration lists this restarted node as the primary: election_after_restart decides
 *    MEMBERSHIP  a primary sends the membership to disconnected members, and learns of a newer one. So does a replica
 *                that finds no primary, because the elected node may not know of its election
 *    REMOVAL     before a primary removes a member from the in-sync set, or after a replica has rejected its epoch,
 *                it checks whether another node has been promoted
 *    PROMOTION   an operator's command: election_promote decides
 *    PROMISES    the second phase of a promotion: the other members promise the new epoch
 *
 * With sentinels, their register replaces START and REMOVAL, and makes the final decision on a promotion.
 */
#include "kvcore/base/error.h"
#include "replica/member/member_internal.h"

#include <stdio.h>

enum {
    POLL_PERIOD_MS = 1000,
    POLL_TIMEOUT_MS = 1000,
    FAST_TIMEOUT_MS = 100, /* while writes wait for an unresponsive member */
    PROMOTION_TIMEOUT_MS = 1500,
    SWAP_TIMEOUT_MS = 3000,
    UNMONITOR_WAIT_MS = 3000, /* time that must pass after the last status request from a sentinel */
};

/* --- promotion --- */

const char *member_check_promotion(const struct member *member, bool unmonitors, int64_t now_ms,
                                   char buffer[ERROR_TEXT_BYTES])
{
    int64_t probed_ms = member->register_client.probed_ms, ago_ms = now_ms - probed_ms;
    if (member->file.is_sub)
        return "a sub-replica never takes over; `kv replicaof none` makes it standalone with the data it has";
    if (member->identity.is_unverified)
        return member->blocked_reason[0] ? member->blocked_reason : "this node is still starting; try again";
    if (member->file.is_foreign)
        return "this node has none of the shard's data yet";
    if (!unmonitors || !probed_ms || ago_ms >= UNMONITOR_WAIT_MS ||
        register_client_is_unreachable(&member->register_client, now_ms))
        return NULL;
    snprintf(buffer, ERROR_TEXT_BYTES,
             "a sentinel polled this node %.1f s ago, so the sentinels may still monitor this shard; once all are "
             "stopped, or run without the shard's `monitor`, try again in %d s",
             (double)ago_ms / 1000, UNMONITOR_WAIT_MS / 1000);
    return buffer;
}

void member_promote(struct member *member, bool forced, bool unmonitors, int64_t now_ms)
{
    struct member_promotion *promotion = &member->promotion;
    member->now_ms = now_ms;
    member->vote.requested = 0; /* a voter that has restarted does not repeat its vote */
    promotion->forced = forced;
    promotion->unmonitors = unmonitors;
    promotion->phase = PROMOTION_DUE;
    promotion->deadline_ms = now_ms + shard_scale_ms(&member->options.times, PROMOTION_TIMEOUT_MS);
    poll_start_if_due(member);
}

static void fail_promotion(struct member *member, const char *text)
{
    member->host->admin_done(member->host, -EBUSY, text);
}

/* Retries until the deadline, because the old primary's lease may still bind this node or the others. */
static void retry_promotion(struct member *member, const char *text)
{
    if (member->now_ms < member->promotion.deadline_ms)
        member->promotion.phase = PROMOTION_DUE;
    else
        fail_promotion(member, text);
}

static bool is_saving(const struct member_status *status)
{
    return status->is_busy && status->disk_health != DISK_HUNG;
}

/* A member reports an empty log until it has saved a new incarnation. */
static bool awaits_incarnation(const struct member_poll *poll)
{
    for (size_t i = 0; i < poll->reply_count; i++)
        if (is_saving(&poll->replies[i]) && !poll->replies[i].tail.index)
            return true;
    return false;
}

static bool is_saving_promise(const struct member *member, const struct member_status *status)
{
    return is_saving(status) && status->promised == member->promotion.result.membership.config.epoch;
}

/* Returns whether the old primary may still serve reads under a lease that this node granted. */
static bool is_bound_by_lease(const struct member *member) { return member->now_ms < member->shard.lease_until_ms; }

/* Ends the promotion once the membership has changed, either to the proposed one or to a competing one. */
static void finish_promotion(struct member *member)
{
    const struct election_result *result = &member->promotion.result;
    const struct shard_config *config = &member->file.membership.config;
    if (config->epoch < result->membership.config.epoch || config->primary != member->file.node) {
        fail_promotion(member, "the shard has changed meanwhile; `kv replicas` shows its primary");
        return;
    }
    if (member->promotion.forced) {
        member->file.forced_epoch = config->epoch;
        member_save(member);
    }
    member->promotion.phase = PROMOTION_SAVING;
}

static void await_first_record(struct member *member)
{
    struct member_promotion *promotion = &member->promotion;
    const struct member_status own = member_get_status(member);
    if ((member->unsaved || !member->shard.first_index) && is_saving(&own))
        return;
    promotion->phase = PROMOTION_NONE;
    if (member->unsaved || member->first_record_failed)
        member->host->admin_done(member->host, KV_UNCERTAIN,
                                 "this node was elected, but cannot write to its disk; repair the disk, or stop the "
                                 "node and promote another");
    else
        member->host->admin_done(member->host, 0, promotion->unmonitors ? promotion->result.errmsg.text : NULL);
}

static void promote_without_register(struct member *member)
{
    member_install_membership(member, &member->promotion.result.membership, member->promotion.result.may_lose_writes);
    finish_promotion(member);
}

/* The candidate votes last, so that it can still follow the primary if another member refuses. */
static void promote_with_votes(struct member *member)
{
    uint64_t epoch = member->promotion.result.membership.config.epoch;
    bool granted = vote_grant(member, epoch, member->file.node);
    const struct member_status own = member_get_status(member);
    member->promotion.phase = PROMOTION_NONE;
    if (granted)
        promote_without_register(member);
    else if (vote_own_epoch(member) != epoch || !member->unsaved)
        retry_promotion(member, "another member is being promoted; `kv replicas` shows the result");
    else if (is_saving(&own))
        member->promotion.phase = PROMOTION_VOTING;
    else
        retry_promotion(member, "this node cannot write to its disk");
}

void promotion_advance(struct member *member)
{
    struct member_promotion *promotion = &member->promotion;
    char text[ERROR_TEXT_BYTES];
    if (promotion->phase == PROMOTION_VOTING)
        promote_with_votes(member);
    if (promotion->phase == PROMOTION_SAVING)
        await_first_record(member);
    if (promotion->phase != PROMOTION_SWAPPING)
        return;
    bool is_decided = member->file.membership.config.version > promotion->expected;
    bool is_in_time = member->now_ms < promotion->deadline_ms ||
                      member_awaits_register(member, promotion->result.membership.config.version);
    promotion->phase = !is_decided && member_is_monitored(member) && is_in_time ? PROMOTION_SWAPPING : PROMOTION_NONE;
    if (promotion->phase == PROMOTION_SWAPPING) {
        member_swap_register(member, promotion->expected, &promotion->result.membership);
    } else if (is_decided) {
        finish_promotion(member);
    } else {
        member_explain_register(member, text);
        fail_promotion(member, text);
    }
}

/* This node must promise as well: otherwise it could acknowledge the old epoch until the register replies. */
static void promote_with_register(struct member *member)
{
    char text[ERROR_TEXT_BYTES] = "this node cannot promise a new epoch now";
    if (!member_promise(member, member->promotion.result.membership.config.epoch)) {
        const struct member_status own = member_get_status(member);
        if (member_is_register_unreachable(member))
            member_explain_register(member, text);
        if (member->unsaved && is_saving_promise(member, &own))
            member->promotion.phase = PROMOTION_PROMISING;
        else
            retry_promotion(member, text);
        return;
    }
    member->promotion.phase = PROMOTION_SWAPPING;
    member->promotion.deadline_ms = member->now_ms + SWAP_TIMEOUT_MS;
    promotion_advance(member);
}

static void decide_promotion(struct member *member, struct election_result *ret_result)
{
    const struct member_promotion *promotion = &member->promotion;
    const struct member_poll *poll = &member->poll;
    if (!promotion->unmonitors) {
        election_promote(poll->replies, poll->reply_count, member->options.min_in_sync, promotion->forced,
                         member_random(member), ret_result);
        return;
    }
    election_unmonitor(poll->replies, poll->reply_count, promotion->forced, member_random(member), ret_result);
    if (!promotion->forced && member->shard.proposed.version) /* the register may hold that in-sync set already */
        ret_result->membership.next_quorum.voters |= quorum_in_sync(&ret_result->membership, &member->shard.proposed);
}

static bool needs_votes(const struct member *member)
{
    return !member_is_monitored(member) && !member->promotion.result.may_lose_writes;
}

static void request_promises(struct member *member)
{
    uint64_t *epoch = &member->promotion.result.membership.config.epoch;
    if (needs_votes(member)) {
        if (member->vote.requested && member->vote.requested == vote_highest_promise(member))
            *epoch = member->vote.requested; /* retries must not use up the epochs */
        member->vote.requested = *epoch;
    }
    poll_start(member, POLL_PROMISES, *epoch);
}

static void on_promotion(struct member *member)
{
    struct election_result *result = &member->promotion.result;
    member->promotion.expected = member->file.membership.config.version;
    decide_promotion(member, result);
    if (awaits_incarnation(&member->poll))
        member->promotion.phase = PROMOTION_DUE;
    else if (result->outcome == ELECTION_BLOCKED)
        fail_promotion(member, result->errmsg.text);
    else if (member_is_serving(member, member->now_ms)) /* it stays the primary, so no promises are needed */
        promote_without_register(member);
    else if (is_bound_by_lease(member))
        retry_promotion(member, "this node still receives heartbeats from the primary");
    else
        request_promises(member);
}

/* Retries the promotion, or fails it with the reason why this member has not promised the epoch. */
static void handle_refusal(struct member *member, const struct member_status *status)
{
    /* A vote must be ELECTION_GAP_EPOCHS above the voter's last promise. If another promise is in the way, the retry
     * needs a new epoch. */
    uint64_t epoch = member->poll.epoch;
    bool has_voted = status->promised + (needs_votes(member) ? ELECTION_GAP_EPOCHS - 1 : 0) >= epoch;
    if (has_voted && status->promised != epoch)
        member->vote.requested = 0;

    const char *reason = "still receives heartbeats from the primary";
    if (status->disk_health >= DISK_FAILING)
        reason = "cannot write to its disk; stop that node, and try again";
    else if (has_voted)
        reason = "has voted in another election; try again";
    else if (status->role == ROLE_NONE)
        reason = "has restarted, and has no role yet; try again, or stop that node";

    char text[ERROR_TEXT_BYTES];
    snprintf(text, sizeof text, "%s %s", membership_address(&member->file.membership, status->node), reason);
    retry_promotion(member, text);
}

/* Continues the promotion only if every member that has replied has promised the epoch, and the election still succeeds
 * on the logs that they report with their promises. */
static void on_promises(struct member *member)
{
    const struct member_poll *poll = &member->poll;

    /* A member that is still saving its promise has not refused. It is polled again, regardless of the deadline. */
    for (size_t i = 1; i < poll->reply_count; i++) {
        if (poll->replies[i].granted)
            continue;
        if (is_saving_promise(member, &poll->replies[i]))
            member->promotion.phase = PROMOTION_PROMISING;
        else
            handle_refusal(member, &poll->replies[i]);
        return;
    }

    /* The members may have acknowledged more records between the two polls. */
    struct election_result again;
    decide_promotion(member, &again);
    if (again.outcome == ELECTION_ELECTED && !again.membership.group.registers_id) {
        again.membership.config.epoch = member->promotion.result.membership.config.epoch;
        member->promotion.result = again; /* its in-sync set is more recent */
    }

    /* This node promises last, so it may have promised a later epoch or granted a lease during the poll. */
    if (again.outcome == ELECTION_BLOCKED)
        retry_promotion(member, again.errmsg.text);
    else if (member->shard.promised > member->promotion.result.membership.config.epoch)
        fail_promotion(member, "another member is being promoted; `kv replicas` shows the result");
    else if (is_bound_by_lease(member))
        retry_promotion(member, "this node receives heartbeats from the primary again");
    else if (member->promotion.result.membership.group.registers_id)
        promote_with_register(member);
    else if (needs_votes(member))
        promote_with_votes(member);
    else
        promote_without_register(member);
}

/* --- the other polls --- */

static const struct membership *newest_membership(const struct member_poll *poll)
{
    return election_newest_membership(poll->replies, poll->reply_count);
}

static void on_start(struct member *member)
{
    struct member_poll *poll = &member->poll;
    struct election_result result;
    (void)vote_awaits_promotion(member); /* that wait also elapses while the election is blocked */
    if (awaits_incarnation(poll)) {
        poll->due_ms = member->now_ms + FAST_TIMEOUT_MS;
        return;
    }
    election_after_restart(poll->replies, poll->reply_count, member_random(member), &result);
    const struct membership *latest = newest_membership(poll);
    if (result.outcome != ELECTION_BLOCKED && latest->config.primary == member->file.node &&
        !vote_claim_epoch(member, latest)) {
        result.outcome = ELECTION_BLOCKED;
        errmsg_set(&result.errmsg, 0,
                   "a promotion has begun, and may have succeeded; start all members, or run `kv promote --force`");
        poll->due_ms = member->now_ms + FAST_TIMEOUT_MS;
    }
    if (result.outcome == ELECTION_BLOCKED) {
        if (strncmp(poll->awaited, result.errmsg.text, sizeof poll->awaited - 1) != 0)
            member_log(member, LOG_LEVEL_WARNING, "waiting for members: %s", result.errmsg.text);
        errmsg_copy(&result.errmsg, poll->awaited, sizeof poll->awaited);
        return;
    }
    poll->awaited[0] = '\0';
    member_install_membership(member, &result.membership, result.may_lose_writes);
    /* If this disk is an old image, a member that did not reply may have records of the next epoch. */
    if (result.outcome == ELECTION_UNCHANGED && result.membership.config.primary == member->file.node &&
        poll->reply_count < result.membership.config.count)
        member->shard.promised += 1 + member_random(member) % ELECTION_RESTART_EPOCHS;
    member_confirm(member);
    poll->due_ms = 0; /* if another member was elected, notify it immediately */
}

/* No member that has replied has a newer configuration. */
static void on_removal(struct member *member)
{
    struct shard_actions actions = {0};
    if (!member_is_primary(member))
        return;
    member->poll.cleared = member->shard.config.version + 1;
    if (member->poll.rejected_for && vote_claim_epoch(member, &member->file.membership))
        shard_handle_rejection(&member->shard, member->shard.epoch, vote_highest_promise(member), member->now_ms,
                               &actions);
    member->poll.rejected_for = 0;
    actions.propose |= member->shard.proposed.version != 0;
    member_run_actions(member, &actions);
}

/* --- requests and replies --- */

/* Ends the poll once every request has a reply or has failed, and takes the decision for which it was started. */
static void finish_poll(struct member *member)
{
    struct member_poll *poll = &member->poll;
    enum poll_kind kind = poll->kind;
    poll->kind = POLL_NONE;
    if (!member->in_shard)
        return;

    /* This node's own status may have changed during the poll. */
    poll->replies[0] = member_get_status(member);

    /* An election weighs the memberships itself. The newest one is adopted before it only if a register has held it, or
     * if it shows that this disk is a copy. */
    const struct membership *newest = newest_membership(poll);
    bool is_election = kind != POLL_MEMBERSHIP && kind != POLL_REMOVAL;
    if (!is_election || newest->group.registers_id || identity_is_superseded_by(member, newest)) {
        member_install_membership(member, newest, false);
        poll->replies[0] = member_get_status(member);
    }

    if (member->identity.is_unverified && (kind == POLL_PROMOTION || kind == POLL_PROMISES))
        fail_promotion(member, "this data directory has turned out to be a copy; see the node's log, and try again");
    if (member->identity.is_unverified)
        return;
    if (member_is_monitored(member) && (kind == POLL_START || kind == POLL_REMOVAL))
        return; /* sentinels enrolled the shard during the poll */

    if (kind == POLL_REMOVAL)
        on_removal(member);
    else if (kind == POLL_START)
        on_start(member);
    else if (kind == POLL_PROMOTION)
        on_promotion(member);
    else if (kind == POLL_PROMISES)
        on_promises(member);
}

/* Two addresses may lead to one member, or to this node. */
static bool has_replied(const struct member *member, uint64_t node)
{
    for (size_t i = 1; i < member->poll.reply_count; i++)
        if (member->poll.replies[i].node == node)
            return true;
    return node == member->file.node;
}

static void on_poll_reply(struct member *member, const struct member_status *status, int64_t now_ms)
{
    struct member_poll *poll = &member->poll;
    member->now_ms = now_ms;
    if (status && status->membership.shard == member->file.membership.shard && !has_replied(member, status->node) &&
        poll->reply_count < SHARD_MEMBERS_MAX)
        poll->replies[poll->reply_count++] = *status;
    if (--poll->in_flight == 0)
        finish_poll(member);
}

/* A connected replica has the membership already, but its acknowledgements carry no status. A replica that has
 * stopped acknowledging may follow another primary. */
static bool needs_request(const struct member *member, uint64_t node)
{
    struct member_replica replica;
    return node != member->file.node &&
           (member->poll.kind != POLL_MEMBERSHIP || !member->host->find_replica(member->host, node, &replica) ||
            member->now_ms - replica.ack_ms >= POLL_PERIOD_MS);
}

void poll_start(struct member *member, enum poll_kind kind, uint64_t epoch)
{
    struct member_poll *poll = &member->poll;
    if (poll->kind != POLL_NONE)
        return;

    /* START and REMOVAL also request the votes for the primary's own election, if one is open (member_vote.c). */
    const struct membership *membership = &member->file.membership;
    poll->epoch = kind == POLL_START || kind == POLL_REMOVAL ? vote_own_epoch(member) : epoch;
    const struct status_request request = {.epoch = poll->epoch,
                                           .candidate = member_is_monitored(member) ? 0 : member->file.node,
                                           .membership = *membership,
                                           .sender_is_serving = member_is_serving(member, member->now_ms)};

    int64_t timeout_ms = kind == POLL_MEMBERSHIP || kind == POLL_REMOVAL ? FAST_TIMEOUT_MS : POLL_TIMEOUT_MS;
    if (kind == POLL_REMOVAL && poll->rejected_for)
        timeout_ms = SHARD_TIMEOUT_MS; /* a new epoch needs the replies of distant members too */

    poll->kind = kind;
    poll->due_ms = member->now_ms + POLL_PERIOD_MS;
    poll->reply_count = 1;
    poll->in_flight = 0;
    for (uint32_t i = 0; i < membership->config.count; i++)
        if (needs_request(member, membership->config.members[i].node))
            poll->in_flight +=
                member->host->query(member->host, membership->addresses[i], &request,
                                    (uint32_t)shard_scale_ms(&member->options.times, timeout_ms), on_poll_reply);

    /* If no request was sent, no reply will end the poll. */
    if (!poll->in_flight)
        finish_poll(member);
}

/* Starts the poll that this node's state calls for. A promotion does not wait for the period. */
void poll_start_if_due(struct member *member)
{
    bool is_listed_primary = member->file.membership.config.primary == member->file.node;
    enum promotion_phase phase = member->promotion.phase;

    /* A promotion that waits for the register or for its own vote is continued by promotion_advance. */
    if (member->poll.kind != POLL_NONE || phase == PROMOTION_SWAPPING || phase == PROMOTION_VOTING)
        return;

    if (phase == PROMOTION_DUE) {
        member->promotion.phase = PROMOTION_NONE;
        poll_start(member, POLL_PROMOTION, 0);
    } else if (phase == PROMOTION_PROMISING) {
        member->promotion.phase = PROMOTION_NONE;
        poll_start(member, POLL_PROMISES, member->promotion.result.membership.config.epoch);
    } else if (member->now_ms < member->poll.due_ms) {
        return;
    } else if (is_listed_primary && !member_is_primary(member) && !member_is_monitored(member)) {
        /* an incarnation that is not on disk must not enter the membership */
        if (!member->unsaved && member->save.stage == STAGED_NONE)
            poll_start(member, POLL_START, 0);
    } else if (member_is_primary(member) && !member_is_monitored(member) &&
               member->shard.promised > member->shard.epoch) {
        member->poll.rejected_for = member->shard.promised; /* its own election is unfinished */
        poll_start(member, POLL_REMOVAL, 0);
    } else if (is_listed_primary || !member->host->has_primary(member->host)) {
        poll_start(member, POLL_MEMBERSHIP, 0);
    }
}

void member_broadcast(struct member *member, uint64_t self, const struct status_request *request)
{
    const struct membership *membership = &request->membership;
    for (uint32_t i = 0; i < membership->config.count; i++)
        if (membership->config.members[i].node != self)
            (void)member->host->query(member->host, membership->addresses[i], request, POLL_TIMEOUT_MS, NULL);
}
