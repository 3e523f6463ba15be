#include "replica/sync/election.h"

#include "kvcore/base/bytes.h"
#include "kvcore/base/check.h"
#include "replica/sync/quorum.h"

#include <string.h>

/* The range of epochs that a promotion without enough votes skips. */
enum { EPOCHS_SKIPPED_MIN = ELECTION_PROMOTION_EPOCHS, EPOCHS_SKIPPED_MAX = 1 << 20 };

const struct membership *election_newest_membership(const struct member_status *members, size_t count)
{
    const struct membership *latest = &members[0].membership;
    for (size_t i = 1; i < count; i++) {
        const struct membership *other = &members[i].membership;
        if (other->shard != latest->shard || shard_config_is_newer(&latest->config, &other->config))
            continue;
        /* An earlier release saves a membership without its quorums. */
        if (shard_config_is_newer(&other->config, &latest->config) || (other->quorum.size && !latest->quorum.size))
            latest = other;
    }
    return latest;
}

uint64_t election_candidate_epoch(const struct shard_config *config, uint64_t node, uint64_t highest)
{
    uint64_t range = (highest + 2 * ELECTION_PROMOTION_EPOCHS - 1) / ELECTION_PROMOTION_EPOCHS;
    CHECK(shard_config_find(config, node));
    while (config->members[range % config->count].node != node)
        range++;
    return range * ELECTION_PROMOTION_EPOCHS;
}

static uint64_t highest_epoch(const struct membership *latest, const struct member_status *members, size_t count)
{
    uint64_t highest = latest->config.epoch;
    for (size_t i = 0; i < count; i++)
        if (members[i].promised > highest)
            highest = members[i].promised;
    return highest;
}

static const struct member_status *find(const struct member_status *members, size_t count, uint64_t node)
{
    for (size_t i = 0; i < count; i++)
        if (members[i].node == node)
            return &members[i];
    return NULL;
}

static bool has_intact_log(const struct shard_config *config, const struct member_status *status)
{
    const struct shard_member *member = shard_config_find(config, status->node);
    return member && member->incarnation == status->incarnation;
}

/* Returns the member with the most up-to-date log, or NULL if none is eligible. `in_sync` and `intact` limit the choice
 * to members that are in sync and that have an intact log. On a tie the first one wins, unless it is a replica with
 * priority 0 or a worse disk. */
static const struct member_status *most_up_to_date(const struct shard_config *config,
                                                   const struct member_status *members, size_t count, bool in_sync,
                                                   bool intact)
{
    const struct member_status *best = NULL;
    for (size_t i = 0; i < count; i++) {
        const struct shard_member *member = shard_config_find(config, members[i].node);
        bool is_eligible = member && (!in_sync || member->in_sync) && (!intact || has_intact_log(config, &members[i]));
        if (!is_eligible)
            continue;

        if (!best || log_position_is_after(members[i].tail, best->tail)) {
            best = &members[i];
            continue;
        }

        /* members[0] runs the election, and keeps a tie, so that the primary does not change needlessly. */
        bool is_tie = !log_position_is_after(best->tail, members[i].tail);
        bool has_better_disk = members[i].priority && members[i].disk_health < best->disk_health;
        if (is_tie && best != members && (!best->priority || has_better_disk))
            best = &members[i];
    }
    return best;
}

static uint64_t skipped_by_operator(uint64_t random)
{
    return EPOCHS_SKIPPED_MIN + random % (EPOCHS_SKIPPED_MAX - EPOCHS_SKIPPED_MIN);
}

static void check_elected(const struct shard_config *before, const struct shard_config *config,
                          const struct member_status *primary)
{
    const struct shard_member *entry = shard_config_find(config, config->primary);
    CHECK(entry && entry->in_sync && entry->incarnation == primary->incarnation);
    /* Only a primary admits a replica to the in-sync set, after it has seen the replica's log. */
    for (uint32_t i = 0; i < config->count; i++)
        CHECK(&config->members[i] == entry || !config->members[i].in_sync ||
              (before->members[i].in_sync && before->members[i].incarnation == config->members[i].incarnation));
}

