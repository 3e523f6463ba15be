/* A store comes back with less than it had, or with everything: an id, a version, a watcher's index or a position in a
 * listing that programs still know never means something else. */
#include "kvcore/base/error.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { LIVES = 6, FILES = 40, GIVEN_MAX = 2 * LIVES * FILES };

struct given {
    uint64_t id, version;
};

static struct {
    struct node_sim node;
    struct client_sim client;
    bool runs;
    struct given given[GIVEN_MAX];
    size_t given_count;
} f;

static void start(void)
{
    node_sim_start(&f.node);
    client_sim_open(&f.client, &f.node);
    f.runs = true;
}

static void stop(void)
{
    node_sim_stop(&f.node);
    client_sim_close(&f.client);
    f.runs = false;
}

static void be_killed(bool power)
{
    node_sim_kill(&f.node, power);
    client_sim_close(&f.client);
    f.runs = false;
}

static void begin(uint64_t seed, enum persistence persistence, enum durability durability)
{
    loop_sim_begin();
    node_sim_init(&f.node, seed);
    f.node.config.persistence = persistence;
    f.node.config.durability = durability;
    f.node.history_bytes = 1 << 20;
    f.given_count = 0;
    start();
}

static void end(void)
{
    if (f.runs)
        stop();
    node_sim_free(&f.node);
    f.node.disk = NULL;
}

/* Also where the test has failed. */
static int clean(void **state)
{
    (void)state;
    if (f.node.disk)
        end();
    return 0;
}

static struct kv_attr create(const char *key)
{
    const struct kv_request request = {.op = KV_OP_CREATE, .inode = kv_ref_key(bytes_of(key))};
    assert_int_equal(client_sim_ask(&f.client, &f.node, &request), 0);
    return f.client.reply.attr;
}

/* Creates files in one directory, and checks that none has an id or a version that was given before. */
static void create_some(unsigned life)
{
    for (int i = 0; i < FILES; i++) {
        char key[32];
        snprintf(key, sizeof key, "{slot}%u-%d", life, i);
        struct kv_attr attr = create(key);
        for (size_t at = 0; at < f.given_count; at++)
            if (f.given[at].id == attr.id || f.given[at].version == attr.version)
                fail_msg("life %u: id %llu or version %llu was given before", life, (unsigned long long)attr.id,
                         (unsigned long long)attr.version);
        assert_true(f.given_count < GIVEN_MAX);
        f.given[f.given_count++] = (struct given){attr.id, attr.version};
    }
}

static void live_and_lose(struct rng *chance, enum persistence persistence, enum durability durability, bool power)
{
    begin(rng_next(chance), persistence, durability);
    for (unsigned life = 0; life < LIVES; life++) {
        create_some(life);
        if (life == 2)
            snapshots_request(&f.node.engine.snapshots);
        if (rng_below(chance, 2))
            node_sim_settle(&f.node);
        if (life % 3 == 1)
            stop();
        else
            be_killed(power);
        start();
    }
    end();
}

static void no_id_is_given_again_after_a_power_loss(void **state)
{
    (void)state;
    struct rng chance = rng_start(__func__);
    for (int i = 0; i < 10; i++) {
        live_and_lose(&chance, PERSISTENCE_BOTH, DURABILITY_WRITTEN, true);
        live_and_lose(&chance, PERSISTENCE_LOG, DURABILITY_MEMORY, true);
    }
}

static void no_id_is_given_again_by_a_store_of_snapshots_alone(void **state)
{
    (void)state;
    struct rng chance = rng_start(__func__);
    for (int i = 0; i < 10; i++)
        live_and_lose(&chance, PERSISTENCE_SNAPSHOTS, DURABILITY_WRITTEN, false);
}

