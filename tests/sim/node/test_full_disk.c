/* A node on a disk that is small, or becomes full. Whatever is written, deleted and copied, and whatever room others
 * take, the next snapshot can be written, or changes are refused. Deletes always work, and a store that fits goes
 * on.
 */
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include <cmocka.h>

enum { KEYS = 150, VALUE_BYTES_LIMIT = 150000, STEPS = 600, MB = 1 << 20, PATIENCE = 60 };

struct life {
    struct node_sim node;
    struct client_sim client;
    struct rng chance;
    uint64_t sizes[KEYS]; /* 0: there is none */
    uint64_t disk_bytes;
    bool has_replica; /* which is away, and needs all of the log */
};

static char value[VALUE_BYTES_LIMIT];

static void key_name(unsigned key, char name[16]) { snprintf(name, 16, "%u", key); }

static uint64_t stored(const struct life *life)
{
    uint64_t bytes = 0;
    for (int i = 0; i < KEYS; i++)
        bytes += life->sizes[i];
    return bytes;
}

static int set(struct life *life, unsigned key, size_t size)
{
    char name[16];
    key_name(key, name);
    struct kv_request request = request_set(name, bytes_make(value, size), NULL);
    int rc = client_sim_ask(&life->client, &life->node, &request);
    assert_true(rc == 0 || rc == -ENOSPC);
    if (rc == 0)
        life->sizes[key] = size;
    return rc;
}

static void delete (struct life *life, unsigned key)
{
    char name[16];
    key_name(key, name);
    struct kv_ref node = kv_ref_key(bytes_of(name));
    struct kv_request request = {.op = KV_OP_DEL, .inodes = &node, .inode_count = 1};
    assert_int_equal(client_sim_ask(&life->client, &life->node, &request), 0);
    life->sizes[key] = 0;
}

static void pass_time(struct life *life, uint64_t ms)
{
    loop_sim_advance(ms);
    node_sim_turn(&life->node);
}

static void start(struct life *life)
{
    node_sim_start(&life->node);
    client_sim_open(&life->client, &life->node);
    if (life->has_replica)
        aof_retain_from(life->node.engine.writer.aof, 1);
}

static void expect_all(struct life *life)
{
    for (unsigned key = 0; key < KEYS; key++) {
        char name[16];
        key_name(key, name);
        struct kv_request request = request_get(name);
        int rc = client_sim_ask(&life->client, &life->node, &request);
        assert_int_equal(rc, life->sizes[key] ? 0 : -ENOENT);
        if (rc == 0)
            assert_int_equal(kv_reply_bytes(&life->client.reply).len, life->sizes[key]);
    }
}

/* There is room for the next snapshot, or for the rest of the one that is being written. */
static void expect_room(struct life *life)
{
    struct snapshots *snapshots = &life->node.engine.snapshots;
    snapshots_update_budget(snapshots);
    const struct disk_budget *budget = &snapshots->budget;
    if (snapshots->working && !snapshots->current)
        return; /* old files are just being removed */
    if (budget->free + budget->reclaimable < budget->reserved)
        fail_msg("%llu bytes are free, %llu old, and a snapshot may need %llu%s", (unsigned long long)budget->free,
                 (unsigned long long)budget->reclaimable, (unsigned long long)budget->reserved,
                 snapshots->current ? " more than it has" : "");
}

static void act(struct life *life)
{
    unsigned key = (unsigned)rng_below(&life->chance, KEYS);
    if (rng_below(&life->chance, 5) == 0)
        delete (life, key);
    else if (set(life, key, 1 + rng_below(&life->chance, VALUE_BYTES_LIMIT)) == 0)
        expect_room(life);
    if (rng_below(&life->chance, 3) == 0)
        loop_sim_work(rng_below(&life->chance, loop_sim_waiting() + 1));
    if (rng_below(&life->chance, 100) == 0)
        snapshots_request(&life->node.engine.snapshots);
    pass_time(life, rng_below(&life->chance, 60));
}

/* What is stored fits: then it is not refused for long. */
static void expect_to_go_on(struct life *life)
{
    int tries = 0;
    while (4 * stored(life) + 8 * MB > life->disk_bytes)
        delete (life, (unsigned)rng_below(&life->chance, KEYS));
    for (; set(life, 0, 1000) < 0 || set(life, 1, VALUE_BYTES_LIMIT) < 0; tries++) {
        const struct disk_budget *budget = &life->node.engine.snapshots.budget;
        if (tries == PATIENCE)
            fail_msg(
                "of %llu bytes %llu are free, the log has %llu (%llu ahead, %llu new), snapshots have %llu, data may "
                "take %llu",
                (unsigned long long)life->disk_bytes, (unsigned long long)budget->free, (unsigned long long)budget->log,
                (unsigned long long)budget->preallocated, (unsigned long long)budget->new_log,
                (unsigned long long)budget->snapshots, (unsigned long long)budget->data);
        pass_time(life, 1000);
        node_sim_settle(&life->node);
    }
}

