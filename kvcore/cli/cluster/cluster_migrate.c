/* Carries a plan out: begins its moves, as many side by side as the shards allow, and follows them to their end.
 *
 * A move's source drives it and ends it (replica/migrate/migrator.h). The tool asks the source how it gets on, and
 * reads the register only when that has a newer map, so as not to get in the way of its swap. After a move that was
 * cancelled the plan is made anew, since a new hard link may have been the reason.
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/os/clock.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    ATTEMPTS = 5,      /* moves of one source that may be cancelled in a row */
    BACKOFF_MS = 200,  /* after the first of them; doubles */
    POLL_FIRST_MS = 2, /* between two looks at the sources; grows with the time since the map has changed ... */
    POLL_LAST_MS = 100,
    READ_MS = 1000,
};

/* What the tool knows of a shard as a source. */
struct source {
    uint64_t move; /* the number of the one that is followed; 0: none */
    uint32_t to;
    unsigned slot, slot_count; /* one of its slots, and how many there are */
    int64_t deadline_ms;       /* for a sign of life */
    unsigned cancelled;
};

struct drive {
    struct cluster *cluster;
    const struct goal *goal;
    struct ties ties;
    struct plan plan;
    uint16_t origins[SLOTS]; /* the owners at the start */
    struct source sources[SHARD_NUMBER_MAX + 1];
    uint32_t source_end; /* no source has this number, or a higher one */
};

/* --- planning ----------------------------------------------------------------------------------------------------- */

static uint64_t take_ties(const struct kv_reply *reply, struct ties *ties, json_t *keys)
{
    for (size_t first = 0, end; first < reply->count; first = end) {
        struct bytes key = {0};
        for (end = first; end < reply->count && (end == first || !reply->fields[end].begins); end++)
            key = strcmp(reply->fields[end].name, "key") == 0 ? reply->fields[end].text : key;
        const struct kv_reply row = {.fields = reply->fields + first, .count = end - first};
        unsigned slot = (unsigned)(kv_reply_number(&row, "slot") % SLOTS);
        ties_join(ties, slot, (unsigned)(kv_reply_number(&row, "other") % SLOTS));
        if (keys && key.data)
            json_array_append_new(keys, json_pack("[io]", (int)slot, output_json_bytes(key)));
    }
    return kv_reply_number(reply, "cookie");
}

int cluster_read_ties(struct cluster *cluster, const char *address, struct ties *ties, json_t *keys)
{
    struct kv_request request = {.op = KV_OP_TIES};
    do {
        const struct kv_reply *reply = cluster_call(cluster, address, &request, CLUSTER_ORDER_MS);
        if (reply->error)
            return reply->error;
        request.cookie = take_ties(reply, ties, keys);
    } while (request.cookie);
    return 0;
}

static int read_ties_of(struct drive *drive, uint32_t shard)
{
    struct cluster *cluster = drive->cluster;
    int64_t deadline_ms = cluster_deadline(cluster);
    struct node_view view;
    int rc;
    while ((rc = cluster_primary(cluster, shard, deadline_ms, &view)) == 0 &&
           (rc = cluster_read_ties(cluster, view.address, &drive->ties, NULL)) < 0 &&
           cluster_pause(cluster, CLUSTER_PAUSE_MS, deadline_ms))
        continue;
    return rc;
}

static void decide(struct drive *drive)
{
    const struct slot_map *map = drive->cluster->map;
    const struct goal *goal = drive->goal;
    if (goal->kind == GOAL_REBALANCE)
        plan_rebalance(map, &drive->ties, &drive->plan);
    else if (goal->kind == GOAL_DRAIN)
        plan_drain(map, &drive->ties, goal->shard, &drive->plan);
    else
        plan_move(map, &drive->ties, &goal->slots, goal->shard, &drive->plan);
}

/* Only shards that would give slots away are asked for their ties, since that takes a walk over all their nodes. */
static int make_plan(struct drive *drive)
{
    const struct slot_map *map = drive->cluster->map;
    bool is_asked[SHARDS_MAX] = {0};
    if (drive->goal->kind != GOAL_REBALANCE && !slot_map_shard(map, drive->goal->shard))
        return cluster_fail(drive->cluster, -ENOENT, "there is no shard %u; `kv cluster status` lists them",
                            drive->goal->shard);
    if (drive->goal->kind == GOAL_DRAIN && map->shard_count == 1)
        return cluster_fail(drive->cluster, -EBUSY,
                            "shard %u is the last one; `kv cluster dissolve` makes it a store of its own",
                            drive->goal->shard);
    ties_init(&drive->ties);
    decide(drive);
    for (int slot = 0; slot < SLOTS; slot++) {
        size_t place = (size_t)(slot_map_shard(map, map->owners[slot]) - map->shards);
        if (!drive->plan.targets[slot] || is_asked[place])
            continue;
        is_asked[place] = true;
        int rc = read_ties_of(drive, map->owners[slot]);
        if (rc < 0)
            return rc;
        decide(drive);
        slot = -1;
    }
    return 0;
}