/* Builds the configuration of a new epoch with this primary. With `shrinks_set`, only members that have replied and
 * have the primary's whole log stay in sync. The old primary may have removed any other member from the set without the
 * repliers knowing. */
static void elect(struct election_result *result, const struct membership *latest, const struct member_status *members,
                  size_t count, const struct member_status *primary, bool shrinks_set, uint64_t skipped)
{
    struct membership *membership = &result->membership;
    struct shard_config *config = &membership->config;
    *membership = *latest;
    config->epoch = highest_epoch(latest, members, count) + 1 + skipped;
    config->version = shard_config_next_version(&latest->config, config->epoch);
    config->cause = result->may_lose_writes            ? CAUSE_UNCLEAN_FAILOVER
                    : primary->node == config->primary ? CAUSE_RESTART
                                                       : CAUSE_FAILOVER;
    config->old_primary = config->primary;
    config->primary = primary->node;
    for (uint32_t i = 0; i < config->count; i++) {
        struct shard_member *member = &config->members[i];
        const struct member_status *status = find(members, count, member->node);
        if (status == primary)
            *member = (struct shard_member){member->node, status->incarnation, true};
        else if (shrinks_set)
            member->in_sync &= status && has_intact_log(&latest->config, status) &&
                               !log_position_is_after(primary->tail, status->tail);
    }
    check_elected(&latest->config, config, primary);
    result->outcome = ELECTION_ELECTED;
}

/* Appends the addresses of the in-sync members that have not replied to the error message. Returns their number. */
static uint32_t list_unresponsive(struct election_result *result, const struct membership *latest,
                                  const struct member_status *members, size_t count)
{
    uint32_t missing = 0;
    for (uint32_t i = 0; i < latest->config.count; i++)
        if (latest->config.members[i].in_sync && !find(members, count, latest->config.members[i].node))
            errmsg_append(&result->errmsg, "%s%s", missing++ ? ", " : "", latest->addresses[i]);
    return missing;
}

/* Returns the members that have replied, optionally only those with an intact log. */
static uint32_t replied_set(const struct membership *latest, const struct member_status *members, size_t count,
                            bool intact)
{
    uint32_t set = 0;
    for (size_t i = 0; i < count; i++)
        if (!intact || has_intact_log(&latest->config, &members[i]))
            set |= quorum_bit(latest, members[i].node);
    return set;
}

void election_after_restart(const struct member_status *members, size_t count, uint64_t random,
                            struct election_result *ret_result)
{
    const struct membership *latest = election_newest_membership(members, count);
    const struct member_status *self = &members[0];
    *ret_result = (struct election_result){.outcome = ELECTION_UNCHANGED, .membership = *latest};
    if (latest->config.primary != self->node)
        return;
    if (list_unresponsive(ret_result, latest, members, count)) {
        errmsg_append(&ret_result->errmsg, " may have writes that this node lacks; no client is served until all of "
                                           "them have replied, or `kv promote --force` accepts the loss");
        ret_result->outcome = ELECTION_BLOCKED;
        return;
    }
    const struct member_status *best = most_up_to_date(&latest->config, members, count, true, true);
    struct membership voters = *latest;
    quorum_set_default(&voters, self->min_in_sync);
    if (!quorum_is_met(&voters, replied_set(latest, members, count, false))) {
        errmsg_append(&ret_result->errmsg,
                      "a member that does not reply may have been promoted; start it, or run `kv promote --force`");
        ret_result->outcome = ELECTION_BLOCKED;
        return;
    }
    if (best == self)
        return;
    ret_result->may_lose_writes = !best;
    best = best ? best : most_up_to_date(&latest->config, members, count, false, false);
    if (!best->tail.index && latest->config.count > 1) {
        errmsg_append(&ret_result->errmsg,
                      "this node's data is outdated; start another member, or accept that with `kv promote --force`");
        ret_result->outcome = ELECTION_BLOCKED;
        return;
    }
    elect(ret_result, latest, members, count, best, true, random % ELECTION_RESTART_EPOCHS);
}