static void a_snapshot_always_has_room_and_the_store_goes_on(void **state)
{
    (void)state;
    unsigned seeds = getenv("KV_TEST_SEEDS") ? (unsigned)strtoul(getenv("KV_TEST_SEEDS"), NULL, 0) : 12;
    struct rng chance = rng_start(__func__);
    uint64_t taken = 0;
    loop_sim_begin();
    for (unsigned i = 0; i < seeds; i++) {
        static struct life life;
        life = (struct life){.chance = {rng_next(&chance)}, .has_replica = i % 2};
        life.disk_bytes = (12 + rng_below(&life.chance, 30)) * MB;
        node_sim_init(&life.node, rng_next(&life.chance));
        disk_sim_set_budget(life.node.disk, life.disk_bytes);
        start(&life);
        for (int step = 0; step < STEPS; step++)
            act(&life);
        expect_to_go_on(&life);
        taken += life.node.engine.snapshots.taken;
        assert_int_equal(life.node.engine.writer.errors, 0);
        node_sim_kill(&life.node, false);
        client_sim_close(&life.client);
        start(&life);
        expect_all(&life);
        expect_to_go_on(&life);
        node_sim_stop(&life.node);
        client_sim_close(&life.client);
        node_sim_free(&life.node);
    }
    assert_true(taken > seeds);
}

/* Somebody else fills the disk to the last byte; the store is started on it. */
static void a_start_on_a_full_disk_gets_out_of_it(void **state)
{
    (void)state;
    static struct life life;
    life = (struct life){.chance = {1}, .disk_bytes = 40 * MB};
    loop_sim_begin();
    node_sim_init(&life.node, 1);
    disk_sim_set_budget(life.node.disk, life.disk_bytes);
    start(&life);
    for (unsigned i = 0; i < 300; i++)
        assert_int_equal(set(&life, i % 50, VALUE_BYTES_LIMIT), 0);
    node_sim_kill(&life.node, false);
    client_sim_close(&life.client);
    disk_sim_set_budget(life.node.disk, life.disk_bytes - disk_free_bytes(life.node.disk));
    start(&life);
    expect_all(&life);
    assert_int_equal(set(&life, 0, 1000), -ENOSPC);
    delete (&life, 1);
    disk_sim_set_budget(life.node.disk, life.disk_bytes);
    expect_to_go_on(&life);
    node_sim_stop(&life.node);
    client_sim_close(&life.client);
    node_sim_free(&life.node);
}

/* The disk takes long to sync a snapshot, and the log has less room than a snapshot takes. All changes together wait
 * for only so long, since nobody else is served meanwhile. */
static void a_slow_sync_of_a_snapshot_does_not_stop_the_store(void **state)
{
    (void)state;
    enum { CHANGES = 20 };
    static struct life life;
    life = (struct life){.chance = {1}, .disk_bytes = 40 * MB};
    loop_sim_begin();
    node_sim_init(&life.node, 1);
    disk_sim_set_budget(life.node.disk, life.disk_bytes);
    start(&life);
    for (unsigned i = 0; i < 90; i++)
        assert_int_equal(set(&life, i, VALUE_BYTES_LIMIT), 0);
    node_sim_settle(&life.node);
    struct snapshots *snapshots = &life.node.engine.snapshots;
    snapshots_request(snapshots);
    for (int i = 0; i < 1000 && snapshots->walk != SNAPSHOT_WALKED; i++)
        pass_time(&life, 10);
    assert_non_null(snapshots->current);
    loop_sim_set_pool_ms(1 << 30);
    uint64_t begun = uv_hrtime();
    struct kv_request request = request_set("0", bytes_make(value, 100), NULL);
    client_sim_send_times(&life.client, &request, CHANGES);
    while (life.client.waits) {
        node_sim_turn(&life.node);
        client_sim_hears(&life.client);
    }
    uint64_t ms = (uv_hrtime() - begun) / 1000000;
    node_sim_stop(&life.node);
    client_sim_close(&life.client);
    node_sim_free(&life.node);
    assert_in_range(ms, SNAPSHOTS_STALL_MS, SNAPSHOTS_TOTAL_STALL_MS + 100);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_snapshot_always_has_room_and_the_store_goes_on),
        cmocka_unit_test(a_slow_sync_of_a_snapshot_does_not_stop_the_store),
        cmocka_unit_test(a_start_on_a_full_disk_gets_out_of_it),
    };
    return cmocka_run_group_tests_name("full_disk", tests, node_sim_be_quiet, NULL);
}
