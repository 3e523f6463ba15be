/* Tests that an id, version, watch index or readdir cookie that a client may still hold never gets a new meaning after
 * a restart, whether or not data was lost.
 */
#include "kvcore/base/error.h"
#include "kvcore/persist/aof/epoch.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { RUNS = 6, FILES = 40, ISSUED_MAX = 2 * RUNS * FILES };

struct issued {
    uint64_t id, version;
};

static struct {
    struct node_sim node;
    struct client_sim client;
    bool is_running;
    struct issued issued[ISSUED_MAX];
    size_t issued_count;
} f;

static void start(void)
{
    node_sim_start(&f.node);
    client_sim_open(&f.client, &f.node);
    f.is_running = true;
}

static void stop_node(void)
{
    node_sim_stop(&f.node);
    client_sim_close(&f.client);
    f.is_running = false;
}

static void kill_node(bool power)
{
    node_sim_kill(&f.node, power);
    client_sim_close(&f.client);
    f.is_running = false;
}

static void begin(uint64_t seed, enum persistence persistence, enum durability durability)
{
    loop_sim_begin();
    node_sim_init(&f.node, seed);
    f.node.config.persistence = persistence;
    f.node.config.durability = durability;
    f.node.history_bytes = 1 << 20;
    f.issued_count = 0;
    start();
}

static void end(void)
{
    if (f.is_running)
        stop_node();
    node_sim_free(&f.node);
    f.node.disk = NULL;
}

/* Also runs after a test has failed. */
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
    assert_int_equal(client_sim_call(&f.client, &f.node, &request), 0);
    return f.client.reply.attr;
}

/* Creates files in one directory, and checks that no id or version is reused. */
static void create_some(unsigned run)
{
    for (int i = 0; i < FILES; i++) {
        char key[32];
        snprintf(key, sizeof key, "{slot}%u-%d", run, i);
        struct kv_attr attr = create(key);
        for (size_t at = 0; at < f.issued_count; at++)
            if (f.issued[at].id == attr.id || f.issued[at].version == attr.version)
                fail_msg("run %u: id %llu or version %llu is reused", run, (unsigned long long)attr.id,
                         (unsigned long long)attr.version);
        assert_true(f.issued_count < ISSUED_MAX);
        f.issued[f.issued_count++] = (struct issued){attr.id, attr.version};
    }
}

static void run_with_crashes(struct rng *rng, enum persistence persistence, enum durability durability, bool power)
{
    begin(rng_next(rng), persistence, durability);
    for (unsigned run = 0; run < RUNS; run++) {
        create_some(run);
        if (run == 2)
            snapshots_request(&f.node.engine.snapshots);
        if (rng_below(rng, 2))
            node_sim_run_until_idle(&f.node);
        if (run % 3 == 1)
            stop_node();
        else
            kill_node(power);
        start();
    }
    end();
}

static void no_id_is_reused_after_a_power_loss(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    for (int i = 0; i < 10; i++) {
        run_with_crashes(&rng, PERSISTENCE_BOTH, DURABILITY_WRITTEN, true);
        run_with_crashes(&rng, PERSISTENCE_LOG, DURABILITY_MEMORY, true);
    }
}

static void no_id_is_reused_with_snapshots_only(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    for (int i = 0; i < 10; i++)
        run_with_crashes(&rng, PERSISTENCE_SNAPSHOTS, DURABILITY_WRITTEN, false);
}

