/* Injects bugs into replica/sync and replica/member. The linker redirects the member's calls to these
 * wrappers (--wrap in tests.mk).
 */
#include "replica/member/member_internal.h"
#include "tests/sim/shard/shard_internal.h"

#define WRAPPED(name) typeof(name) __real_##name, __wrap_##name

WRAPPED(shard_promise);
WRAPPED(shard_handle_ack);
WRAPPED(shard_switch_over);
WRAPPED(shard_tick);
WRAPPED(shard_set_config);
WRAPPED(register_client_swap);
WRAPPED(switchover_to_better_link);
WRAPPED(quorum_advance);
WRAPPED(quorum_can_elect);
WRAPPED(election_promote);
WRAPPED(vote_grant);
WRAPPED(vote_claim_epoch);

void sim_bugs_on_start(struct member *member)
{
    if (sim_has_bug(SHARD_KEEPS_INCARNATION_AT_START) || sim_has_bug(SHARD_RESUMES_EPOCH)) {
        member->file.next_incarnation = 0;
        member->shard.proposes_first = false;
    }
    if (sim_has_bug(SHARD_PROMISES_AFTER_START))
        member->shard.lease_until_ms = 0;
    if (sim_has_bug(SHARD_TRUSTS_FILE_COPY))
        member->identity.is_file_copy = false;
}

void sim_bugs_on_status(struct member_status *status)
{
    if (sim_has_bug(SHARD_LOAD_COUNTS_AS_LOSS))
        status->link.stalled_ms = 0;
    if (sim_has_bug(SHARD_AWAITS_EVERY_MEMBER))
        status->synced_version = 0;
    if (sim_has_bug(SHARD_HIDES_DIVERGENCE))
        status->diverged_node = 0;
    if (sim_has_bug(SHARD_DISCARDS_COMMITTED) || sim_has_bug(SHARD_OUTDATED_PRIMARY_STAYS))
        status->committed = (struct log_position){0};
}

bool __wrap_switchover_to_better_link(struct member *member)
{
    return !sim_has_bug(SHARD_KEEPS_LOSSY_PRIMARY) && __real_switchover_to_better_link(member);
}

bool __wrap_shard_promise(struct shard *shard, uint64_t epoch, int64_t now_ms, struct shard_actions *actions)
{
    if (sim_has_bug(SHARD_PROMISES_EARLY))
        shard->lease_until_ms = 0;
    if (sim_has_bug(SHARD_OUTWAITS_STRETCH) && now_ms < shard->lease_until_ms + shard->stretch.ms / 4)
        return false;
    return sim_has_bug(SHARD_NO_PROMISE) || __real_shard_promise(shard, epoch, now_ms, actions);
}

void __wrap_shard_handle_ack(struct shard *shard, uint64_t epoch, const struct shard_peer *peer, int64_t now_ms,
                             struct shard_actions *actions)
{
    const struct shard_member *member = shard_config_find(&shard->config, peer->node);
    struct shard_peer altered = *peer;
    if (sim_has_bug(SHARD_COMMITS_BACKWARDS) && shard->committed > altered.matched && altered.matched)
        shard->committed = altered.matched;
    if (sim_has_bug(SHARD_READMITS_EARLY) && member && !member->in_sync && altered.matched < shard->committed)
        altered.matched = shard->committed;
    if (sim_has_bug(SHARD_WAITS_FOR_BACKLOG))
        memset(shard->history.indexes, 0, sizeof shard->history.indexes);
    __real_shard_handle_ack(shard, epoch, &altered, now_ms, actions);
    for (uint32_t i = 0; sim_has_bug(SHARD_ADMITS_FAR_MEMBER) && i < shard->peer_count; i++)
        shard->peers[i].late_ms = shard->peers[i].slow_ms = shard->peers[i].is_slow = 0;
}