static void no_id_is_given_again_by_a_store_that_lost_its_directory(void **state)
{
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    uint64_t id = create("a").id;
    end();
    begin(2, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    assert_int_not_equal(create("a").id, id);
    end();
}

/* The original store has gone on since the backup, and mounts know what it gave. */
static void no_id_is_given_again_by_a_backup_that_is_put_back(void **state)
{
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    create_some(0);
    stop();
    struct disk *backup = disk_sim_clone(f.node.disk);
    start();
    create_some(1);
    stop();
    disk_free(f.node.disk);
    f.node.disk = backup;
    start();
    create_some(2);
    end();
}

static void expect_next(const struct kv_attr *before, const char *key)
{
    struct kv_attr after = create(key);
    assert_int_equal(after.version, before->version + 1);
    assert_int_equal(after.id, before->id + 1);
}

/* An orderly end is proof that nothing is lost, and so is the end of the process alone. */
static void where_nothing_is_lost_indexes_go_on(void **state)
{
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    struct kv_attr before = create("{a}1");
    stop();
    start();
    expect_next(&before, "{a}2");
    before = create("{a}3");
    be_killed(false);
    start();
    expect_next(&before, "{a}4");
    end();
}

/* The client that makes the change gets an error, but others see the change until the process ends. `lasts`: for some
 * time nothing can be written, not even node.conf. */
static void break_log_and_be_killed(bool lasts)
{
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    create("{a}1");
    disk_sim_fail(f.node.disk, DISK_SIM_WRITE, 1, -EIO, lasts);
    const struct kv_request request = {.op = KV_OP_CREATE, .inode = kv_ref_key(bytes_of("{a}2"))};
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of("{a}2"))};
    assert_int_equal(client_sim_ask(&f.client, &f.node, &request), -EIO);
    assert_int_equal(client_sim_ask(&f.client, &f.node, &stat), 0);
    struct kv_attr lost = f.client.reply.attr;
    if (lasts) {
        node_sim_settle(&f.node);
        disk_sim_fail(f.node.disk, 0, 0, 0, false);
        loop_sim_advance(RESERVATIONS_RETRY_MS);
        node_sim_turn(&f.node);
    }
    while (loop_sim_work(0)) /* node.conf says so */
        continue;
    be_killed(false);
    start();
    assert_int_equal(client_sim_ask(&f.client, &f.node, &stat), -ENOENT);
    struct kv_attr attr = create("{a}3");
    assert_true(attr.id != lost.id && attr.version != lost.version);
    end();
}

static void what_a_broken_log_has_not_is_lost_with_the_process(void **state)
{
    (void)state;
    break_log_and_be_killed(false);
}

static void a_disk_that_fails_for_a_while_is_no_proof_either(void **state)
{
    (void)state;
    break_log_and_be_killed(true);
}

/* After a failed sync the kernel may drop what was written, although the machine runs on (fsync(2)). */
static void an_end_whose_last_sync_has_failed_is_no_proof(void **state)
{
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    struct kv_attr before = create("{a}1");
    disk_sim_fail(f.node.disk, DISK_SIM_SYNC, 1, -EIO, false);
    stop();
    start();
    struct kv_attr after = create("{a}2");
    assert_true(after.version > before.version + 1 && after.id > before.id + 1);
    end();
}

static void a_full_disk_keeps_no_store_from_beginning_an_epoch(void **state)
{
    const uint64_t large = 1ull << 40;
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    const struct kv_request sync = {.op = KV_OP_SYNC, .inode = kv_ref_key(bytes_of(""))};
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of("{a}1"))};
    uint64_t id = create("{a}1").id;
    assert_int_equal(client_sim_ask(&f.client, &f.node, &sync), 0);
    create("{a}2");
    be_killed(true);
    disk_sim_set_budget(f.node.disk, large);
    disk_sim_set_budget(f.node.disk, large - disk_free_bytes(f.node.disk));
    start();
    assert_int_equal(client_sim_ask(&f.client, &f.node, &stat), 0);
    assert_int_equal(f.client.reply.attr.id, id);
    disk_sim_set_budget(f.node.disk, 0);
    loop_sim_advance(2 * AOF_WRITER_SYNC_PERIOD_MS); /* the log tries again */
    node_sim_settle(&f.node);
    assert_true(create("{a}3").id > id + 2);
    stop();
    start();
    assert_int_equal(client_sim_ask(&f.client, &f.node, &stat), 0);
    end();
}

/* --- watchers --- */

static int watch(uint64_t since, uint64_t *ret_index)
{
    const struct kv_request request = {.op = KV_OP_WATCH, .options = KV_OPT_SINCE, .offset = since};
    int rc = client_sim_ask(&f.client, &f.node, &request);
    for (size_t i = 0; rc == 0 && i < f.client.reply.count; i++)
        if (f.client.reply.fields[i].starts_row)
            *ret_index = f.client.reply.fields[i].number;
    return rc;
}

