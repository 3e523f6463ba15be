#include "replica/sync/shard.h"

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
static int64_t longer(int64_t a, int64_t b) { return a > b ? a : b; }
static int64_t shorter(int64_t a, int64_t b) { return a < b ? a : b; }

/* By the clock of whoever has given the lease it is over for certain. */
static int64_t guard_of(int64_t lease_ms) { return lease_ms + lease_ms / SHARD_DRIFT; }

int64_t shard_scale_ms(const struct shard_times *times, int64_t default_ms)
{
    return longer(default_ms, default_ms * times->silent_ms / SHARD_SILENT_MS);
}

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

/* The lease that one acknowledged heartbeat of this member gives. */
static int64_t lease_of(const struct shard *shard, const struct shard_peer *peer)
{
    return peer->lease_ms ? shorter(peer->lease_ms, shard->times.lease_ms) : shard->times.lease_ms;
}

/* A member that promises less than the primary's lease also times out sooner: reads stop when its promise ends. */
static int64_t timeout_of(const struct shard *shard, const struct shard_peer *peer)
{
    int64_t lease_ms = lease_of(shard, peer);
    return lease_ms < shard->times.lease_ms ? shorter(lease_ms, shard->times.silent_ms) : shard->times.silent_ms;
}

/* The next heartbeat must return before the lease of the last one ends, and a write before the member times out. A
 * member of the set may miss that by half a heartbeat interval, which delays some reads by as much. */
static int64_t round_trip_max_ms(const struct shard *shard, const struct shard_peer *peer)
{
    int64_t margin_ms = needed(shard, peer) ? SHARD_HEARTBEAT_MS / 2 : SHARD_HEARTBEAT_MS;
    return shorter(lease_of(shard, peer), shard->times.silent_ms) - margin_ms;
}

/* One late heartbeat proves nothing: a member that was paused acknowledges a backlog of them. */
static void measure_round_trip(const struct shard *shard, struct shard_peer *peer, int64_t now_ms)
{
    int64_t round_trip_ms = now_ms - peer->beat_ms;
    if (round_trip_ms <= round_trip_max_ms(shard, peer)) {
        peer->late_ms = 0;
        return;
    }
    peer->round_trip_ms = round_trip_ms;
    peer->late_ms = peer->late_ms ? peer->late_ms : now_ms;
    if (!peer->is_slow && now_ms - peer->late_ms >= timeout_of(shard, peer)) {
        bool is_relapse = peer->slow_ms && now_ms - peer->slow_ms < 2 * SHARD_HOLD_MS_MAX;
        peer->hold_ms = is_relapse ? shorter(2 * peer->hold_ms, SHARD_HOLD_MS_MAX) : SHARD_HOLD_MS;
        peer->is_slow = true;
    }
    if (peer->is_slow)
        peer->slow_ms = now_ms;
}

static bool is_held_out(const struct shard_peer *peer, int64_t now_ms)
{
    return peer->is_slow && now_ms - peer->slow_ms < peer->hold_ms;
}

/* Has the member been working on one large record for this long? */
static bool is_in_record(const struct shard_peer *peer, int64_t duration_ms, int64_t now_ms)
{
    return peer->partial_bytes && now_ms - peer->record_ms >= duration_ms;
}

static bool is_joining(const struct shard *shard, const struct shard_peer *peer, int64_t now_ms)
{
    return shard->begun && peer->incarnation && now_ms - peer->heard_ms < timeout_of(shard, peer) && !peer->late_ms &&
           !is_held_out(peer, now_ms) && !is_in_record(peer, timeout_of(shard, peer), now_ms) &&
           peer->matched >= shard->begun && peer->matched + close_records(peer, now_ms) >= shard->tail.index;
}

static void commit(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    if (shard->role != ROLE_PRIMARY || !shard->begun)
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
        config.cause = CAUSE_RESTART;
        config.old_primary = shard->node;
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
    todo->step_down |= shard->role == ROLE_PRIMARY;
    shard->role = ROLE_REPLICA;
    shard->committed = shard->begun = 0;
}

