/* Executes a plan: starts its slot migrations, as many in parallel as the shards allow, and waits for them to finish.
 *
 * The source shard drives and commits each migration. This command polls the source, and reads the register mainly when
 * the source reports a newer map, so that it does not contend with the source's compare-and-swap. After a cancelled
 * migration the plan is recomputed, because a new hard link may have been the cause.
 */
#include "kvcore/base/check.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/os/clock.h"

#include <stdio.h>
#include <stdlib.h>

enum {
    ATTEMPTS = 5,      /* limit on consecutive cancelled migrations from one source */
    BACKOFF_MS = 200,  /* delay after the first cancellation; doubles each time */
    POLL_FIRST_MS = 2, /* the poll interval grows with the time since the last map change */
    POLL_LAST_MS = 100,
    READ_MS = 1000,
};

/* The state of one shard as a migration source. */
struct migration_source {
    uint64_t migration; /* number of the tracked migration, or 0 */
    uint32_t to;
    unsigned slot, slot_count; /* one of the migration's slots, and their count */
    int64_t deadline_ms;       /* the source must reply by this time */
    unsigned cancelled;
};

struct migration_run {
    struct cluster_admin *admin;
    const struct migration_goal *goal;
    struct link_groups links;
    struct plan plan;
    uint16_t initial_owners[SLOTS];
    struct migration_source sources[SHARD_NUMBER_MAX + 1];
    uint32_t source_end; /* one more than the highest shard number in `sources` */
};

/* --- planning --- */

static uint64_t parse_link_groups(const struct kv_reply *reply, struct link_groups *links, json_t *keys)
{
    struct kv_reply row;
    for (size_t at = 0; rows_next(reply, &at, &row);) {
        const struct kv_field *key = kv_reply_field(&row, "key");
        unsigned slot = (unsigned)(kv_reply_number(&row, "slot") % SLOTS);
        link_groups_union(links, slot, (unsigned)(kv_reply_number(&row, "other") % SLOTS));
        if (keys && key && key->text.data)
            json_array_append_new(keys, json_pack("[io]", (int)slot, output_json_bytes(key->text)));
    }
    return kv_reply_number(reply, "cookie");
}

int cluster_read_link_groups(struct cluster_admin *admin, const char *address, struct link_groups *links, json_t *keys)
{
    struct kv_request request = {.op = KV_OP_TIES};
    do {
        const struct kv_reply *reply = cluster_call(admin, address, &request, CLUSTER_COMMAND_MS);
        if (reply->error)
            return reply->error;
        request.cookie = parse_link_groups(reply, links, keys);
    } while (request.cookie);
    return 0;
}

static int read_shard_links(struct migration_run *run, uint32_t shard)
{
    struct cluster_admin *admin = run->admin;
    int64_t deadline_ms = cluster_deadline(admin);
    struct node_view view;
    int rc;
    while ((rc = cluster_primary(admin, shard, deadline_ms, &view)) == 0 &&
           (rc = cluster_read_link_groups(admin, view.address, &run->links, NULL)) < 0 &&
           cluster_pause(admin, CLUSTER_POLL_MS, deadline_ms))
        continue;
    return rc;
}

static void compute_plan(struct migration_run *run)
{
    const struct slot_map *map = run->admin->map;
    const struct migration_goal *goal = run->goal;
    if (goal->kind == GOAL_REBALANCE)
        plan_rebalance(map, &run->links, &run->plan);
    else if (goal->kind == GOAL_DRAIN)
        plan_drain(map, &run->links, goal->shard, &run->plan);
    else if (goal->kind == GOAL_MOVE)
        plan_move(map, &run->links, &goal->slots, goal->shard, &run->plan);
    else if (goal->kind == GOAL_PLAN)
        run->plan = *goal->plan;
    else
        plan_distribute(map, &run->links, spread_by_key(&map->spreads, goal->key), &run->plan);
}