static void no_id_is_reused_after_losing_the_data_directory(void **state)
{
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    uint64_t id = create("a").id;
    end();
    begin(2, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    assert_int_not_equal(create("a").id, id);
    end();
}

/* The original store has continued since the backup, and mounts still hold the ids that it issued. */
static void no_id_is_reused_after_restoring_a_backup(void **state)
{
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    create_some(0);
    stop_node();
    struct disk *backup = disk_sim_clone(f.node.disk);
    start();
    create_some(1);
    stop_node();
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

/* After a clean shutdown, or if only the process was killed, nothing can have been lost. */
static void indexes_are_contiguous_if_nothing_was_lost(void **state)
{
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    struct kv_attr before = create("{a}1");
    stop_node();
    start();
    expect_next(&before, "{a}2");
    before = create("{a}3");
    kill_node(false);
    start();
    expect_next(&before, "{a}4");
    end();
}

/* The writing client gets an error, but other clients see the write until the process ends. With `lasts`, all disk
 * writes fail for a while, including those to node.conf. */
static void fail_log_and_kill_node(bool lasts)
{
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    create("{a}1");
    disk_sim_fail(f.node.disk, DISK_SIM_WRITE, 1, -EIO, lasts);
    const struct kv_request request = {.op = KV_OP_CREATE, .inode = kv_ref_key(bytes_of("{a}2"))};
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of("{a}2"))};
    assert_int_equal(client_sim_call(&f.client, &f.node, &request), -EIO);
    assert_int_equal(client_sim_call(&f.client, &f.node, &stat), 0);
    struct kv_attr lost = f.client.reply.attr;
    if (lasts) {
        node_sim_run_until_idle(&f.node);
        disk_sim_fail(f.node.disk, 0, 0, 0, false);
        loop_sim_advance(RESERVATIONS_RETRY_MS);
        node_sim_step(&f.node);
    }
    while (loop_sim_work(0)) /* writes the unclean flag to node.conf */
        continue;
    kill_node(false);
    start();
    assert_int_equal(client_sim_call(&f.client, &f.node, &stat), -ENOENT);
    struct kv_attr attr = create("{a}3");
    assert_true(attr.id != lost.id && attr.version != lost.version);
    end();
}

static void no_id_is_reused_after_a_log_failure_and_a_kill(void **state)
{
    (void)state;
    fail_log_and_kill_node(false);
}

static void no_id_is_reused_if_node_conf_was_temporarily_unwritable(void **state)
{
    (void)state;
    fail_log_and_kill_node(true);
}

/* Skips ids beyond the reservation, as a slot migration does. */
static void exceed_reservation(void)
{
    struct reservations *reservations = &f.node.engine.reservations;
    reservations_track(reservations,
                       &(struct effect){.kind = EFFECT_ALIGN, .source_offset = reservations->sequence + (1 << 30)});
}

static void a_write_at_the_limit_waits_for_the_save_while_reads_continue(void **state)
{
    (void)state;
    const struct kv_request set = request_set("a", bytes_of("1"), NULL), get = request_get("a");
    struct client_sim reader;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    client_sim_open(&reader, &f.node);
    exceed_reservation();
    client_sim_send(&f.client, &set);
    for (int save = 0; save < 2; save++) {
        node_sim_step(&f.node);
        client_sim_send(&reader, &get);
        while (!client_sim_receive(&reader))
            node_sim_step(&f.node);
        assert_int_equal(reader.reply.error, -ENOENT);
        assert_false(client_sim_receive(&f.client));
        if (save == 0) /* the limit that is being saved is then too low */
            exceed_reservation();
        assert_true(loop_sim_work(0));
    }
    node_sim_run_until_idle(&f.node);
    assert_true(client_sim_receive(&f.client));
    assert_int_equal(f.client.reply.error, 0);
    client_sim_close(&reader);
}

static void a_read_does_not_overtake_a_write_that_is_parked_for_ids(void **state)
{
    (void)state;
    const struct kv_request set = request_set("a", bytes_of("1"), NULL), get = request_get("a");
    struct store *store = &f.node.engine.store;
    struct session session;
    struct kv_reply reply;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    store_session_begin(store, &session);
    exceed_reservation();
    assert_true(store_execute(store, &session, &set, &reply).parks);
    assert_true(store_execute(store, &session, &get, &reply).parks);
    node_sim_run_until_idle(&f.node);
    assert_false(store_execute(store, &session, &set, &reply).parks);
    assert_false(store_execute(store, &session, &get, &reply).parks);
    assert_int_equal(reply.error, 0);
    store_session_end(store, &session);
}

static void a_write_at_the_limit_fails_until_node_conf_is_saved(void **state)
{
    (void)state;
    const struct kv_request set = request_set("a", bytes_of("1"), NULL);
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    exceed_reservation();
    disk_sim_fail(f.node.disk, DISK_SIM_SYNC, 1, -EIO, false);
    assert_int_equal(client_sim_call(&f.client, &f.node, &set), -EIO);
    loop_sim_advance(RESERVATIONS_RETRY_MS);
    node_sim_run_until_idle(&f.node);
    assert_int_equal(client_sim_call(&f.client, &f.node, &set), 0);
}