static void begin(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    promise(shard, shard->config.epoch, todo);
    shard->role = ROLE_PRIMARY;
    shard->epoch = shard->config.epoch;
    shard->begun = shard->committed = 0;
    shard->last_beat_ms = 0;
    shard->peer_count = 0;
    for (uint32_t i = 0; i < shard->config.count; i++)
        if (shard->config.members[i].node != shard->node)
            shard->peers[shard->peer_count++] =
                (struct shard_peer){.node = shard->config.members[i].node, .beat_ms = NEVER_MS, .heard_ms = now_ms};
    if (shard->config.cause == CAUSE_FAILOVER) /* it was missed for long enough */
        shard_parted(shard, shard->config.old_primary, now_ms);
    todo->lead = true;
}

/* The configuration names this member, and it does not lead yet. Where its log has records of that epoch, an earlier
 * run has led it, whose changes of the configuration may still be under way: a new epoch makes them void. */
static void lead(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    if (shard->wanted.version)
        return;
    if (shard->config.epoch < shard->promised || shard->tail.epoch >= shard->config.epoch)
        propose_epoch(shard, 0, now_ms, todo);
    else if (shard->proposes_first)
        propose(shard, &shard->config, now_ms, todo);
    else
        begin(shard, now_ms, todo);
}

void shard_configured(struct shard *shard, const struct shard_config *config, int64_t now_ms, struct shard_todo *todo)
{
    if (config->version <= shard->config.version)
        return; /* it says nothing of a change that is under way */
    shard->config = *config;
    shard->wanted.version = 0;
    if (shard->role == ROLE_NONE)
        shard->role = ROLE_REPLICA;
    if (shard->role == ROLE_PRIMARY && !names_me(shard))
        step_down(shard, todo);
    else if (shard->role == ROLE_PRIMARY && config->epoch != shard->epoch)
        begin(shard, now_ms, todo);
    else if (shard->role == ROLE_REPLICA && names_me(shard))
        lead(shard, now_ms, todo);
    commit(shard, now_ms, todo);
}

/* --- as a primary ------------------------------------------------------------------------------------------------ */

void shard_begun(struct shard *shard, uint64_t index, int64_t now_ms, struct shard_todo *todo)
{
    CHECK(shard->role == ROLE_PRIMARY && !shard->begun && index > shard->tail.index);
    shard->tail = (struct log_position){shard->epoch, index};
    shard->begun = index;
    commit(shard, now_ms, todo);
}

void shard_written(struct shard *shard, uint64_t index, uint64_t synced, int64_t now_ms, struct shard_todo *todo)
{
    CHECK(shard->role != ROLE_PRIMARY || index >= shard->tail.index);
    shard->tail.index = index;
    shard->synced = synced;
    commit(shard, now_ms, todo);
}