bool __wrap_shard_switch_over(struct shard *shard, uint64_t node, int64_t now_ms, struct shard_actions *actions)
{
    uint64_t first_index = shard->first_index, committed = shard->committed;
    bool is_switching = __real_shard_switch_over(shard, node, now_ms, actions);
    if (is_switching && sim_has_bug(SHARD_SERVES_IN_SWITCHOVER)) {
        shard->role = ROLE_PRIMARY;
        shard->first_index = first_index;
        shard->committed = committed;
        actions->step_down = false;
    }
    return is_switching;
}

void __wrap_shard_tick(struct shard *shard, int64_t now_ms, struct shard_actions *actions)
{
    if (sim_has_bug(SHARD_FORGETS_SWAP) && shard->first_index && now_ms - shard->proposed_ms >= SHARD_RETRY_MS)
        shard->proposed.version = 0;
    for (uint32_t i = 0; i < shard->peer_count; i++) {
        shard->peers[i].must_stay &= !sim_has_bug(SHARD_EXPELS_CANDIDATES);
        shard->peers[i].is_lossy &= !sim_has_bug(SHARD_KEEPS_LOSSY_REPLICA);
    }
    if (sim_has_bug(SHARD_WAITS_FOR_BACKLOG))
        memset(shard->history.indexes, 0, sizeof shard->history.indexes);
    __real_shard_tick(shard, now_ms, actions);
}

void __wrap_shard_set_config(struct shard *shard, const struct shard_config *config, int64_t now_ms,
                             struct shard_actions *actions)
{
    if (sim_has_bug(SHARD_RESUMES_EPOCH) && shard->role == ROLE_NONE && shard->tail.epoch == config->epoch &&
        config->primary == shard->node)
        shard->tail.epoch--;
    __real_shard_set_config(shard, config, now_ms, actions);
}

bool __wrap_quorum_advance(struct membership *membership, struct quorum wanted, uint32_t saved, uint32_t departed)
{
    if (sim_has_bug(SHARD_CHANGES_QUORUM_AT_ONCE) && memcmp(&membership->quorum, &wanted, sizeof wanted) != 0) {
        membership->quorum = wanted;
        return true;
    }
    return __real_quorum_advance(membership, wanted, sim_has_bug(SHARD_CHANGES_QUORUM_UNSAVED) ? UINT32_MAX : saved,
                                 departed);
}

bool __wrap_quorum_can_elect(const struct membership *membership, uint32_t set)
{
    if (!sim_has_bug(SHARD_ELECTS_BY_OLD_QUORUM))
        return __real_quorum_can_elect(membership, set);
    struct membership altered = *membership;
    altered.next_quorum = (struct quorum){0};
    return __real_quorum_can_elect(&altered, set);
}

void __wrap_election_promote(const struct member_status *members, size_t count, uint32_t min_in_sync, bool forced,
                             uint64_t random, struct election_result *ret_result)
{
    static struct member_status altered[SHARD_MEMBERS_MAX];
    memcpy(altered, members, count * sizeof *members);
    for (size_t i = 0; sim_has_bug(SHARD_PROMOTES_BY_SETTING) && i < count; i++)
        altered[i].membership.quorum = altered[i].membership.next_quorum = (struct quorum){0};
    __real_election_promote(altered, count, min_in_sync, forced, random, ret_result);
}

bool __wrap_vote_grant(struct member *member, uint64_t epoch, uint64_t candidate)
{
    bool is_unverified = member->identity.is_unverified;
    member->identity.is_unverified &= !sim_has_bug(SHARD_VOTES_UNVERIFIED);
    bool granted = __real_vote_grant(member, epoch, candidate);
    member->identity.is_unverified |= is_unverified;
    return granted;
}

bool __wrap_vote_claim_epoch(struct member *member, const struct membership *latest)
{
    if (sim_has_bug(SHARD_OVERTAKES_CANDIDATE))
        member->vote.won = vote_highest_promise(member);
    return __real_vote_claim_epoch(member, latest);
}

void __wrap_register_client_swap(struct register_client *client, const struct membership *own, uint64_t version,
                                 bool leaves_alone, int64_t now_ms, struct register_actions *actions)
{
    __real_register_client_swap(client, own, version, leaves_alone && !sim_has_bug(SHARD_ALONE_TOO_EARLY), now_ms,
                                actions);
}