/* After a failed sync, the kernel may drop written data even without a reboot (fsync(2)). */
static void a_shutdown_whose_last_sync_fails_is_unclean(void **state)
{
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    struct kv_attr before = create("{a}1");
    disk_sim_fail(f.node.disk, DISK_SIM_SYNC, 1, -EIO, false);
    stop_node();
    start();
    struct kv_attr after = create("{a}2");
    assert_true(after.version > before.version + 1 && after.id > before.id + 1);
    end();
}

static void a_new_epoch_starts_on_a_full_disk(void **state)
{
    const uint64_t large = 1ull << 40;
    (void)state;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    const struct kv_request sync = {.op = KV_OP_SYNC, .inode = kv_ref_key(bytes_of(""))};
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of("{a}1"))};
    uint64_t id = create("{a}1").id;
    assert_int_equal(client_sim_call(&f.client, &f.node, &sync), 0);
    create("{a}2");
    kill_node(true);
    disk_sim_set_budget(f.node.disk, large);
    disk_sim_set_budget(f.node.disk, large - disk_free_bytes(f.node.disk));
    start();
    assert_int_equal(client_sim_call(&f.client, &f.node, &stat), 0);
    assert_int_equal(f.client.reply.attr.id, id);
    disk_sim_set_budget(f.node.disk, 0);
    loop_sim_advance(2 * AOF_WRITER_SYNC_PERIOD_MS); /* the log retries */
    node_sim_run_until_idle(&f.node);
    assert_true(create("{a}3").id > id + 2);
    stop_node();
    start();
    assert_int_equal(client_sim_call(&f.client, &f.node, &stat), 0);
    end();
}

/* --- watchers --- */

static int watch(uint64_t since, uint64_t *ret_index)
{
    const struct kv_request request = {.op = KV_OP_WATCH, .options = KV_OPT_SINCE, .offset = since};
    int rc = client_sim_call(&f.client, &f.node, &request);
    for (size_t i = 0; rc == 0 && i < f.client.reply.count; i++)
        if (f.client.reply.fields[i].starts_row)
            *ret_index = f.client.reply.fields[i].number;
    return rc;
}

static void a_watch_from_a_lost_index_fails(void **state)
{
    (void)state;
    uint64_t index = 0;
    begin(1, PERSISTENCE_BOTH, DURABILITY_WRITTEN);
    uint64_t kept = create("kept").version;
    const struct kv_request sync = {.op = KV_OP_SYNC, .inode = kv_ref_key(bytes_of(""))};
    assert_int_equal(client_sim_call(&f.client, &f.node, &sync), 0);
    uint64_t seen = 0;
    for (int i = 0; i < 30; i++) {
        char key[16];
        snprintf(key, sizeof key, "%d", i);
        seen = create(key).version;
    }
    kill_node(true);
    start();
    uint64_t last = 0; /* the newest surviving version */
    for (int i = 0; i < 30; i++) {
        char key[16];
        snprintf(key, sizeof key, "%d", i);
        const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_key(bytes_of(key))};
        if (client_sim_call(&f.client, &f.node, &stat) == 0)
            last = f.client.reply.attr.version;
    }
    assert_true(last < seen);
    for (int i = 0; i < 60; i++) { /* more than were lost */
        char key[16];
        snprintf(key, sizeof key, "new%d", i);
        create(key);
    }
    assert_int_equal(watch(seen, &index), -ERANGE);
    assert_int_equal(watch(kept, &index), 0);
    assert_true(index > seen);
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
    assert_int_equal(client_sim_call(&f.client, &f.node, &request), 0);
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
    assert_int_equal(client_sim_call(&f.client, &f.node, &request), 0);
    return f.client.reply.attr;
}

static void a_listing_continues_across_a_restart(void **state)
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
        stop_node();
        start();
    }
    for (int i = 0; i < NAMES; i++)
        assert_int_equal(seen[i], 1);
    assert_int_equal(root().btime_ns, first.btime_ns);
    end();
}