/* Reads hard-link groups only from shards that would lose slots, because that makes a shard walk all its inodes. */
static int make_plan(struct migration_run *run)
{
    const struct slot_map *map = run->admin->map;
    bool is_queried[SHARDS_MAX] = {0};
    if (run->goal->kind == GOAL_DISTRIBUTE && !spread_by_key(&map->spreads, run->goal->key))
        return cluster_fail(run->admin, -EBUSY, "the directory is no longer spread");
    if (run->goal->shard && !slot_map_shard(map, run->goal->shard))
        return cluster_fail(run->admin, -ENOENT, "there is no shard %u; `kv cluster status` lists them",
                            run->goal->shard);
    if (run->goal->kind == GOAL_DRAIN && map->shard_count == 1)
        return cluster_fail(run->admin, -EBUSY,
                            "shard %u is the last one; `kv cluster dissolve` turns it into a standalone store",
                            run->goal->shard);
    link_groups_init(&run->links);
    compute_plan(run);
    for (int slot = 0; slot < SLOTS; slot++) {
        size_t index = (size_t)(slot_map_shard(map, map->owners[slot]) - map->shards);
        if (!run->plan.targets[slot] || is_queried[index])
            continue;
        is_queried[index] = true;
        int rc = read_shard_links(run, map->owners[slot]);
        if (rc < 0)
            return rc;
        compute_plan(run);
        slot = -1;
    }
    return 0;
}

/* --- single migrations --- */

static int cancel_one(struct cluster_admin *admin, struct map_migration migration)
{
    const struct map_migration *now;
    unsigned first, last;
    int rc = 0;
    while (rc == 0 && (now = slot_map_migration_of(admin->map, migration.from)) && now->number == migration.number) {
        struct slot_map *next = cluster_next_map(admin);
        slot_map_end_migration(next, migration.from, false);
        rc = cluster_cas_map(admin, next);
    }
    if (rc < 0)
        return rc;
    cluster_push_map(admin, migration.from);
    cluster_push_map(admin, migration.to);
    CHECK(slot_set_next_range(&migration.slots, 0, &first, &last));
    cluster_report(admin, "the migration from shard %u to shard %u %s", migration.from, migration.to,
                   admin->map->owners[first] == migration.from ? "is cancelled"
                                                               : "completed before it could be cancelled");
    return 0;
}

int cluster_cancel(struct cluster_admin *admin, uint32_t shard)
{
    struct slot_map *before = cluster_next_map(admin);
    int rc = 0;
    for (uint32_t i = 0; rc == 0 && i < before->migration_count; i++)
        if (!shard || before->migrations[i].from == shard || before->migrations[i].to == shard)
            rc = cancel_one(admin, before->migrations[i]);
    slot_map_free(before);
    return rc;
}

/* Also sends the map to both shards, so that they need not wait for their next poll. */
static void track_migration(struct migration_run *run, const struct map_migration *migration)
{
    struct migration_source *source = &run->sources[migration->from];
    unsigned last;
    source->migration = migration->number;
    source->to = migration->to;
    source->slot_count = slot_set_count(&migration->slots);
    source->deadline_ms = cluster_deadline(run->admin);
    CHECK(slot_set_next_range(&migration->slots, 0, &source->slot, &last));
    run->source_end = migration->from < run->source_end ? run->source_end : migration->from + 1;
    cluster_push_map(run->admin, migration->to);
    cluster_push_map(run->admin, migration->from);
}

static int start_migration(struct migration_run *run, const struct map_migration *migration)
{
    struct cluster_admin *admin = run->admin;
    struct node_view view;
    int rc = cluster_primary(admin, migration->from, cluster_deadline(admin), &view);
    if (rc == 0)
        rc = cluster_primary(admin, migration->to, cluster_deadline(admin), &view);
    if (rc < 0)
        return rc;
    struct slot_map *next = cluster_next_map(admin);
    CHECK(slot_map_begin_migration(next, migration->from, migration->to, &migration->slots) == 0);
    return cluster_cas_map(admin, next);
}