/* A heartbeat of the future would be a lease without end. A copy of this member's data directory has its id. */
static bool is_possible(const struct shard *shard, const struct shard_peer *heard, int64_t now_ms)
{
    return heard->node && heard->node != shard->node && heard->incarnation && heard->matched <= shard->tail.index &&
           heard->beat_ms >= 0 && heard->beat_ms <= now_ms && heard->lease_ms >= 0;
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
    if (shard->role != ROLE_PRIMARY || epoch != shard->epoch || !is_possible(shard, heard, now_ms))
        return;
    struct shard_peer *peer = find_peer(shard, heard->node);
    if (!peer && (peer = spare_peer(shard, now_ms)))
        *peer = (struct shard_peer){.node = heard->node, .beat_ms = NEVER_MS};
    if (!peer || heard->incarnation < peer->incarnation)
        return;
    if (heard->incarnation > peer->incarnation)
        *peer = (struct shard_peer){.node = heard->node, .incarnation = heard->incarnation, .beat_ms = NEVER_MS};
    /* A member whose disk is full replies, and may receive the same bytes again and again. That is no progress. */
    bool has_more = heard->matched > peer->matched ||
                    (heard->matched == peer->matched && heard->partial_bytes > peer->partial_bytes);
    if (has_more || heard->matched == shard->tail.index)
        note_progress(shard, peer, heard->matched, now_ms);
    if (heard->matched > peer->matched || heard->matched == shard->tail.index || !peer->record_ms)
        peer->record_ms = now_ms;
    if (has_more) {
        peer->matched = heard->matched;
        peer->partial_bytes = heard->partial_bytes;
    }
    if (heard->beat_ms && heard->beat_ms > peer->beat_ms) {
        peer->beat_ms = heard->beat_ms;
        peer->lease_ms = heard->lease_ms;
    }
    if (heard->beat_ms)
        measure_round_trip(shard, peer, now_ms);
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
    if (shard->role != ROLE_PRIMARY || epoch != shard->epoch || promised <= epoch || !is_credible(shard, promised) ||
        !shard->begun || shard->wanted.version)
        return;
    propose_epoch(shard, promised, now_ms, todo);
}

void shard_renew(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    if (shard->role == ROLE_PRIMARY && shard->begun && !shard->wanted.version)
        propose(shard, &shard->config, now_ms, todo);
}

int64_t shard_beat_ms(const struct shard *shard, int64_t now_ms)
{
    int64_t stuck_ms = shard_scale_ms(&shard->times, SHARD_STUCK_MS);
    bool needs_any = false, hears_any = false;
    for (uint32_t i = 0; i < shard->peer_count; i++) {
        const struct shard_peer *peer = &shard->peers[i];
        uint64_t incarnation = needed(shard, peer);
        int64_t failed_ms = peer->is_slow && peer->late_ms ? shorter(peer->late_ms, peer->heard_ms) : peer->heard_ms;
        if (incarnation && (peer->incarnation > incarnation || now_ms - failed_ms >= stuck_ms))
            return 0;
        needs_any |= incarnation != 0;
        hears_any |= now_ms - peer->heard_ms < shard->times.silent_ms;
    }
    return needs_any && !hears_any ? 0 : now_ms;
}

/* Whether to ask for a lease is decided as at the last tick, since no acknowledgement could be read after it. */
int64_t shard_busy(struct shard *shard, int64_t now_ms)
{
    if (!shard_beat_ms(shard, shard->tick_ms ? shard->tick_ms : now_ms))
        return 0;
    shard->busy_until_ms = now_ms + shard->times.silent_ms;
    return now_ms;
}

int64_t shard_required_ms(const struct shard *shard, uint64_t node, int64_t *ret_round_trip_ms)
{
    for (uint32_t i = 0; shard->role == ROLE_PRIMARY && i < shard->peer_count; i++) {
        const struct shard_peer *peer = &shard->peers[i];
        if (peer->node != node || !peer->is_slow)
            continue;
        *ret_round_trip_ms = peer->round_trip_ms;
        return peer->round_trip_ms + SHARD_HEARTBEAT_MS;
    }
    return 0;
}

bool shard_may_read(const struct shard *shard, int64_t now_ms)
{
    if (shard->role != ROLE_PRIMARY)
        return false;
    for (uint32_t i = 0; i < shard->peer_count; i++) {
        const struct shard_peer *peer = &shard->peers[i];
        uint64_t incarnation = needed(shard, peer);
        if (incarnation && (peer->incarnation != incarnation || peer->beat_ms == NEVER_MS ||
                            now_ms - peer->beat_ms >= lease_of(shard, peer)))
            return false;
    }
    return true;
}