/* --- the decisions alone --- */

enum { BOOT = 4, LAST_INDEX = 100, SEQUENCE_LIMIT = 5000, INDEX_LIMIT = 9000 };

/* node.conf as a killed process has left it, and a complete log. */
static const struct nodeconf killed = {.promised_epoch = 3,
                                       .sequence_limit = SEQUENCE_LIMIT,
                                       .index_limit = INDEX_LIMIT,
                                       .last_index = LAST_INDEX,
                                       .boot_id = BOOT};
static const struct recovered_state complete = {.epoch = 3, .index = LAST_INDEX, .next_sequence = 50, .boot_id = BOOT};

static void a_log_that_ends_before_node_conf_has_lost_writes_even_without_a_reboot(void **state)
{
    (void)state;
    struct nodeconf conf = killed;
    struct recovered_state found = complete;
    assert_true(epoch_plan_member(&conf, &found, 1));
    found.index--;
    assert_false(epoch_plan_member(&conf, &found, 1));
}

static void an_earlier_loss_makes_the_next_epoch_skip_the_reservations(void **state)
{
    (void)state;
    for (int is_standalone = 0; is_standalone <= 1; is_standalone++) {
        struct nodeconf conf = killed;
        conf.lost_writes = true;
        uint64_t index =
            is_standalone ? epoch_plan(&conf, &complete, 1) : epoch_plan_promotion(&conf, &complete, 4, false, 1);
        assert_int_equal(index, INDEX_LIMIT + 1);
        assert_int_equal(conf.first_sequence, SEQUENCE_LIMIT);
        assert_false(conf.lost_writes);
    }
}

static void a_store_without_reservations_skips_ids_and_indexes(void **state)
{
    enum { RANDOM = 777 };
    (void)state;
    struct nodeconf old_release = {0}, installed = {.installed = true};
    assert_int_equal(epoch_plan(&old_release, &complete, RANDOM), LAST_INDEX + EPOCH_INDEXES + 1);
    assert_int_equal(old_release.first_sequence, complete.next_sequence + EPOCH_SEQUENCES);

    /* The source of a full sync may issue any number of ids, so no fixed distance is enough. */
    assert_int_equal(epoch_plan(&installed, &complete, RANDOM), LAST_INDEX + RANDOM + 1);
    assert_int_equal(installed.first_sequence, complete.next_sequence + RANDOM);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(no_id_is_reused_after_a_power_loss, clean),
        cmocka_unit_test_teardown(no_id_is_reused_with_snapshots_only, clean),
        cmocka_unit_test_teardown(no_id_is_reused_after_losing_the_data_directory, clean),
        cmocka_unit_test_teardown(no_id_is_reused_after_restoring_a_backup, clean),
        cmocka_unit_test_teardown(indexes_are_contiguous_if_nothing_was_lost, clean),
        cmocka_unit_test_teardown(no_id_is_reused_after_a_log_failure_and_a_kill, clean),
        cmocka_unit_test_teardown(no_id_is_reused_if_node_conf_was_temporarily_unwritable, clean),
        cmocka_unit_test_teardown(a_write_at_the_limit_waits_for_the_save_while_reads_continue, clean),
        cmocka_unit_test_teardown(a_read_does_not_overtake_a_write_that_is_parked_for_ids, clean),
        cmocka_unit_test_teardown(a_write_at_the_limit_fails_until_node_conf_is_saved, clean),
        cmocka_unit_test_teardown(a_shutdown_whose_last_sync_fails_is_unclean, clean),
        cmocka_unit_test_teardown(a_new_epoch_starts_on_a_full_disk, clean),
        cmocka_unit_test_teardown(a_watch_from_a_lost_index_fails, clean),
        cmocka_unit_test_teardown(a_listing_continues_across_a_restart, clean),
        cmocka_unit_test(a_log_that_ends_before_node_conf_has_lost_writes_even_without_a_reboot),
        cmocka_unit_test(an_earlier_loss_makes_the_next_epoch_skip_the_reservations),
        cmocka_unit_test(a_store_without_reservations_skips_ids_and_indexes),
    };
    return cmocka_run_group_tests_name("epochs", tests, node_sim_setup_logging, NULL);
}
