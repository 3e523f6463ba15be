/* Snapshots of primaries, taken so slowly that nodes arrive and leave meanwhile. Each must be the tree of its start. */
#include "kvcore/persist/snapshot/snapshot.h"
#include "tests/sim/cluster/cluster_internal.h"
#include "tests/support/disk_sim.h"
#include "tests/support/tree_dump.h"

struct taking {
    struct disk *disk;
    struct snapshot *snapshot;
    uint64_t index;
    char *expected;
};

/* The lines of a dump before its first node are about ids that are yet to be given. */
static const char *nodes_of(char *dump)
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

static void compare(const struct primary *primary, struct taking *taking)
{
    char name[LOG_NAME_BYTES];
    struct tree *tree;
    struct snapshot_info info;
    struct log_corruption damage;
    snapshot_name(taking->index, name);
    if (snapshot_load(taking->disk, name, NULL, &tree, &info, &damage) < 0) {
        universe_fail("a snapshot of shard %u cannot be loaded", primary->shard->number);
        return;
    }
    char *found = tree_dump(tree);
    if (tree_dump_compare(nodes_of(taking->expected), nodes_of(found)))
        universe_fail("a snapshot of shard %u is not its tree at index %" PRIu64, primary->shard->number,
                      taking->index);
    universe.result.counts.snapshots++;
    free(found);
    tree_free(tree);
}

void taking_drop(struct primary *primary)
{
    struct taking *taking = primary->taking;
    if (!taking)
        return;
    snapshot_end(taking->snapshot);
    disk_free(taking->disk);
    free(taking->expected);
    primary->taking = NULL;
}

static void on_slice(void *subject, uint64_t number, struct bytes bytes)
{
    struct primary *primary = subject;
    struct taking *taking = primary->taking;
    (void)number, (void)bytes;
    if (!taking)
        return;
    int rc = snapshot_slice(taking->snapshot, universe.is_stormy ? 1 + sim_below(100) : 1 << 20);
    if (rc >= 0)
        rc = snapshot_write(taking->snapshot);
    if (rc == 0) {
        sim_later(1 + sim_below(60), on_slice, primary);
        return;
    }
    if (rc < 0)
        universe_fail("a snapshot of shard %u fails: %s", primary->shard->number, error_text(rc));
    else
        compare(primary, taking);
    taking_drop(primary);
}

void taking_begin(struct primary *primary)
{
    const struct store_state *state = &primary->store.state;
    const struct snapshot_info info = {primary->recorder.epoch, state->index, state->last_time_ns, 0, 0};
    if (primary->taking)
        return;
    struct taking *taking = primary->taking = sim_alloc(sizeof *taking);
    *taking = (struct taking){.disk = disk_sim_new(1), .index = state->index, .expected = tree_dump(state->tree)};
    universe_say("shard %u begins a snapshot at index %" PRIu64, primary->shard->number, state->index);
    CHECK(snapshot_start(state->tree, taking->disk, &info, &taking->snapshot) == 0);
    sim_later(1 + sim_below(200), on_slice, primary);
}