bool shard_hand_over(struct shard *shard, uint64_t node, int64_t now_ms, struct shard_todo *todo)
{
    const struct shard_peer *peer = find_peer(shard, node);
    const struct shard_member *member = in_sync(&shard->config, node);
    if (shard->role != ROLE_PRIMARY || !shard->begun || shard->wanted.version || !peer || !member ||
        peer->incarnation != member->incarnation || peer->matched != shard->tail.index)
        return false;
    struct shard_config config = shard->config;
    config.primary = node;
    config.cause = CAUSE_SWITCHOVER;
    config.old_primary = shard->node;
    config.epoch = higher(shard->epoch, shard->promised) + 1;
    step_down(shard, todo);
    propose(shard, &config, now_ms, todo);
    return true;
}

/* --- as a replica ------------------------------------------------------------------------------------------------ */

/* A longer promise of an earlier run stays on disk until this one outlasts it. */
static void promise_lease(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    int64_t guard_ms = now_ms + guard_of(shard->times.lease_ms);
    if (guard_ms < shard->guard_ms && shard->promised_lease_ms >= shard->times.lease_ms)
        return;
    shard->guard_ms = longer(shard->guard_ms, guard_ms);
    todo->save |= shard->promised_lease_ms != shard->times.lease_ms;
    shard->promised_lease_ms = shard->times.lease_ms;
}

/* A lower bound of the primary's clock. The heartbeat was sent before it arrived, and since then this clock has gained
 * at most the drift. One millisecond is subtracted because both readings of this clock are rounded down. */
static int64_t primary_clock_ms(const struct shard *shard, int64_t now_ms)
{
    int64_t elapsed_ms = longer(now_ms - shard->last_beat_recv_ms - 1, 0) * SHARD_DRIFT / (SHARD_DRIFT + 1);
    return shard->last_beat_ms + shorter(elapsed_ms, INT64_MAX - shard->last_beat_ms);
}

bool shard_heeds(struct shard *shard, uint64_t epoch, int64_t beat_ms, int64_t now_ms, struct shard_todo *todo)
{
    bool is_own = shard->role == ROLE_PRIMARY && epoch == shard->epoch; /* an epoch has one primary */
    if (epoch < shard->promised || is_own || !is_credible(shard, epoch))
        return false;
    if (shard->role == ROLE_PRIMARY)
        step_down(shard, todo);
    promise(shard, epoch, todo);
    /* A heartbeat that has waited in a queue says less about the primary's clock than an earlier one. */
    if (!beat_ms || !shard->last_beat_ms || epoch != shard->epoch || beat_ms > primary_clock_ms(shard, now_ms)) {
        shard->last_beat_ms = beat_ms;
        shard->last_beat_recv_ms = now_ms;
    }
    shard->epoch = epoch;
    if (beat_ms) {
        shard->lease_request_ms = now_ms;
        promise_lease(shard, now_ms, todo);
    }
    return true;
}

int64_t shard_extend_promise(struct shard *shard, int64_t now_ms)
{
    if (shard->role == ROLE_PRIMARY || !shard->last_beat_ms || shard->promised != shard->epoch ||
        shard->tick_ms - shard->lease_request_ms >= shard->times.silent_ms)
        return 0;
    shard->guard_ms = longer(shard->guard_ms, now_ms + guard_of(shard->times.lease_ms));
    return primary_clock_ms(shard, now_ms);
}

void shard_followed(struct shard *shard, struct log_position tail, uint64_t synced)
{
    CHECK(shard->role != ROLE_PRIMARY);
    shard->tail = tail;
    shard->synced = synced;
}

/* --- as either --------------------------------------------------------------------------------------------------- */

void shard_init(struct shard *shard, const struct shard_times *times, uint64_t node, uint64_t incarnation,
                uint64_t promised, struct log_position tail, uint64_t synced, int64_t now_ms)
{
    CHECK(node && incarnation);
    *shard = (struct shard){.times = *times,
                            .node = node,
                            .incarnation = incarnation,
                            .promised = promised,
                            .tail = tail,
                            .synced = synced,
                            .guard_ms = now_ms + guard_of(times->lease_ms),
                            .promised_lease_ms = times->lease_ms};
}

