/* Tests a node on a disk that is small or fills up. Under any workload, and however much space other programs take,
 * either the next snapshot fits or writes are rejected. Deletes always succeed, and a store whose data fits accepts
 * writes again.
 */
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include <cmocka.h>

enum { KEYS = 150, VALUE_BYTES_LIMIT = 150000, STEPS = 600, MB = 1 << 20, TRIES_MAX = 60 };

struct fixture {
    struct node_sim node;
    struct client_sim client;
    struct rng rng;
    uint64_t sizes[KEYS]; /* 0 if the key is absent */
    uint64_t disk_bytes;
    bool has_replica; /* a disconnected replica, which needs the whole log */
};

static char value[VALUE_BYTES_LIMIT];

static void key_name(unsigned key, char name[16]) { snprintf(name, 16, "%u", key); }

static uint64_t stored(const struct fixture *fixture)
{
    uint64_t bytes = 0;
    for (int i = 0; i < KEYS; i++)
        bytes += fixture->sizes[i];
    return bytes;
}

static int set(struct fixture *fixture, unsigned key, size_t size)
{
    char name[16];
    key_name(key, name);
    struct kv_request request = request_set(name, bytes_make(value, size), NULL);
    int rc = client_sim_call(&fixture->client, &fixture->node, &request);
    assert_true(rc == 0 || rc == -ENOSPC);
    if (rc == 0)
        fixture->sizes[key] = size;
    return rc;
}

static void delete (struct fixture *fixture, unsigned key)
{
    char name[16];
    key_name(key, name);
    struct kv_ref inode = kv_ref_key(bytes_of(name));
    struct kv_request request = {.op = KV_OP_DEL, .inodes = &inode, .inode_count = 1};
    assert_int_equal(client_sim_call(&fixture->client, &fixture->node, &request), 0);
    fixture->sizes[key] = 0;
}

static void pass_time(struct fixture *fixture, uint64_t ms)
{
    loop_sim_advance(ms);
    node_sim_step(&fixture->node);
}

static void start(struct fixture *fixture)
{
    node_sim_start(&fixture->node);
    client_sim_open(&fixture->client, &fixture->node);
    if (fixture->has_replica)
        aof_retain_from(fixture->node.engine.writer.aof, 1);
}

static void expect_all(struct fixture *fixture)
{
    for (unsigned key = 0; key < KEYS; key++) {
        char name[16];
        key_name(key, name);
        struct kv_request request = request_get(name);
        int rc = client_sim_call(&fixture->client, &fixture->node, &request);
        assert_int_equal(rc, fixture->sizes[key] ? 0 : -ENOENT);
        if (rc == 0)
            assert_int_equal(kv_reply_bytes(&fixture->client.reply).len, fixture->sizes[key]);
    }
}

/* Asserts that there is space for the next snapshot, or for the rest of the one in progress. */
static void expect_snapshot_space(struct fixture *fixture)
{
    struct snapshots *snapshots = &fixture->node.engine.snapshots;
    snapshots_update_budget(snapshots);
    const struct disk_budget *budget = &snapshots->budget;
    if (snapshots->working && !snapshots->current)
        return; /* old files are being removed */
    if (budget->free + budget->reclaimable < budget->reserved)
        fail_msg("%llu bytes are free and %llu reclaimable, but a snapshot may need %llu%s",
                 (unsigned long long)budget->free, (unsigned long long)budget->reclaimable,
                 (unsigned long long)budget->reserved, snapshots->current ? " more" : "");
}

static void run_random_step(struct fixture *fixture)
{
    unsigned key = (unsigned)rng_below(&fixture->rng, KEYS);
    if (rng_below(&fixture->rng, 5) == 0)
        delete (fixture, key);
    else if (set(fixture, key, 1 + rng_below(&fixture->rng, VALUE_BYTES_LIMIT)) == 0)
        expect_snapshot_space(fixture);
    if (rng_below(&fixture->rng, 3) == 0)
        loop_sim_work(rng_below(&fixture->rng, loop_sim_waiting() + 1));
    if (rng_below(&fixture->rng, 100) == 0)
        snapshots_request(&fixture->node.engine.snapshots);
    pass_time(fixture, rng_below(&fixture->rng, 60));
}

