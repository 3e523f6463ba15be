/* kv cluster spread: carries out the steps that spread_plan.h decides. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/cluster/cluster_admin.h"
#include "kvcore/cli/cluster/spread_plan.h"

enum { GATHERS_MAX = 2 * SPREAD_DIRS_MAX }; /* ends a contest with another command that moves the slots away again */

struct spread_run {
    struct cluster_admin *admin;
    const char *key;
    struct spread_step step;
    int64_t deadline_ms; /* for repeating a change of the map */
    unsigned gathers;
};

/* --- steps that both directions have --- */

/* Carries out SPREAD_GATHER or SPREAD_WAIT. */
static int prepare(struct spread_run *run)
{
    struct cluster_admin *admin = run->admin;
    const struct spread_step *step = &run->step;
    int rc;
    if (step->kind == SPREAD_WAIT)
        rc = cluster_await_migration(admin, step->shard);
    else if (run->gathers++ == GATHERS_MAX)
        rc = cluster_fail(admin, -EBUSY,
                          "another command keeps moving the slots of '%s': repeat this command when the "
                          "other one has finished",
                          run->key);
    else
        rc = cluster_migrate(admin,
                             &(struct migration_goal){.kind = GOAL_MOVE, .shard = step->shard, .slots = step->slots});
    run->deadline_ms = cluster_deadline(admin);
    return rc;
}

/* Pauses and reads the map before a step is decided again. Fails with admin->last_error if time is up. */
static int retry(struct spread_run *run, int rc)
{
    if (!cluster_pause(run->admin, CLUSTER_POLL_MS, run->deadline_ms))
        return cluster_fail(run->admin, rc, "%s; repeat the command", run->admin->last_error);
    return cluster_read_map(run->admin, cluster_deadline(run->admin));
}

static unsigned range_length(const struct slot_map *map, struct bytes key)
{
    const struct spread_dir *dir = spread_by_key(&map->spreads, key);
    return dir ? dir->count : 0;
}

/* Carries out the compare-and-swap of SPREAD_DECLARE or SPREAD_REMOVE. Succeeds also if the step has to be repeated. */
static int change_map(struct spread_run *run)
{
    struct cluster_admin *admin = run->admin;
    unsigned before = range_length(admin->map, run->step.key);
    struct slot_map *next = cluster_next_map(admin);
    int rc = spread_plan_apply(next, &run->step);
    if (rc < 0) {
        slot_map_free(next);
        return cluster_fail(admin, rc, "cannot list '%s' in the slot map: %s", run->key, error_text(rc));
    }
    if ((rc = cluster_cas_map(admin, next)) < 0)
        return rc;
    if (range_length(admin->map, run->step.key) == before)
        return retry(run, cluster_fail(admin, -EBUSY, "other commands keep changing the slot map"));
    cluster_push_map(admin, run->step.shard);
    for (uint32_t i = 0; i < admin->map->shard_count; i++)
        cluster_push_map(admin, admin->map->shards[i].number);
    return 0;
}

/* --- spreading --- */

/* Returns 0 if a later attempt may succeed. */
static int explain_pin_error(struct cluster_admin *admin, struct bytes key, int rc)
{
    if (rc == -ENOENT)
        return cluster_fail(admin, rc, "there is no directory '%.*s'; create it first, with `kv mkdir -p`",
                            (int)key.len, key.data);
    if (rc == -ENOTDIR)
        return cluster_fail(admin, rc, "'%.*s' is a file or a symlink; name a directory, by a key without symlinks",
                            (int)key.len, key.data);
    if (rc == -EINVAL)
        return cluster_fail(admin, rc,
                            "'%.*s' has a time to live, and a spread directory cannot expire; `kv persist` removes it",
                            (int)key.len, key.data);
    return rc == -ENOTSUP || rc == -ENOSPC || rc == -ENAMETOOLONG ? rc : 0;
}

static int declare(struct spread_run *run)
{
    struct cluster_admin *admin = run->admin;
    struct spread_step *step = &run->step;
    struct node_view view;
    int rc = cluster_primary(admin, step->shard, cluster_deadline(admin), &view);
    if (rc < 0)
        return rc;
    if (view.map < admin->map->version && (rc = cluster_join(admin, view.address, admin->map, 0)) < 0)
        return retry(run, rc);
    for (struct spread_dir *pin = step->pins; pin < step->pins + step->pin_count; pin++) {
        const struct kv_request request = {
            .op = KV_OP_PIN, .inode = {.name = pin->key}, .options = KV_OPT_MAP, .map_version = admin->map->version};
        const struct kv_reply *reply = cluster_call(admin, view.address, &request, CLUSTER_COMMAND_MS);
        if (reply->error)
            return (rc = explain_pin_error(admin, pin->key, reply->error)) < 0 ? rc : retry(run, reply->error);
        pin->id = reply->uint;
    }
    if ((rc = change_map(run)) == 0 && range_length(admin->map, step->key) > 1) {
        const struct spread_dir *dir = spread_by_key(&admin->map->spreads, step->key);
        cluster_report(admin, "the names in '%s' now have the slots %u-%u", run->key, dir->first,
                       dir->first + dir->count - 1);
    }
    return rc;
}

int cluster_spread(struct cluster_admin *admin, const char *key)
{
    struct spread_run run = {.admin = admin, .key = key, .deadline_ms = cluster_deadline(admin)};
    int rc = 0;
    while (rc == 0) {
        if (spread_plan_next(admin->map, bytes_of(key), &run.step) < 0)
            return cluster_fail(admin, -ENOSPC,
                                "no room for '%s': a cluster has at most %d spread directories, their ancestors "
                                "included; `kv cluster spread --undo` frees one",
                                key, SPREAD_DIRS_MAX);
        if (run.step.kind == SPREAD_DISTRIBUTE)
            return cluster_migrate(admin, &(struct migration_goal){.kind = GOAL_DISTRIBUTE, .key = bytes_of(key)});
        rc = run.step.kind == SPREAD_DECLARE ? declare(&run) : prepare(&run);
    }
    return rc;
}

/* --- undoing --- */

int cluster_unspread(struct cluster_admin *admin, const char *key)
{
    struct spread_run run = {.admin = admin, .key = key, .deadline_ms = cluster_deadline(admin)};
    int rc = 0;
    while (rc == 0) {
        spread_plan_next_undo(admin->map, bytes_of(key), &run.step);
        if (run.step.kind == SPREAD_DONE)
            break;
        rc = run.step.kind == SPREAD_REMOVE ? change_map(&run) : prepare(&run);
    }
    if (rc == 0)
        cluster_report(admin, "'%s' is not spread", key);
    return rc;
}