void shard_restore_promise(struct shard *shard, int64_t promised_lease_ms, int64_t now_ms)
{
    shard->promised_lease_ms = promised_lease_ms ? promised_lease_ms : shorter(shard->times.lease_ms, SHARD_LEASE_MS);
    shard->guard_ms = longer(shard->guard_ms, now_ms + guard_of(promised_lease_ms));
}

bool shard_promise(struct shard *shard, uint64_t epoch, int64_t now_ms, struct shard_todo *todo)
{
    if (epoch < shard->promised || epoch <= shard->epoch || !is_credible(shard, epoch) || shard->role == ROLE_NONE)
        return false;
    if (shard->role == ROLE_PRIMARY ? shard_may_read(shard, now_ms) || now_ms < shard->busy_until_ms
                                    : now_ms < shard->guard_ms)
        return false;
    promise(shard, epoch, todo);
    if (shard->role == ROLE_PRIMARY)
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

/* Have writes waited too long for one large record, and may they continue without this member? */
static bool delays_writes(const struct shard *shard, const struct shard_peer *peer, int64_t now_ms)
{
    uint32_t count = 0;
    for (uint32_t i = 0; i < shard->config.count; i++)
        count += shard->config.members[i].in_sync;
    return count > shard->min_in_sync && is_in_record(peer, shard_scale_ms(&shard->times, SHARD_RECORD_MS), now_ms);
}

/* Is it to go out of the set, or to come back? Then the configuration is asked for. */
static bool reconsider(struct shard *shard, struct shard_peer *peer, int64_t now_ms, struct shard_todo *todo)
{
    const struct shard_member *member = in_sync(&shard->config, peer->node);
    struct shard_config config = shard->config;
    bool is_silent = now_ms - peer->heard_ms >= timeout_of(shard, peer);
    if (member && !peer->late_ms)
        peer->is_slow = false; /* it has recovered before it could be removed */
    if (member && !is_silent && !peer->is_slow && !delays_writes(shard, peer, now_ms) &&
        (!peer->incarnation || peer->incarnation == member->incarnation))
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
    if (!member)
        peer->is_slow = false;
    propose(shard, &config, now_ms, todo);
    return true;
}

/* While this process did not run, it neither sent heartbeats nor read acknowledgements. Leases are not extended. One
 * tick of the gap counts, so that a primary whose every tick is late still removes a dead member. */
static void discount_stall(struct shard *shard, int64_t now_ms)
{
    int64_t stall_ms = shard->tick_ms ? now_ms - shard->tick_ms - SHARD_TICK_MS : 0;
    shard->tick_ms = now_ms;
    for (uint32_t i = 0; stall_ms > SHARD_STALL_MS && i < shard->peer_count; i++) {
        struct shard_peer *peer = &shard->peers[i];
        peer->heard_ms = shorter(peer->heard_ms + stall_ms, now_ms);
        if (peer->late_ms)
            peer->late_ms = shorter(peer->late_ms + stall_ms, now_ms);
    }
}

void shard_tick(struct shard *shard, int64_t now_ms, struct shard_todo *todo)
{
    discount_stall(shard, now_ms);
    if (shard->wanted.version) {
        if (now_ms - shard->wanted_ms >= SHARD_REPEAT_MS) {
            shard->wanted_ms = now_ms;
            todo->propose = true;
        }
        return;
    }
    if (shard->role == ROLE_REPLICA && names_me(shard))
        lead(shard, now_ms, todo);
    /* Before its first record is written it asks for nothing: only that record tells a later run (lead) that changes
     * may still be under way. */
    for (uint32_t i = 0; shard->begun && i < shard->peer_count; i++)
        if (reconsider(shard, &shard->peers[i], now_ms, todo))
            return;
    commit(shard, now_ms, todo);
}