/* Returns whether the migration occupies a shard that the plan needs as a source or target. */
static bool affects_plan(const struct migration_run *run, const struct map_migration *migration)
{
    for (unsigned slot = 0; slot < SLOTS; slot++) {
        uint32_t from = run->admin->map->owners[slot], to = run->plan.targets[slot];
        if (to && (from == migration->from || from == migration->to || to == migration->from || to == migration->to))
            return true;
    }
    return false;
}

/* Starts tracking the relevant migrations in the map, including those that another command has started. */
static void track_new_migrations(struct migration_run *run)
{
    const struct slot_map *map = run->admin->map;
    for (size_t i = 0; i < map->migration_count; i++) {
        const struct map_migration *migration = &map->migrations[i];
        if (run->sources[migration->from].migration || !affects_plan(run, migration))
            continue;
        track_migration(run, migration);
    }
}

static int on_cancelled(struct migration_run *run, uint32_t from, uint64_t migration)
{
    struct cluster_admin *admin = run->admin;
    struct migration_source *source = &run->sources[from];
    struct node_view view;
    int rc = cluster_primary(admin, from, cluster_deadline(admin), &view);
    if (rc < 0)
        return rc;
    const char *reason =
        view.failed_migration == migration ? view.failure : "a failover or `kv cluster cancel` ended it";
    if (++source->cancelled == ATTEMPTS)
        return cluster_fail(admin, -EBUSY,
                            "the migration of %u slots from shard %u to shard %u was cancelled %d times, most recently "
                            "because: %s. The slots stay where they are; fix the cause and repeat the command",
                            source->slot_count, from, source->to, ATTEMPTS, reason);
    cluster_report(admin, "a migration from shard %u to shard %u was cancelled, retrying: %s", from, source->to,
                   reason);
    cluster_pause(admin, BACKOFF_MS << (source->cancelled - 1), INT64_MAX);
    return make_plan(run);
}

/* Handles the tracked migrations that are no longer in the map. */
static int reap_migrations(struct migration_run *run)
{
    int rc = 0;
    for (uint32_t from = 1; rc == 0 && from < run->source_end; from++) {
        struct migration_source *source = &run->sources[from];
        const struct map_migration *now = slot_map_migration_of(run->admin->map, from);
        uint64_t migration = source->migration;
        if (!migration || (now && now->number == migration))
            continue;
        source->migration = 0;
        cluster_push_map(run->admin, source->to);
        if (run->admin->map->owners[source->slot] == from)
            rc = on_cancelled(run, from, migration);
        else
            source->cancelled = 0;
    }
    return rc;
}

/* Polls a source, and sets *is_newer if it has a newer map. If the source stays unreachable, cancels its migration to
 * free the target. */
static int poll_source(struct migration_run *run, uint32_t from, bool *is_newer)
{
    struct cluster_admin *admin = run->admin;
    struct migration_source *source = &run->sources[from];
    struct node_view view;
    char reason[CLUSTER_ERROR_BYTES];
    int rc = cluster_primary(admin, from, 0, &view);
    if (rc == 0) {
        source->deadline_ms = cluster_deadline(admin);
        *is_newer |= view.map > admin->map->version;
    }
    if (rc == 0 || clock_now_ms() < source->deadline_ms)
        return 0;
    memcpy(reason, admin->last_error, sizeof reason);
    (void)cluster_cancel(admin, from);
    return cluster_fail(admin, rc, "%s; repeat the command when the shard is back", reason);
}