static void who_was_told_of_lost_changes_learns_it(void **state)
{
    (void)state;
    uint64_t index = 0;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    uint64_t kept = create("kept").version;
    const struct kv_request sync = {.op = KV_OP_SYNC, .inode = kv_ref_key(bytes_of(""))};
    assert_int_equal(client_sim_ask(&f.client, &f.node, &sync), 0);
    uint64_t told = 0;
    for (int i = 0; i < 30; i++) {
        char key[16];
        snprintf(key, sizeof key, "%d", i);
        told = create(key).version;
    }
    be_killed(true);
    start();
    uint64_t last = 0; /* the newest that is left */
    for (int i = 0; i < 30; i++) {
        char key[16];
        snprintf(key, sizeof key, "%d", i);
        const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of(key))};
        if (client_sim_ask(&f.client, &f.node, &stat) == 0)
            last = f.client.reply.attr.version;
    }
    assert_true(last < told);
    for (int i = 0; i < 60; i++) { /* more than were lost */
        char key[16];
        snprintf(key, sizeof key, "new%d", i);
        create(key);
    }
    assert_int_equal(watch(told, &index), -ERANGE);
    assert_int_equal(watch(kept, &index), 0);
    assert_true(index > told);
    end();
}

/* --- listings --- */

static void list(uint64_t *cookie, unsigned limit, int *seen)
{
    const struct kv_request request = {.op = KV_OP_READDIR,
                                       .inode = kv_ref_key(bytes_of("")),
                                       .offset = *cookie,
                                       .options = KV_OPT_LIMIT,
                                       .limit = limit};
    assert_int_equal(client_sim_ask(&f.client, &f.node, &request), 0);
    for (size_t i = 0; i < f.client.reply.count; i++) {
        const struct kv_entry *entry = &f.client.reply.entries[i];
        char name[16] = "";
        memcpy(name, entry->name.data, entry->name.len);
        seen[atoi(name)]++;
        *cookie = entry->cookie;
    }
}

static struct kv_attr root(void)
{
    const struct kv_request request = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of(""))};
    assert_int_equal(client_sim_ask(&f.client, &f.node, &request), 0);
    return f.client.reply.attr;
}

static void a_listing_goes_on_across_a_restart(void **state)
{
    (void)state;
    enum { NAMES = 500, PAGE = 64 };
    static int seen[NAMES];
    memset(seen, 0, sizeof seen);
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    struct kv_attr first = root();
    for (int i = 0; i < NAMES; i++) {
        char key[16];
        snprintf(key, sizeof key, "%d", i);
        create(key);
    }
    uint64_t cookie = 0;
    for (int page = 0; page <= NAMES / PAGE; page++) {
        list(&cookie, PAGE, seen);
        loop_sim_advance(5000);
        stop();
        start();
    }
    for (int i = 0; i < NAMES; i++)
        assert_int_equal(seen[i], 1);
    assert_int_equal(root().btime_ns, first.btime_ns);
    end();
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(no_id_is_given_again_after_a_power_loss, clean),
        cmocka_unit_test_teardown(no_id_is_given_again_by_a_store_of_snapshots_alone, clean),
        cmocka_unit_test_teardown(no_id_is_given_again_by_a_store_that_lost_its_directory, clean),
        cmocka_unit_test_teardown(no_id_is_given_again_by_a_backup_that_is_put_back, clean),
        cmocka_unit_test_teardown(where_nothing_is_lost_indexes_go_on, clean),
        cmocka_unit_test_teardown(what_a_broken_log_has_not_is_lost_with_the_process, clean),
        cmocka_unit_test_teardown(a_disk_that_fails_for_a_while_is_no_proof_either, clean),
        cmocka_unit_test_teardown(an_end_whose_last_sync_has_failed_is_no_proof, clean),
        cmocka_unit_test_teardown(a_full_disk_keeps_no_store_from_beginning_an_epoch, clean),
        cmocka_unit_test_teardown(who_was_told_of_lost_changes_learns_it, clean),
        cmocka_unit_test_teardown(a_listing_goes_on_across_a_restart, clean),
    };
    return cmocka_run_group_tests_name("epochs", tests, node_sim_be_quiet, NULL);
}
