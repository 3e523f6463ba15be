#include "replica/shard.h"

#include "kvcore/base/check.h"

#include <string.h>

#define NEVER_MS INT64_MIN

/* A member close to the end of the log is about to be taken back: what is committed waits for it, or else it could come
 * ever nearer under a steady load, and never be there. Writers feel that wait, so close is CLOSE_RECORDS at first. Long
 * pipelines keep a member further behind: once it has been within NEAR_RECORDS, the distance doubles every WIDEN_MS, up
 * to that. */
enum { CLOSE_RECORDS = 128, NEAR_RECORDS = 4096, WIDEN_MS = 100 };

/* Epochs are counted, so a message that names one this far ahead is damaged. A promise of it would be kept for good. */
static const uint64_t epochs_ahead_max = 1ull << 32;

static uint64_t higher(uint64_t a, uint64_t b) { return a > b ? a : b; }
static uint64_t lower(uint64_t a, uint64_t b) { return a < b ? a : b; }

/* By the clock of whoever has given the lease it is over for certain. */
static int64_t guard_of(const struct shard_times *times) { return times->lease_ms + times->lease_ms / SHARD_DRIFT; }

static bool is_credible(const struct shard *shard, uint64_t epoch)
{
    return epoch <= shard->promised || epoch - shard->promised <= epochs_ahead_max;
}

/* --- configurations ---------------------------------------------------------------------------------------------- */

/* The member, where it is in the set. */
static const struct shard_member *in_sync(const struct shard_config *config, uint64_t node)
{
    const struct shard_member *member = shard_config_find(config, node);
    return member && member->in_sync ? member : NULL;
}

static bool is_alone(const struct shard_config *config, uint64_t node)
{
    for (uint32_t i = 0; i < config->count; i++)
        if (config->members[i].in_sync && config->members[i].node != node)
            return false;
    return config->version;
}

static bool names_me(const struct shard *shard)
{
    const struct shard_member *member = in_sync(&shard->config, shard->node);
    return shard->config.primary == shard->node && member && member->incarnation == shard->incarnation;
}

/* --- the set ----------------------------------------------------------------------------------------------------- */

static struct shard_peer *find_peer(struct shard *shard, uint64_t node)
{
    for (uint32_t i = 0; i < shard->peer_count; i++)
        if (shard->peers[i].node == node)
            return &shard->peers[i];
    return NULL;
}

/* The incarnation that has to acknowledge, by the configuration or by the one that may have come about; 0: the peer is
 * in neither. */
static uint64_t needed(const struct shard *shard, const struct shard_peer *peer)
{
    const struct shard_member *wanted = shard->wanted.version ? in_sync(&shard->wanted, peer->node) : NULL;
    const struct shard_member *member = wanted ? wanted : in_sync(&shard->config, peer->node);
    return member ? member->incarnation : 0;
}

static bool may_be_alone(const struct shard *shard)
{
    return is_alone(&shard->config, shard->node) || is_alone(&shard->wanted, shard->node);
}

/* Alone, the node commits only what is synced: nobody else has it. Where no other member was ever in the set (one that
 * goes out stays in the configuration), the node goes by its own durability, as without a shard. */
bool shard_commits_synced(const struct shard *shard) { return may_be_alone(shard) && shard->config.count > 1; }

static uint64_t close_records(const struct shard_peer *peer, int64_t now_ms)
{
    uint64_t records = CLOSE_RECORDS;
    for (int64_t ms = peer->near_ms; ms && ms + WIDEN_MS <= now_ms && records < NEAR_RECORDS; ms += WIDEN_MS)
        records *= 2;
    return records;
}

/* The member has more than before, or everything. One that was in the set or silent meanwhile begins anew. */
static void note_progress(const struct shard *shard, struct shard_peer *peer, uint64_t matched, int64_t now_ms)
{
    if (needed(shard, peer) || now_ms - peer->heard_ms >= shard->times.silent_ms)
        peer->near_ms = 0;
    if (!needed(shard, peer) && !peer->near_ms && matched + NEAR_RECORDS >= shard->tail.index)
        peer->near_ms = now_ms;
    peer->heard_ms = now_ms;
}

static bool is_joining(const struct shard *shard, const struct shard_peer *peer, int64_t now_ms)
{
    return shard->begun && peer->incarnation && now_ms - peer->heard_ms < shard->times.silent_ms &&
           peer->matched >= shard->begun && peer->matched + close_records(peer, now_ms) >= shard->tail.index;
}