/* Deletes keys until the data fits, and asserts that writes are soon accepted again. */
static void expect_writable(struct fixture *fixture)
{
    int tries = 0;
    while (4 * stored(fixture) + 8 * MB > fixture->disk_bytes)
        delete (fixture, (unsigned)rng_below(&fixture->rng, KEYS));
    for (; set(fixture, 0, 1000) < 0 || set(fixture, 1, VALUE_BYTES_LIMIT) < 0; tries++) {
        const struct disk_budget *budget = &fixture->node.engine.snapshots.budget;
        if (tries == TRIES_MAX)
            fail_msg("of %llu bytes %llu are free, the log has %llu (%llu preallocated, %llu new), snapshots have "
                     "%llu, data may take %llu",
                     (unsigned long long)fixture->disk_bytes, (unsigned long long)budget->free,
                     (unsigned long long)budget->log, (unsigned long long)budget->preallocated,
                     (unsigned long long)budget->new_log, (unsigned long long)budget->snapshots,
                     (unsigned long long)budget->data);
        pass_time(fixture, 1000);
        node_sim_run_until_idle(&fixture->node);
    }
}

/* Runs a random workload on a disk of random size, then restarts the node. Returns the number of snapshots taken. */
static uint64_t run_workload(uint64_t seed, bool has_replica)
{
    static struct fixture fixture;
    fixture = (struct fixture){.rng = {seed}, .has_replica = has_replica};
    fixture.disk_bytes = (12 + rng_below(&fixture.rng, 30)) * MB;
    node_sim_init(&fixture.node, rng_next(&fixture.rng));
    disk_sim_set_budget(fixture.node.disk, fixture.disk_bytes);
    start(&fixture);
    for (int step = 0; step < STEPS; step++)
        run_random_step(&fixture);
    expect_writable(&fixture);
    uint64_t taken = fixture.node.engine.snapshots.taken;
    assert_int_equal(fixture.node.engine.writer.errors, 0);
    node_sim_kill(&fixture.node, false);
    client_sim_close(&fixture.client);
    start(&fixture);
    expect_all(&fixture);
    expect_writable(&fixture);
    node_sim_stop(&fixture.node);
    client_sim_close(&fixture.client);
    node_sim_free(&fixture.node);
    return taken;
}

static void a_snapshot_always_fits_and_the_store_stays_writable(void **state)
{
    (void)state;
    unsigned seeds = rng_seed_count(12);
    struct rng rng = rng_start(__func__);
    uint64_t taken = 0;
    loop_sim_begin();
    for (unsigned i = 0; i < seeds; i++)
        taken += run_workload(rng_next(&rng), i % 2);
    assert_true(taken > seeds);
}

/* With these seeds, the log preallocates space during a snapshot, and the data grows by more than remains free. */
static void the_log_releases_space_that_the_next_snapshot_needs(void **state)
{
    (void)state;
    loop_sim_begin();
    run_workload(6025377235905504751u, false);
    run_workload(10494023127839664544u, false);
}

/* Another program fills the disk completely, and then the node is started. */
static void a_node_starts_on_a_full_disk_and_recovers(void **state)
{
    (void)state;
    static struct fixture fixture;
    fixture = (struct fixture){.rng = {1}, .disk_bytes = 40 * MB};
    loop_sim_begin();
    node_sim_init(&fixture.node, 1);
    disk_sim_set_budget(fixture.node.disk, fixture.disk_bytes);
    start(&fixture);
    for (unsigned i = 0; i < 300; i++)
        assert_int_equal(set(&fixture, i % 50, VALUE_BYTES_LIMIT), 0);
    node_sim_kill(&fixture.node, false);
    client_sim_close(&fixture.client);
    disk_sim_set_budget(fixture.node.disk, fixture.disk_bytes - disk_free_bytes(fixture.node.disk));
    start(&fixture);
    expect_all(&fixture);
    assert_int_equal(set(&fixture, 0, 1000), -ENOSPC);
    delete (&fixture, 1);
    disk_sim_set_budget(fixture.node.disk, fixture.disk_bytes);
    expect_writable(&fixture);
    node_sim_stop(&fixture.node);
    client_sim_close(&fixture.client);
    node_sim_free(&fixture.node);
}

/* Syncing the snapshot takes long, and the log has less space than a snapshot needs. */
static void a_slow_sync_of_a_snapshot_does_not_stop_the_store(void **state)
{
    (void)state;
    enum { WRITES = 20 };
    static struct fixture fixture;
    fixture = (struct fixture){.rng = {1}, .disk_bytes = 40 * MB};
    loop_sim_begin();
    node_sim_init(&fixture.node, 1);
    disk_sim_set_budget(fixture.node.disk, fixture.disk_bytes);
    start(&fixture);
    for (unsigned i = 0; i < 90; i++)
        assert_int_equal(set(&fixture, i, VALUE_BYTES_LIMIT), 0);
    node_sim_run_until_idle(&fixture.node);
    struct snapshots *snapshots = &fixture.node.engine.snapshots;
    snapshots_request(snapshots);
    for (int i = 0; i < 1000 && snapshots->walk != SNAPSHOT_WALKED; i++)
        pass_time(&fixture, 10);
    assert_non_null(snapshots->current);
    uint64_t started_ns = uv_hrtime();
    struct kv_request request = request_set("0", bytes_make(value, 100), NULL);
    client_sim_send_times(&fixture.client, &request, WRITES);
    while (fixture.client.is_waiting) {
        node_sim_step(&fixture.node);
        client_sim_receive(&fixture.client);
    }
    uint64_t ms = (uv_hrtime() - started_ns) / 1000000;
    node_sim_stop(&fixture.node);
    client_sim_close(&fixture.client);
    node_sim_free(&fixture.node);
    assert_in_range(ms, 0, 100); /* each reading of the simulated clock advances it */
}

