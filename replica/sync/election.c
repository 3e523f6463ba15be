#include "replica/sync/election.h"

#include "kvcore/base/bytes.h"

#include <string.h>

/* By an operator's promotion. */
enum { EPOCHS_SKIPPED_MIN = CONVENE_PROMOTION_EPOCHS, EPOCHS_SKIPPED_MAX = 1 << 20 };

static const struct membership *newest_membership(const struct member_status *members, size_t count)
{
    const struct membership *latest = &members[0].membership;
    for (size_t i = 1; i < count; i++)
        if (members[i].membership.shard == latest->shard &&
            shard_config_is_newer(&members[i].membership.config, &latest->config))
            latest = &members[i].membership;
    return latest;
}

static const struct member_status *find(const struct member_status *members, size_t count, uint64_t node)
{
    for (size_t i = 0; i < count; i++)
        if (members[i].node == node)
            return &members[i];
    return NULL;
}

static bool kept_its_log(const struct shard_config *config, const struct member_status *status)
{
    const struct shard_member *member = shard_config_find(config, status->node);
    return member && member->incarnation == status->incarnation;
}

/* Whoever is furthest on, of those members in sync, or of those that kept their logs, or of all: the first of them if
 * several are, unless that is a replica with priority 0. */
static const struct member_status *furthest(const struct shard_config *config, const struct member_status *members,
                                            size_t count, bool in_sync, bool kept)
{
    const struct member_status *best = NULL;
    for (size_t i = 0; i < count; i++) {
        const struct shard_member *member = shard_config_find(config, members[i].node);
        bool counts = member && (!in_sync || member->in_sync) && (!kept || kept_its_log(config, &members[i]));
        bool wins_tie =
            best && best != members && !best->priority && !log_position_is_after(best->tail, members[i].tail);
        if (counts && (!best || wins_tie || log_position_is_after(members[i].tail, best->tail)))
            best = &members[i];
    }
    return best;
}

static uint64_t skipped_by_operator(uint64_t chance)
{
    return EPOCHS_SKIPPED_MIN + chance % (EPOCHS_SKIPPED_MAX - EPOCHS_SKIPPED_MIN);
}

/* A new epoch with this primary. `trims`: only members that have replied, and have its whole log, stay in the set. The
 * old primary may have removed any other, without anyone here knowing. */
static void name(struct convened *convened, const struct membership *latest, const struct member_status *members,
                 size_t count, const struct member_status *primary, bool trims, uint64_t skipped)
{
    struct membership *membership = &convened->membership;
    struct shard_config *config = &membership->config;
    *membership = *latest;
    for (size_t i = 0; i < count; i++)
        if (members[i].promised > config->epoch)
            config->epoch = members[i].promised;
    config->epoch += 1 + skipped;
    config->version = shard_config_next_version(&latest->config, config->epoch);
    config->cause = convened->lost                     ? CAUSE_UNCLEAN_FAILOVER
                    : primary->node == config->primary ? CAUSE_RESTART
                                                       : CAUSE_FAILOVER;
    config->old_primary = config->primary;
    config->primary = primary->node;
    for (uint32_t i = 0; i < config->count; i++) {
        struct shard_member *member = &config->members[i];
        const struct member_status *status = find(members, count, member->node);
        if (status == primary)
            *member = (struct shard_member){member->node, status->incarnation, true};
        else if (trims)
            member->in_sync &=
                status && kept_its_log(&latest->config, status) && !log_position_is_after(primary->tail, status->tail);
    }
    convened->what = CONVENED_NAMES;
}

/* Those in sync that have not answered, as text. Returns how many. */
static uint32_t say_silent(struct convened *convened, const struct membership *latest,
                           const struct member_status *members, size_t count)
{
    uint32_t silent = 0;
    for (uint32_t i = 0; i < latest->config.count; i++)
        if (latest->config.members[i].in_sync && !find(members, count, latest->config.members[i].node))
            errmsg_append(&convened->errmsg, "%s%s", silent++ ? ", " : "", latest->addresses[i]);
    return silent;
}

/* A promotion needs the promises of all but min_in_sync - 1 members. */
static bool may_have_been_replaced(const struct membership *latest, const struct member_status *members, size_t count)
{
    bool has_promise = false;
    for (size_t i = 0; i < count; i++)
        has_promise |= members[i].promised >= latest->config.epoch + EPOCHS_SKIPPED_MIN;
    return count < latest->config.count && (has_promise || count < members[0].min_in_sync);
}

void convene_start(const struct member_status *members, size_t count, uint64_t chance, struct convened *ret_convened)
{
    const struct membership *latest = newest_membership(members, count);
    const struct member_status *self = &members[0];
    *ret_convened = (struct convened){.what = CONVENED_FOLLOWS, .membership = *latest};
    if (latest->config.primary != self->node)
        return;
    if (say_silent(ret_convened, latest, members, count)) {
        errmsg_append(&ret_convened->errmsg,
                      " may have changes that are missing here; until all have answered nobody is served, unless "
                      "`kv promote --force` says that they are lost");
        ret_convened->what = CONVENED_WAITS;
        return;
    }
    const struct member_status *best = furthest(&latest->config, members, count, true, true);
    if (best == self)
        return;
    if (may_have_been_replaced(latest, members, count)) {
        errmsg_append(&ret_convened->errmsg,
                      "a member that does not reply may have been promoted; start it, or run `kv promote --force`");
        ret_convened->what = CONVENED_WAITS;
        return;
    }
    ret_convened->lost = !best;
    best = best ? best : furthest(&latest->config, members, count, false, false);
    if (!best->tail.index && latest->config.count > 1) {
        errmsg_append(&ret_convened->errmsg,
                      "this node's data is outdated; start another member, or accept that with `kv promote --force`");
        ret_convened->what = CONVENED_WAITS;
        return;
    }
    name(ret_convened, latest, members, count, best, true, chance % CONVENE_RESTART_EPOCHS);
}