static void commit(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    if (shard->role != SHARD_LEADS || !shard->begun)
        return;
    uint64_t index = shard_commits_synced(shard) ? lower(shard->tail.index, shard->synced) : shard->tail.index;
    for (uint32_t i = 0; i < shard->peer_count; i++) {
        const struct shard_peer *peer = &shard->peers[i];
        uint64_t incarnation = needed(shard, peer);
        if (incarnation)
            index = lower(index, peer->incarnation == incarnation ? peer->matched : 0);
        else if (is_joining(shard, peer, now_ms))
            index = lower(index, higher(peer->matched, shard->committed));
    }
    if (index < shard->begun || index <= shard->committed)
        return;
    shard->committed = index;
    todo->committed = true;
}

/* --- the configuration changes ----------------------------------------------------------------------------------- */

static void propose(struct shard *shard, const struct shard_config *config, int64_t now_ms, struct shard_todo *todo)
{
    CHECK(!shard->wanted.version);
    shard->wanted = *config;
    shard->wanted.version = shard->config.version + 1;
    shard->wanted_ms = now_ms;
    todo->propose = true;
}

/* Asks for an epoch above `taken` as well. Where the present one has no record, its cause is that of the next. */
static void propose_epoch(struct shard *shard, uint64_t taken, int64_t now_ms, struct shard_todo *todo)
{
    struct shard_config config = shard->config;
    if (shard->tail.epoch >= config.epoch) {
        config.cause = SHARD_RENEWED;
        config.former = shard->node;
    }
    config.epoch = higher(higher(config.epoch, shard->promised), taken) + 1;
    propose(shard, &config, now_ms, todo);
}

static void promise(struct shard *shard, uint64_t epoch, struct shard_todo *todo)
{
    todo->save |= epoch > shard->promised;
    shard->promised = higher(shard->promised, epoch);
}

static void step_down(struct shard *shard, struct shard_todo *todo)
{
    todo->step_down |= shard->role == SHARD_LEADS;
    shard->role = SHARD_FOLLOWS;
    shard->committed = shard->begun = 0;
}

static void begin(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    promise(shard, shard->config.epoch, todo);
    shard->role = SHARD_LEADS;
    shard->epoch = shard->config.epoch;
    shard->begun = shard->committed = 0;
    shard->peer_count = 0;
    for (uint32_t i = 0; i < shard->config.count; i++)
        if (shard->config.members[i].node != shard->node)
            shard->peers[shard->peer_count++] =
                (struct shard_peer){.node = shard->config.members[i].node, .beat_ms = NEVER_MS, .heard_ms = now_ms};
    if (shard->config.cause == SHARD_FAILED) /* it was missed for long enough */
        shard_parted(shard, shard->config.former, now_ms);
    todo->lead = true;
}

/* The configuration names this member, and it does not lead yet. Where its log has records of that epoch, an earlier
 * run has led it, whose changes of the configuration may still be under way: a new epoch makes them void. */
static void lead(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    if (shard->wanted.version)
        return;
    if (shard->config.epoch >= shard->promised && shard->tail.epoch < shard->config.epoch)
        begin(shard, now_ms, todo);
    else
        propose_epoch(shard, 0, now_ms, todo);
}

void shard_configured(struct shard *shard, const struct shard_config *config, int64_t now_ms, struct shard_todo *todo)
{
    if (config->version <= shard->config.version)
        return; /* it says nothing of a change that is under way */
    shard->config = *config;
    shard->wanted.version = 0;
    if (shard->role == SHARD_WAITS)
        shard->role = SHARD_FOLLOWS;
    if (shard->role == SHARD_LEADS && !names_me(shard))
        step_down(shard, todo);
    else if (shard->role == SHARD_LEADS && config->epoch != shard->epoch)
        begin(shard, now_ms, todo);
    else if (shard->role == SHARD_FOLLOWS && names_me(shard))
        lead(shard, now_ms, todo);
    commit(shard, now_ms, todo);
}

/* --- as a primary ------------------------------------------------------------------------------------------------ */

void shard_begun(struct shard *shard, uint64_t index, int64_t now_ms, struct shard_todo *todo)
{
    CHECK(shard->role == SHARD_LEADS && !shard->begun && index > shard->tail.index);
    shard->tail = (struct shard_place){shard->epoch, index};
    shard->begun = index;
    commit(shard, now_ms, todo);
}

void shard_written(struct shard *shard, uint64_t index, uint64_t synced, int64_t now_ms, struct shard_todo *todo)
{
    CHECK(shard->role != SHARD_LEADS || index >= shard->tail.index);
    shard->tail.index = index;
    shard->synced = synced;
    commit(shard, now_ms, todo);
}