static int await_change(struct migration_run *run, unsigned done, unsigned total)
{
    struct cluster_admin *admin = run->admin;
    int64_t started_ms = clock_now_ms();
    bool is_newer = false;
    int rc = 0;
    while (rc == 0 && !is_newer && clock_now_ms() - started_ms < READ_MS) {
        int64_t pause_ms = POLL_FIRST_MS + (clock_now_ms() - started_ms) / 4;
        progress_show_bar(&admin->progress, done, total);
        cluster_pause(admin, (uint32_t)(pause_ms < POLL_LAST_MS ? pause_ms : POLL_LAST_MS), INT64_MAX);
        for (uint32_t from = 1; rc == 0 && from < run->source_end; from++)
            if (run->sources[from].migration)
                rc = poll_source(run, from, &is_newer);
    }
    return rc < 0 ? rc : cluster_read_map(admin, cluster_deadline(admin));
}

static struct migration_run *run_new(struct cluster_admin *admin, const struct migration_goal *goal, const char *label)
{
    struct migration_run *run = calloc(1, sizeof *run);
    CHECK(run);
    run->admin = admin;
    run->goal = goal;
    memcpy(run->initial_owners, admin->map->owners, sizeof run->initial_owners);
    progress_begin(&admin->progress, label, admin->quiet);
    return run;
}

int cluster_await_migration(struct cluster_admin *admin, uint32_t shard)
{
    const struct map_migration *now = slot_map_migration_of(admin->map, shard);
    if (!now)
        return 0;
    const struct map_migration migration = *now;
    struct migration_run *run = run_new(admin, NULL, "waiting for a migration");
    int rc = 0;
    track_migration(run, &migration);
    while (rc == 0 && (now = slot_map_migration_of(admin->map, shard)) && now->number == migration.number)
        rc = await_change(run, 0, 1);
    progress_clear(&admin->progress);
    free(run);
    return rc;
}

/* --- the whole plan --- */

static int execute_plan(struct migration_run *run)
{
    struct cluster_admin *admin = run->admin;
    struct map_migration migration;
    unsigned total = 0, left;
    int rc = make_plan(run);
    while (rc == 0 && (rc = reap_migrations(run)) == 0 && (left = plan_update(&run->plan, admin->map))) {
        total = left > total ? left : total;
        track_new_migrations(run);
        if (plan_next(&run->plan, admin->map, &run->links, &migration))
            rc = start_migration(run, &migration);
        else
            rc = await_change(run, total - left, total);
    }
    return rc;
}

static void report_moved(struct migration_run *run, const uint16_t owners[SLOTS])
{
    bool is_dry_run = run->admin->is_dry_run;
    for (unsigned first = 0; first < SLOTS; first++) {
        uint16_t from = run->initial_owners[first], to = owners[first];
        unsigned count = 0;
        for (unsigned slot = first; from != to && slot < SLOTS; slot++) {
            if (run->initial_owners[slot] != from || owners[slot] != to)
                continue;
            run->initial_owners[slot] = to;
            count++;
        }
        run->admin->moved_slots += is_dry_run ? 0 : count;
        if (count)
            cluster_report(run->admin, "%s %u slot%s from shard %u to shard %u", is_dry_run ? "would move" : "moved",
                           count, count == 1 ? "" : "s", from, to);
    }
}

static int report_plan(struct cluster_admin *admin, const struct migration_goal *goal)
{
    struct migration_run *run = run_new(admin, goal, "planning");
    uint16_t owners[SLOTS];
    int rc = make_plan(run);
    for (unsigned slot = 0; slot < SLOTS; slot++)
        owners[slot] = run->plan.targets[slot] ? run->plan.targets[slot] : run->initial_owners[slot];
    if (rc == 0)
        report_moved(run, owners);
    free(run);
    return rc;
}

int cluster_migrate(struct cluster_admin *admin, const struct migration_goal *goal)
{
    if (admin->is_dry_run)
        return report_plan(admin, goal);
    struct migration_run *run = run_new(admin, goal, "moving slots");
    int rc = execute_plan(run);
    progress_clear(&admin->progress);
    report_moved(run, admin->map->owners);
    free(run);
    if (rc == 0)
        cluster_push_map_to_all(admin);
    return rc;
}