static const struct disk_ops *sim_ops;

/* These two replace one call of disk_free_bytes, and run the thread pool's jobs before or after that call. */
static uint64_t free_bytes_after_jobs(struct disk *disk)
{
    disk->ops = sim_ops;
    uv_sleep((unsigned)loop_sim_waiting());
    return disk_free_bytes(disk);
}

static uint64_t free_bytes_before_jobs(struct disk *disk)
{
    disk->ops = sim_ops;
    uint64_t bytes = disk_free_bytes(disk);
    uv_sleep((unsigned)loop_sim_waiting());
    return bytes;
}

/* Runs the loop until the snapshot has queued enough blocks for a write. */
static void queue_blocks(struct fixture *fixture)
{
    const struct snapshots *snapshots = &fixture->node.engine.snapshots;
    int steps = 0;
    do {
        assert_true(steps++ < 1000);
        pass_time(fixture, 10);
    } while (!snapshots->current || snapshots->walk != SNAPSHOT_WAITING);
}

/* Asserts that `free`, `snapshots` and `reserved` describe the disk after the jobs. */
static void update_budget_during_jobs(struct fixture *fixture, uint64_t (*free_bytes)(struct disk *))
{
    struct snapshots *snapshots = &fixture->node.engine.snapshots;
    sim_ops = fixture->node.disk->ops;
    struct disk_ops ops = *sim_ops;
    ops.free_bytes = free_bytes;
    fixture->node.disk->ops = &ops;
    snapshots_update_budget(snapshots);
    uint64_t allocated = snapshot_allocated_bytes(snapshots->current);
    assert_int_equal(snapshots->budget.free, disk_free_bytes(fixture->node.disk));
    assert_int_equal(snapshots->budget.snapshots, snapshots->files.bytes + allocated);
    assert_int_equal(snapshots->budget.reserved, snapshots->planned_bytes - allocated);
}

static void grow_and_fail_snapshot(uint64_t (*free_bytes)(struct disk *))
{
    static struct fixture fixture;
    fixture = (struct fixture){.rng = {1}, .disk_bytes = 80 * MB};
    loop_sim_begin();
    node_sim_init(&fixture.node, 1);
    disk_sim_set_budget(fixture.node.disk, fixture.disk_bytes);
    start(&fixture);
    for (unsigned i = 0; i < 90; i++)
        assert_int_equal(set(&fixture, i, VALUE_BYTES_LIMIT), 0);
    node_sim_run_until_idle(&fixture.node);
    struct snapshots *snapshots = &fixture.node.engine.snapshots;
    snapshots_request(snapshots);

    queue_blocks(&fixture);
    update_budget_during_jobs(&fixture, free_bytes);
    assert_int_not_equal(snapshot_allocated_bytes(snapshots->current), 0);
    loop_sim_deliver();

    queue_blocks(&fixture);
    disk_sim_fail(fixture.node.disk, DISK_SIM_WRITE, 1, -EIO, false);
    update_budget_during_jobs(&fixture, free_bytes);
    assert_int_equal(snapshot_allocated_bytes(snapshots->current), 0);
    loop_sim_deliver();

    node_sim_stop(&fixture.node);
    client_sim_close(&fixture.client);
    node_sim_free(&fixture.node);
}

static void the_budget_counts_the_space_of_a_changing_snapshot_once(void **state)
{
    (void)state;
    grow_and_fail_snapshot(free_bytes_before_jobs);
    grow_and_fail_snapshot(free_bytes_after_jobs);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_snapshot_always_fits_and_the_store_stays_writable),
        cmocka_unit_test(the_log_releases_space_that_the_next_snapshot_needs),
        cmocka_unit_test(a_slow_sync_of_a_snapshot_does_not_stop_the_store),
        cmocka_unit_test(the_budget_counts_the_space_of_a_changing_snapshot_once),
        cmocka_unit_test(a_node_starts_on_a_full_disk_and_recovers),
    };
    return cmocka_run_group_tests_name("full_disk", tests, node_sim_setup_logging, NULL);
}