/* A heartbeat of the future would be a lease without end. A copy of this member's data directory has its id. */
static bool is_possible(const struct shard *shard, const struct shard_peer *heard, int64_t now_ms)
{
    return heard->node && heard->node != shard->node && heard->incarnation && heard->matched <= shard->tail.index &&
           heard->beat_ms >= 0 && heard->beat_ms <= now_ms;
}

/* A new place, or that of a silent node which is no member. NULL: there is none. */
static struct shard_peer *spare_peer(struct shard *shard, int64_t now_ms)
{
    if (shard->peer_count < SHARD_MEMBERS_MAX)
        return &shard->peers[shard->peer_count++];
    for (struct shard_peer *peer = shard->peers; peer < shard->peers + SHARD_MEMBERS_MAX; peer++)
        if (!shard_config_find(&shard->config, peer->node) && !needed(shard, peer) &&
            now_ms - peer->heard_ms >= shard->times.silent_ms)
            return peer;
    return NULL;
}

void shard_acknowledged(struct shard *shard, uint64_t epoch, const struct shard_peer *heard, int64_t now_ms,
                        struct shard_todo *todo)
{
    if (shard->role != SHARD_LEADS || epoch != shard->epoch || !is_possible(shard, heard, now_ms))
        return;
    struct shard_peer *peer = find_peer(shard, heard->node);
    if (!peer && (peer = spare_peer(shard, now_ms)))
        *peer = (struct shard_peer){.node = heard->node, .beat_ms = NEVER_MS};
    if (!peer || heard->incarnation < peer->incarnation)
        return;
    if (heard->incarnation > peer->incarnation)
        *peer = (struct shard_peer){.node = heard->node, .incarnation = heard->incarnation, .beat_ms = NEVER_MS};
    if (heard->matched > peer->matched || heard->matched == shard->tail.index)
        note_progress(shard, peer, heard->matched,
                      now_ms); /* else it answers, and cannot write: its disk may be full */
    peer->matched = higher(peer->matched, heard->matched);
    if (heard->beat_ms && heard->beat_ms > peer->beat_ms)
        peer->beat_ms = heard->beat_ms;
    commit(shard, now_ms, todo);
}

void shard_parted(struct shard *shard, uint64_t node, int64_t now_ms)
{
    struct shard_peer *peer = find_peer(shard, node);
    int64_t heard_ms = now_ms + SHARD_PARTED_MS - shard->times.silent_ms;
    if (peer && heard_ms < peer->heard_ms)
        peer->heard_ms = heard_ms;
}

void shard_refused(struct shard *shard, uint64_t epoch, uint64_t promised, int64_t now_ms, struct shard_todo *todo)
{
    if (shard->role != SHARD_LEADS || epoch != shard->epoch || promised <= epoch || !is_credible(shard, promised) ||
        !shard->begun || shard->wanted.version)
        return;
    propose_epoch(shard, promised, now_ms, todo);
}

void shard_renew(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    if (shard->role == SHARD_LEADS && shard->begun && !shard->wanted.version)
        propose(shard, &shard->config, now_ms, todo);
}

int64_t shard_beat_ms(const struct shard *shard, int64_t now_ms)
{
    bool needs_any = false, hears_any = false;
    for (uint32_t i = 0; i < shard->peer_count; i++) {
        const struct shard_peer *peer = &shard->peers[i];
        uint64_t incarnation = needed(shard, peer);
        if (incarnation && (peer->incarnation > incarnation || now_ms - peer->heard_ms >= SHARD_STUCK_MS))
            return 0;
        needs_any |= incarnation != 0;
        hears_any |= now_ms - peer->heard_ms < shard->times.silent_ms;
    }
    return needs_any && !hears_any ? 0 : now_ms;
}

bool shard_may_read(const struct shard *shard, int64_t now_ms)
{
    if (shard->role != SHARD_LEADS)
        return false;
    for (uint32_t i = 0; i < shard->peer_count; i++) {
        const struct shard_peer *peer = &shard->peers[i];
        uint64_t incarnation = needed(shard, peer);
        if (incarnation && (peer->incarnation != incarnation || peer->beat_ms == NEVER_MS ||
                            now_ms - peer->beat_ms >= shard->times.lease_ms))
            return false;
    }
    return true;
}