/* --- single moves ------------------------------------------------------------------------------------------------- */

static int cancel_one(struct cluster *cluster, struct map_migration move)
{
    const struct map_migration *now;
    unsigned first, last;
    int rc = 0;
    while (rc == 0 && (now = slot_map_migration_of(cluster->map, move.from)) && now->number == move.number) {
        struct slot_map *next = cluster_next(cluster);
        slot_map_end_migration(next, move.from, false);
        rc = cluster_swap(cluster, next);
    }
    if (rc < 0)
        return rc;
    cluster_tell(cluster, move.from);
    cluster_tell(cluster, move.to);
    CHECK(slot_set_next_range(&move.slots, 0, &first, &last));
    cluster_say(cluster, "the move from shard %u to shard %u %s", move.from, move.to,
                cluster->map->owners[first] == move.from ? "is cancelled" : "was done before it could be cancelled");
    return 0;
}

int cluster_cancel(struct cluster *cluster, uint32_t shard)
{
    struct slot_map *before = cluster_next(cluster);
    int rc = 0;
    for (const struct map_migration *move = before->migrations;
         rc == 0 && move < before->migrations + before->migration_count; move++)
        if (!shard || move->from == shard || move->to == shard)
            rc = cancel_one(cluster, *move);
    slot_map_free(before);
    return rc;
}

static void follow(struct drive *drive, const struct map_migration *move, uint64_t number)
{
    struct source *source = &drive->sources[move->from];
    unsigned last;
    source->move = number;
    source->to = move->to;
    source->slot_count = slot_set_count(&move->slots);
    source->deadline_ms = cluster_deadline(drive->cluster);
    CHECK(slot_set_next_range(&move->slots, 0, &source->slot, &last));
    drive->source_end = move->from < drive->source_end ? drive->source_end : move->from + 1;
}

static int begin_move(struct drive *drive, const struct map_migration *move)
{
    struct cluster *cluster = drive->cluster;
    struct node_view view;
    int rc = cluster_primary(cluster, move->from, cluster_deadline(cluster), &view);
    if (rc == 0)
        rc = cluster_primary(cluster, move->to, cluster_deadline(cluster), &view);
    if (rc < 0)
        return rc;
    struct slot_map *next = cluster_next(cluster);
    CHECK(slot_map_begin_migration(next, move->from, move->to, &move->slots) == 0);
    return cluster_swap(cluster, next);
}

/* Does the move have slots of the plan, or keep the shard of one busy? */
static bool matters(const struct drive *drive, const struct map_migration *move)
{
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        uint32_t from = drive->cluster->map->owners[slot], to = drive->plan.targets[slot];
        if (to && (from == move->from || from == move->to || to == move->from || to == move->to))
            return true;
    }
    return false;
}

/* Follows the moves of the map that are new to the tool, whoever has begun them. */
static void follow_new_moves(struct drive *drive)
{
    const struct slot_map *map = drive->cluster->map;
    for (const struct map_migration *move = map->migrations; move < map->migrations + map->migration_count; move++) {
        if (drive->sources[move->from].move || !matters(drive, move))
            continue;
        follow(drive, move, move->number);
        cluster_tell(drive->cluster, move->to);
        cluster_tell(drive->cluster, move->from);
    }
}

static int on_cancelled(struct drive *drive, uint32_t from, uint64_t move)
{
    struct cluster *cluster = drive->cluster;
    struct source *source = &drive->sources[from];
    struct node_view view;
    int rc = cluster_primary(cluster, from, cluster_deadline(cluster), &view);
    if (rc < 0)
        return rc;
    const char *why = view.failed_move == move ? view.failure : "a failover or `kv cluster cancel` has ended it";
    if (++source->cancelled == ATTEMPTS)
        return cluster_fail(cluster, -EBUSY,
                            "the move of %u slots from shard %u to shard %u was cancelled %d times, last because: %s. "
                            "The slots stay where they are; repeat the command when that is put right",
                            source->slot_count, from, source->to, ATTEMPTS, why);
    cluster_say(cluster, "a move from shard %u to shard %u was cancelled, and begins again: %s", from, source->to, why);
    cluster_pause(cluster, BACKOFF_MS << (source->cancelled - 1), INT64_MAX);
    return make_plan(drive);
}