/* False, and `errmsg` says why: another member leads or should, or this node is none. */
static bool may_lead(const struct membership *latest, const struct member_status *members, size_t count,
                     struct convened *convened)
{
    const struct member_status *self = &members[0], *best = furthest(&latest->config, members, count, false, false);
    const struct member_status *primary = find(members, count, latest->config.primary);
    for (size_t i = 0; i < count; i++) {
        if (members[i].is_serving) {
            errmsg_append(&convened->errmsg, "%s is the primary, and answers; `kv failover` hands over without a loss",
                          membership_address(latest, members[i].node));
            return false;
        }
    }
    if (!shard_config_find(&latest->config, self->node))
        errmsg_append(&convened->errmsg,
                      "this node was not in sync yet, or has been removed; `kv replicaof none` lets it serve by "
                      "itself what it has");
    else if (primary && primary->role == ROLE_PRIMARY && log_position_is_after(primary->tail, self->tail))
        errmsg_append(&convened->errmsg, "%s is the primary already; `kv replicas` shows who follows it",
                      membership_address(latest, primary->node));
    else if (log_position_is_after(best->tail, self->tail))
        errmsg_append(&convened->errmsg, "%s has more of the changes; promote that one",
                      membership_address(latest, best->node));
    return !convened->errmsg.text[0];
}

/* The same by the set, which a register vouches for. Sets `lost`. */
static bool may_lead_watched(const struct membership *latest, const struct member_status *members, size_t count,
                             bool forced, struct convened *convened)
{
    const struct member_status *whole = furthest(&latest->config, members, count, true, true);
    convened->lost = !whole;
    if (whole && whole != &members[0])
        errmsg_append(&convened->errmsg, "%s is in sync, and this node is not; promote that one",
                      membership_address(latest, whole->node));
    else if (!whole && !forced)
        errmsg_append(
            &convened->errmsg,
            "no member answers that has every acknowledged change, so some may be lost; --force accepts that");
    return !convened->errmsg.text[0];
}

void convene_promotion(const struct member_status *members, size_t count, uint32_t min_in_sync, bool forced,
                       uint64_t chance, struct convened *ret_convened)
{
    const struct membership *latest = newest_membership(members, count);
    uint32_t missing = latest->config.count;
    *ret_convened = (struct convened){.what = CONVENED_WAITS};
    if (!may_lead(latest, members, count, ret_convened))
        return;
    if (latest->group.registers_id) {
        if (may_lead_watched(latest, members, count, forced, ret_convened))
            name(ret_convened, latest, members, count, &members[0], ret_convened->lost, skipped_by_operator(chance));
        return;
    }
    for (size_t i = 0; i < count; i++)
        missing -= kept_its_log(&latest->config, &members[i]);
    ret_convened->lost = missing >= (min_in_sync ? min_in_sync : 1);
    if (ret_convened->lost && !forced) {
        errmsg_append(
            &ret_convened->errmsg,
            "%u of %u members are missing, and a change counts as safe with %u: so acknowledged changes may be lost. "
            "`kv promote --force` accepts that",
            missing, latest->config.count, min_in_sync ? min_in_sync : 1);
        return;
    }
    name(ret_convened, latest, members, count, &members[0], true, skipped_by_operator(chance));
}

void convene_release(const struct member_status *members, size_t count, bool forced, uint64_t chance,
                     struct convened *ret_convened)
{
    const struct membership *latest = newest_membership(members, count);
    *ret_convened = (struct convened){.what = CONVENED_WAITS};
    if (!members[0].is_serving && !(may_lead(latest, members, count, ret_convened) &&
                                    may_lead_watched(latest, members, count, forced, ret_convened)))
        return;
    errmsg_append(&ret_convened->errmsg, "%s",
                  forced ? "this node is the primary, without sentinels; not told: " : "in sync, and silent: ");
    if (!say_silent(ret_convened, latest, members, count)) {
        errmsg_set(&ret_convened->errmsg, 0, "no sentinels watch this shard any more");
    } else {
        errmsg_append(&ret_convened->errmsg,
                      ". Changes that only those have are lost, and the old sentinels could still make one of them "
                      "a second primary: %s",
                      forced ? "never start these again with their old directories"
                             : "start those members, or say --force if the sentinels are gone for good");
        if (!forced)
            return;
        ret_convened->lost = true;
    }
    name(ret_convened, latest, members, count, &members[0], true, skipped_by_operator(chance));
    ret_convened->membership.group = (struct sentinel_group){0};
}