bool shard_hand_over(struct shard *shard, uint64_t node, int64_t now_ms, struct shard_todo *todo)
{
    const struct shard_peer *peer = find_peer(shard, node);
    const struct shard_member *member = in_sync(&shard->config, node);
    if (shard->role != SHARD_LEADS || !shard->begun || shard->wanted.version || !peer || !member ||
        peer->incarnation != member->incarnation || peer->matched != shard->tail.index)
        return false;
    struct shard_config config = shard->config;
    config.primary = node;
    config.cause = SHARD_HANDED;
    config.former = shard->node;
    config.epoch = higher(shard->epoch, shard->promised) + 1;
    step_down(shard, todo);
    propose(shard, &config, now_ms, todo);
    return true;
}

/* --- as a replica ------------------------------------------------------------------------------------------------ */

bool shard_heeds(struct shard *shard, uint64_t epoch, int64_t beat_ms, int64_t now_ms, struct shard_todo *todo)
{
    bool is_own = shard->role == SHARD_LEADS && epoch == shard->epoch; /* an epoch has one primary */
    if (epoch < shard->promised || is_own || !is_credible(shard, epoch))
        return false;
    if (shard->role == SHARD_LEADS)
        step_down(shard, todo);
    promise(shard, epoch, todo);
    shard->epoch = epoch;
    if (beat_ms)
        shard->guard_ms = now_ms + guard_of(&shard->times);
    return true;
}

void shard_followed(struct shard *shard, struct shard_place tail, uint64_t synced)
{
    CHECK(shard->role != SHARD_LEADS);
    shard->tail = tail;
    shard->synced = synced;
}

/* --- as either --------------------------------------------------------------------------------------------------- */

void shard_init(struct shard *shard, const struct shard_times *times, uint64_t node, uint64_t incarnation,
                uint64_t promised, struct shard_place tail, uint64_t synced, int64_t now_ms)
{
    CHECK(node && incarnation);
    *shard = (struct shard){.times = *times,
                            .node = node,
                            .incarnation = incarnation,
                            .promised = promised,
                            .tail = tail,
                            .synced = synced,
                            .guard_ms = now_ms + guard_of(times)};
}

bool shard_promise(struct shard *shard, uint64_t epoch, int64_t now_ms, struct shard_todo *todo)
{
    if (epoch < shard->promised || epoch <= shard->epoch || !is_credible(shard, epoch) || shard->role == SHARD_WAITS)
        return false;
    if (shard->role == SHARD_LEADS ? shard_may_read(shard, now_ms) : now_ms < shard->guard_ms)
        return false;
    promise(shard, epoch, todo);
    if (shard->role == SHARD_LEADS)
        step_down(shard, todo);
    return true;
}

/* The configuration with one member in another state. False: it is full. */
static bool with_member(struct shard_config *config, uint64_t node, uint64_t incarnation, bool is_in)
{
    uint32_t i = 0;
    while (i < config->count && config->members[i].node != node)
        i++;
    if (i == SHARD_MEMBERS_MAX)
        return false;
    config->count += i == config->count;
    config->members[i] = (struct shard_member){node, incarnation, is_in};
    return true;
}

/* Is it to go out of the set, or to come back? Then the configuration is asked for. */
static bool reconsider(struct shard *shard, const struct shard_peer *peer, int64_t now_ms, struct shard_todo *todo)
{
    const struct shard_member *member = in_sync(&shard->config, peer->node);
    struct shard_config config = shard->config;
    bool is_silent = now_ms - peer->heard_ms >= shard->times.silent_ms;
    if (member && !is_silent && (!peer->incarnation || peer->incarnation == member->incarnation))
        return false;
    if (member) {
        with_member(&config, peer->node, member->incarnation, false);
        if (is_alone(&config, shard->node) && shard->synced < higher(shard->committed, shard->begun)) {
            todo->sync = true; /* then nobody else has what was committed, in this epoch or before */
            return false;
        }
    } else if (!is_joining(shard, peer, now_ms) || peer->matched < shard->committed ||
               !with_member(&config, peer->node, peer->incarnation, true)) {
        return false;
    }
    propose(shard, &config, now_ms, todo);
    return true;
}

void shard_tick(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    if (shard->wanted.version) {
        if (now_ms - shard->wanted_ms >= SHARD_REPEAT_MS) {
            shard->wanted_ms = now_ms;
            todo->propose = true;
        }
        return;
    }
    if (shard->role == SHARD_FOLLOWS && names_me(shard))
        lead(shard, now_ms, todo);
    /* Before its first record is written it asks for nothing: only that record tells a later run (lead) that changes
     * may still be under way. */
    for (uint32_t i = 0; shard->begun && i < shard->peer_count; i++)
        if (reconsider(shard, &shard->peers[i], now_ms, todo))
            return;
    commit(shard, now_ms, todo);
}