/* Deals with the followed moves that the map does not have any more. */
static int note_ended_moves(struct drive *drive)
{
    int rc = 0;
    for (uint32_t from = 1; rc == 0 && from < drive->source_end; from++) {
        struct source *source = &drive->sources[from];
        const struct map_migration *now = slot_map_migration_of(drive->cluster->map, from);
        uint64_t move = source->move;
        if (!move || (now && now->number == move))
            continue;
        source->move = 0;
        cluster_tell(drive->cluster, source->to);
        if (drive->cluster->map->owners[source->slot] == from)
            rc = on_cancelled(drive, from, move);
        else
            source->cancelled = 0;
    }
    return rc;
}

/* Asks a source. *is_newer: it knows a later map. A move whose source stays away is cancelled, to free its target. */
static int poll_source(struct drive *drive, uint32_t from, bool *is_newer)
{
    struct cluster *cluster = drive->cluster;
    struct source *source = &drive->sources[from];
    struct node_view view;
    char why[CLUSTER_WHY_BYTES];
    int rc = cluster_primary(cluster, from, 0, &view);
    if (rc == 0) {
        source->deadline_ms = cluster_deadline(cluster);
        *is_newer |= view.map > cluster->map->version;
    }
    if (rc == 0 || clock_now_ms() < source->deadline_ms)
        return 0;
    memcpy(why, cluster->why, sizeof why);
    (void)cluster_cancel(cluster, from);
    return cluster_fail(cluster, rc, "%s; repeat the command when it is back", why);
}

static int await_change(struct drive *drive, unsigned done, unsigned total)
{
    struct cluster *cluster = drive->cluster;
    int64_t began_ms = clock_now_ms();
    bool is_newer = false;
    int rc = 0;
    while (rc == 0 && !is_newer && clock_now_ms() - began_ms < READ_MS) {
        int64_t pause_ms = POLL_FIRST_MS + (clock_now_ms() - began_ms) / 4;
        progress_show_part(&cluster->progress, done, total);
        cluster_pause(cluster, (uint32_t)(pause_ms < POLL_LAST_MS ? pause_ms : POLL_LAST_MS), INT64_MAX);
        for (uint32_t from = 1; rc == 0 && from < drive->source_end; from++)
            if (drive->sources[from].move)
                rc = poll_source(drive, from, &is_newer);
    }
    return rc < 0 ? rc : cluster_read(cluster, cluster_deadline(cluster));
}

/* --- the whole ---------------------------------------------------------------------------------------------------- */

static int carry_out(struct drive *drive)
{
    struct cluster *cluster = drive->cluster;
    struct map_migration move;
    unsigned total = 0, left;
    int rc = make_plan(drive);
    while (rc == 0 && (rc = note_ended_moves(drive)) == 0 && (left = plan_update(&drive->plan, cluster->map))) {
        total = left > total ? left : total;
        follow_new_moves(drive);
        if (plan_next(&drive->plan, cluster->map, &drive->ties, &move))
            rc = begin_move(drive, &move);
        else
            rc = await_change(drive, total - left, total);
    }
    return rc;
}

static void say_moved(struct drive *drive)
{
    const uint16_t *owners = drive->cluster->map->owners;
    for (unsigned first = 0; first < SLOTS; first++) {
        uint16_t from = drive->origins[first], to = owners[first];
        unsigned count = 0;
        for (unsigned slot = first; from != to && slot < SLOTS; slot++) {
            if (drive->origins[slot] != from || owners[slot] != to)
                continue;
            drive->origins[slot] = to;
            count++;
        }
        drive->cluster->moved_slots += count;
        if (count)
            cluster_say(drive->cluster, "moved %u slot%s from shard %u to shard %u", count, count == 1 ? "" : "s", from,
                        to);
    }
}

int cluster_reach(struct cluster *cluster, const struct goal *goal)
{
    struct drive *drive = calloc(1, sizeof *drive);
    CHECK(drive);
    drive->cluster = cluster;
    drive->goal = goal;
    memcpy(drive->origins, cluster->map->owners, sizeof drive->origins);
    progress_begin(&cluster->progress, "moving slots", cluster->quiet);
    int rc = carry_out(drive);
    progress_clear(&cluster->progress);
    say_moved(drive);
    free(drive);
    for (uint32_t i = 0; rc == 0 && i < cluster->map->shard_count; i++)
        cluster_tell(cluster, cluster->map->shards[i].number);
    return rc;
}