/* Returns false, and sets `errmsg`, if another member is the primary or has a better log, or if this node is not a
 * member. `serving_advice` ends the message if a primary is serving. */
static bool can_promote(const struct membership *latest, const struct member_status *members, size_t count,
                        const char *serving_advice, struct election_result *result)
{
    const struct member_status *self = &members[0],
                               *best = most_up_to_date(&latest->config, members, count, false, false);
    const struct member_status *primary = find(members, count, latest->config.primary);
    for (size_t i = 0; i < count; i++) {
        if (members[i].is_serving) {
            errmsg_append(&result->errmsg, "%s is the primary, and is serving; %s",
                          membership_address(latest, members[i].node), serving_advice);
            return false;
        }
    }
    if (!shard_config_find(&latest->config, self->node))
        errmsg_append(&result->errmsg, "this node was never in sync, or has been removed; `kv replicaof none` makes it "
                                       "standalone with the data it has");
    else if (primary && primary->role == ROLE_PRIMARY && log_position_is_after(primary->tail, self->tail))
        errmsg_append(&result->errmsg, "%s is the primary already; `kv replicas` lists its replicas",
                      membership_address(latest, primary->node));
    else if (log_position_is_after(best->tail, self->tail))
        errmsg_append(&result->errmsg, "%s has more recent writes; promote that one",
                      membership_address(latest, best->node));
    return !result->errmsg.text[0];
}

/* The additional check for a monitored shard, whose in-sync set is reliable. Sets result->may_lose_writes. */
static bool can_promote_monitored(const struct membership *latest, const struct member_status *members, size_t count,
                                  bool forced, struct election_result *result)
{
    const struct member_status *complete = most_up_to_date(&latest->config, members, count, true, true);
    for (size_t i = 0; complete && i < count; i++) /* a member that lacks committed records was rolled back */
        if (members[i].committed.epoch == latest->config.epoch &&
            log_position_is_after(members[i].committed, complete->tail))
            complete = NULL;
    result->may_lose_writes = !complete;
    if (complete && complete != &members[0])
        errmsg_append(&result->errmsg, "%s is in sync, and this node is not; promote that one",
                      membership_address(latest, complete->node));
    else if (!complete && !forced)
        errmsg_append(&result->errmsg,
                      "no reachable member has every acknowledged write, so some may be lost; --force accepts that");
    return !result->errmsg.text[0];
}

/* Returns false, and sets `errmsg`, if a member with a healthy disk could be promoted in place of this one. */
static bool check_disk(const struct membership *latest, const struct member_status *members, size_t count,
                       struct election_result *result)
{
    for (size_t i = 1; members[0].disk_health != DISK_HEALTHY && i < count; i++) {
        if (members[i].disk_health != DISK_HEALTHY || !most_up_to_date(&latest->config, &members[i], 1, true, true) ||
            log_position_is_after(members[0].tail, members[i].tail))
            continue;
        errmsg_append(&result->errmsg, "this node's disk is %s; promote %s", disk_health_name(members[0].disk_health),
                      membership_address(latest, members[i].node));
        return false;
    }
    return true;
}

static void elect_self(struct election_result *result, const struct membership *latest,
                       const struct member_status *members, size_t count, bool forced, bool shrinks_set,
                       uint64_t random)
{
    CHECK(forced || !result->may_lose_writes);
    elect(result, latest, members, count, &members[0], shrinks_set, skipped_by_operator(random));
}

/* Makes the primary the only voter. It adds the others once enough of them are in sync. */
static void reset_quorum(struct membership *membership)
{
    membership->quorum = quorum_make(quorum_bit(membership, membership->config.primary), 1);
    membership->next_quorum = (struct quorum){0};
}

