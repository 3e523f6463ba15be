/* Takes snapshots of primaries so slowly that inodes migrate in and out during the snapshot. Each snapshot must equal
 * the tree at its start.
 */
#include "kvcore/persist/snapshot/snapshot.h"
#include "tests/sim/cluster/cluster_internal.h"
#include "tests/support/disk_sim.h"
#include "tests/support/tree_dump.h"

struct snapshot_job {
    struct disk *disk;
    struct snapshot *snapshot;
    uint64_t index;
    char *expected;
};

/* Strips the first line and the "slot" lines of a dump, which describe ids that are not allocated yet. */
static const char *inodes_of(char *dump)
{
    char *end = dump;
    for (char *line = strchr(dump, '\n') + 1, *next; *line; line = next) {
        next = strchr(line, '\n') + 1;
        if (strncmp(line, "slot ", 5) != 0)
            end = (char *)memmove(end, line, (size_t)(next - line)) + (next - line);
    }
    *end = '\0';
    return dump;
}

static void compare(const struct primary *primary, struct snapshot_job *job)
{
    char name[LOG_NAME_BYTES];
    struct tree *tree;
    struct snapshot_info info;
    struct log_corruption corruption;
    snapshot_name(job->index, name);
    if (snapshot_load(job->disk, name, NULL, &tree, &info, &corruption) < 0) {
        cluster_violation("a snapshot of shard %u cannot be loaded", primary->shard->number);
        return;
    }
    char *found = tree_dump(tree);
    if (tree_dump_compare(inodes_of(job->expected), inodes_of(found)))
        cluster_violation("a snapshot of shard %u differs from its tree at index %" PRIu64, primary->shard->number,
                          job->index);
    cluster.result.counts.snapshots++;
    free(found);
    tree_free(tree);
}

void snapshot_job_abort(struct primary *primary)
{
    struct snapshot_job *job = primary->snapshot_job;
    if (!job)
        return;
    snapshot_end(job->snapshot);
    disk_free(job->disk);
    free(job->expected);
    primary->snapshot_job = NULL;
}

static void on_slice(void *subject, uint64_t number, struct bytes bytes)
{
    struct primary *primary = subject;
    struct snapshot_job *job = primary->snapshot_job;
    (void)number, (void)bytes;
    if (!job)
        return;
    int rc = snapshot_slice(job->snapshot, cluster.injects_faults ? 1 + sim_below(100) : 1 << 20);
    if (rc >= 0)
        rc = snapshot_write(job->snapshot);
    if (rc == 0) {
        sim_later(1 + sim_below(60), on_slice, primary);
        return;
    }
    if (rc < 0)
        cluster_violation("a snapshot of shard %u fails: %s", primary->shard->number, error_text(rc));
    else
        compare(primary, job);
    snapshot_job_abort(primary);
}

void snapshot_job_start(struct primary *primary)
{
    const struct store_state *state = &primary->store.state;
    const struct snapshot_info info = {primary->builder.epoch, state->index, state->last_time_ns, 0, 0};
    if (primary->snapshot_job)
        return;
    struct snapshot_job *job = primary->snapshot_job = sim_alloc(sizeof *job);
    *job = (struct snapshot_job){.disk = disk_sim_new(1), .index = state->index, .expected = tree_dump(state->tree)};
    cluster_trace("shard %u starts a snapshot at index %" PRIu64, primary->shard->number, state->index);
    CHECK(snapshot_start(state->tree, job->disk, &info, &job->snapshot) == 0);
    sim_later(1 + sim_below(200), on_slice, primary);
}
