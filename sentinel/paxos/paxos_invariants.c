/* The invariants of one sentinel's Paxos core. Agreement among the sentinels is checked by the models in
 * tests/sim/models.
 */
#include "kvcore/base/check.h"
#include "sentinel/paxos/paxos_internal.h"

/* A grant waits for the save, so unsaved state has a save that is due, running, or to be retried. */
static void check_save(const struct paxos_save_state *save)
{
    CHECK(!save->is_unsaved || save->is_due || save->is_running || save->error);
}

/* These take constant time, and hold whatever the peers send and whatever the files contain. */
static void check_bookkeeping(const struct paxos *paxos)
{
    const struct paxos_reconfig *reconfig = paxos->reconfig;

    /* `contacts` is indexed like the published list, but looked up through the acceptor's. */
    CHECK(paxos->published.version == paxos->members->version);

    /* The host has room for only this many saves. */
    CHECK(paxos->acceptor.running_saves <= PAXOS_SAVES_MAX);
    check_save(&paxos->acceptor.save);

    /* Only a round completes a call or times it out. */
    CHECK(paxos->call_count <= PAXOS_CALLS_MAX);
    CHECK(!paxos->call_count || !TAILQ_EMPTY(&paxos->rounds));

    /* A reconfiguration does nothing until its call completes. The callback then ends the swap, or removes the name of
     * the rewritten register. */
    if (reconfig && reconfig->is_calling) {
        bool is_rewriting = reconfig->stage == RECONFIG_REWRITING && reconfig->names.len >= REGISTER_NAME_BYTES;
        CHECK(paxos->call_count);
        CHECK(is_rewriting || reconfig->stage == RECONFIG_SWAPPING);
    }
}

static void check_votes(const struct paxos_acceptor *acceptor)
{
    const struct paxos_vote *vote;
    unsigned running_saves = acceptor->save.is_running;

    LIST_FOREACH(vote, &acceptor->votes, list) {
        /* Accepting a ballot also promises it. Otherwise an older round could overwrite the value. */
        CHECK(paxos_ballot_compare(vote->accepted, vote->promised) <= 0);

        /* A vote that is not marked as unsaved is granted at once, so it must be the one on disk. */
        CHECK(vote->save.is_unsaved || bytes_equal(buf_bytes(&vote->content), buf_bytes(&vote->saved)));

        check_save(&vote->save);
        running_saves += vote->save.is_running;
    }

    /* A count that is too high would eventually block all saves. */
    CHECK(running_saves == acceptor->running_saves);
}

static unsigned count_missing(const struct paxos_members *members, const struct paxos_members *from)
{
    unsigned count = 0;
    for (unsigned i = 0; i < members->list.count; i++)
        count += paxos_members_find(from, members->ids[i]) < 0;
    return count;
}

static void check_members(const struct paxos *paxos)
{
    const struct paxos_members *members = paxos->members;
    const struct paxos_reconfig *reconfig = paxos->reconfig;

    /* An acceptor has one entry, so that its vote counts once. The id 0 would address any acceptor. */
    for (unsigned i = 0; i < members->list.count; i++)
        CHECK(members->ids[i] && paxos_members_find(members, members->ids[i]) == (int)i);

    /* A step adds or removes at most one member, so that the majorities of both lists intersect. Only a new version may
     * change the members. */
    if (reconfig && reconfig->stage > RECONFIG_PROBING && reconfig->poll.version == members->version) {
        uint64_t steps = reconfig->next.version - members->version;
        CHECK(steps <= 1);
        CHECK(count_missing(members, &reconfig->next) + count_missing(&reconfig->next, members) <= steps);
    }
}

void paxos_check_invariants(const struct paxos *paxos, enum paxos_check_level level)
{
    check_bookkeeping(paxos);
    if (level == PAXOS_CHECK_CHEAP)
        return;

    check_votes(&paxos->acceptor);
    check_members(paxos);
    paxos_proposer_check_rounds(paxos);
}