void election_promote(const struct member_status *members, size_t count, uint32_t min_in_sync, bool forced,
                      uint64_t random, struct election_result *ret_result)
{
    const struct membership *latest = election_newest_membership(members, count);
    *ret_result = (struct election_result){.outcome = ELECTION_BLOCKED};
    if (!can_promote(latest, members, count, "`kv failover` switches over without loss", ret_result) ||
        !check_disk(latest, members, count, ret_result))
        return;
    if (latest->group.registers_id) {
        if (can_promote_monitored(latest, members, count, forced, ret_result))
            elect_self(ret_result, latest, members, count, forced, ret_result->may_lose_writes, random);
        return;
    }
    struct membership voters = *latest;
    quorum_set_default(&voters, min_in_sync);
    uint32_t intact = replied_set(latest, members, count, true);
    uint32_t replied = replied_set(latest, members, count, false);
    bool has_votes = quorum_can_elect(&voters, replied);
    ret_result->may_lose_writes = !has_votes || !quorum_has_all_writes(&voters, intact);
    if (!ret_result->may_lose_writes) {
        uint64_t highest = highest_epoch(latest, members, count);
        uint64_t epoch = election_candidate_epoch(&latest->config, members[0].node, highest);
        elect(ret_result, &voters, members, count, &members[0], true, epoch - highest - 1);
    } else if (forced) {
        elect_self(ret_result, latest, members, count, forced, true, random);
        reset_quorum(&ret_result->membership);
    } else if (!has_votes) {
        errmsg_append(&ret_result->errmsg,
                      "%u of %u members are missing. The missing members are enough to have a primary%s, and may have "
                      "acknowledged writes that this node lacks. Make sure that they are stopped; "
                      "`kv promote --force` accepts losing those writes",
                      latest->config.count - (uint32_t)__builtin_popcount(replied), latest->config.count,
                      quorum_has_all_writes(&voters, replied) ? " if the shard got a new replica or a lower min-in-sync"
                                                              : "");
    } else {
        errmsg_append(&ret_result->errmsg,
                      "%u of %u members are missing or have rebooted, and may have acknowledged writes that this node "
                      "lacks. `kv promote --force` accepts losing those writes",
                      latest->config.count - (uint32_t)__builtin_popcount(intact), latest->config.count);
    }
}

void election_unmonitor(const struct member_status *members, size_t count, bool forced, uint64_t random,
                        struct election_result *ret_result)
{
    const struct membership *latest = election_newest_membership(members, count);
    *ret_result = (struct election_result){.outcome = ELECTION_BLOCKED};

    /* A primary that is alone in sync keeps serving until it learns that an operator has replaced it. */
    if (members[0].is_serving && (latest != &members[0].membership || latest->config.primary != members[0].node)) {
        errmsg_append(&ret_result->errmsg, "the shard has changed meanwhile; its primary is %s",
                      membership_address(latest, latest->config.primary));
        return;
    }

    /* A node that is not serving becomes the primary by this, so the rules of a promotion apply. */
    if (!members[0].is_serving &&
        !(can_promote(latest, members, count, "run `kv sentinel release` there", ret_result) &&
          can_promote_monitored(latest, members, count, forced, ret_result)))
        return;

    /* An in-sync member that does not learn of the release can still be elected by the old sentinels. */
    errmsg_append(&ret_result->errmsg, "%s",
                  forced ? "this node is the primary, without sentinels; not notified: "
                         : "in sync, but not replying: ");
    if (!list_unresponsive(ret_result, latest, members, count)) {
        errmsg_set(&ret_result->errmsg, 0, "no sentinels monitor this shard any more");
    } else {
        errmsg_append(&ret_result->errmsg,
                      ". Writes that only those members have are lost, and the old sentinels could still make one "
                      "of them a second primary: %s",
                      forced ? "never restart those sentinels with their old directories"
                             : "start those members, or use --force if the sentinels are permanently gone");
        if (!forced)
            return;
        ret_result->may_lose_writes = true;
    }

    elect_self(ret_result, latest, members, count, forced, true, random);
    ret_result->membership.group = (struct sentinel_group){0};
    reset_quorum(&ret_result->membership);
    if (!forced) /* the sentinels can elect any of these members until it has saved the release */
        ret_result->membership.next_quorum.voters = quorum_in_sync(latest, &latest->config);
}
