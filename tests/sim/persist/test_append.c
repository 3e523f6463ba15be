/* Tests appending to a replica's log: which records are accepted, and what happens when the disk or memory fails. */
#include "kvcore/base/error.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/sim/node/members.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { REPLICA = 1 };

static struct members f;
static struct buf records; /* the records that the replica lacks */

static void run_steps(int requests)
{
    while (requests--)
        members_random_step(&f);
    node_sim_step(members_primary(&f));
    records.len = 0;
    members_read_log(members_primary(&f)->disk, engine_log_end(members_engine(&f, REPLICA)).index, &records);
}

static int begin(void **state)
{
    (void)state;
    members_begin(&f, 1, 0);
    run_steps(100);
    return 0;
}

static int end(void **state)
{
    (void)state;
    members_end(&f);
    buf_close(&records);
    return 0;
}

static struct engine *replica(void) { return members_engine(&f, REPLICA); }

static void expect_rejected(struct bytes bytes, int error)
{
    struct log_end before = engine_log_end(replica());
    assert_int_equal(engine_append(replica(), bytes), error);
    assert_true(log_end_equal(engine_log_end(replica()), before));
    assert_int_equal(replica()->role.pending_bytes, 0);
}

static void expect_same(void)
{
    members_catch_up(&f, REPLICA);
    members_compare(&f, &members_engine(&f, f.primary)->store.state, &replica()->store.state);
    members_compare_restart(&f, REPLICA);
}

static void only_complete_records_in_order_are_accepted(void **state)
{
    (void)state;
    struct record first;
    assert_int_equal(record_read(buf_bytes(&records), &first), 0);
    expect_rejected(bytes_make(records.data, records.len - 1), -EBADMSG);
    expect_rejected(bytes_make(records.data + first.length, records.len - first.length), -EBADMSG);
    for (size_t at = 0; at < records.len; at += records.len / 50) {
        records.data[at] ^= 1;
        expect_rejected(buf_bytes(&records), -EBADMSG);
        records.data[at] ^= 1;
    }
    uint64_t writes = disk_sim_calls(f.nodes[REPLICA].disk, DISK_SIM_WRITE), applied = replica()->store.state.index;
    assert_int_equal(engine_append(replica(), buf_bytes(&records)), 0);
    assert_int_equal(disk_sim_calls(f.nodes[REPLICA].disk, DISK_SIM_WRITE), writes + 1);
    assert_int_equal(engine_append(replica(), bytes_make(records.data, first.length)), -EBADMSG);
    assert_int_equal(replica()->store.state.index, applied);
    assert_int_equal(engine_apply(replica(), first.header.index), 0);
    assert_int_equal(replica()->store.state.index, first.header.index);
    expect_same();
}

static void a_record_in_parts_is_logged_only_when_it_is_complete_and_valid(void **state)
{
    (void)state;
    struct record first;
    assert_int_equal(record_read(buf_bytes(&records), &first), 0);
    const struct bytes head = bytes_make(records.data, first.length - 2);
    const struct bytes rest = bytes_make(records.data + head.len, 2);
    uint64_t end = engine_log_end(replica()).index;
    assert_int_equal(engine_append_part(replica(), head.len, rest), -EBADMSG);
    assert_int_equal(engine_append_part(replica(), 0, head), 0);
    assert_int_equal(engine_append_part(replica(), head.len - 1, rest), -EBADMSG);
    assert_int_equal(engine_append_part(replica(), head.len, bytes_make(rest.data, rest.len + 1)), -EBADMSG);
    records.data[first.length - 1] ^= 1;
    assert_int_equal(engine_append_part(replica(), head.len, rest), -EBADMSG);
    records.data[first.length - 1] ^= 1;
    assert_int_equal(engine_append_part(replica(), 0, head), 0);
    assert_int_equal(engine_append_part(replica(), 0, head), 0); /* after a reconnection */
    assert_int_equal(engine_log_end(replica()).index, end);
    assert_int_equal(engine_append_part(replica(), head.len, rest), 0);
    assert_int_equal(engine_log_end(replica()).index, first.header.index);
    expect_same();
}

/* The primary writes such a record in three pieces. If one write fails, the primary copies the record and retries. */
static void a_large_value_is_logged_from_the_request(void **state)
{
    static char value[3 << 20];
    const enum kv_op ops[] = {KV_OP_SET, KV_OP_SET, KV_OP_APPEND};
    struct store *store = &members_engine(&f, f.primary)->store;
    struct session session;
    struct kv_reply reply;
    (void)state;
    store_session_begin(store, &session);
    for (unsigned i = 0; i < sizeof ops / sizeof *ops; i++) {
        const struct kv_request request = {
            .op = ops[i], .inode = kv_ref_key(bytes_of("large")), .value = bytes_make(value, sizeof value)};
        memset(value, 'a' + (int)i, sizeof value);
        node_sim_run_until_idle(members_primary(&f));
        disk_sim_fail(members_primary(&f)->disk, DISK_SIM_WRITE, i == 1 ? 2 : 0, -ENOSPC, false);
        store_execute(store, &session, &request, &reply);
        assert_int_equal(reply.error, 0);
        memset(value, 0, sizeof value);
        node_sim_step(members_primary(&f));
        expect_same();
    }
    store_session_end(store, &session);
}

static void a_full_disk_rejects_records_until_space_is_free(void **state)
{
    (void)state;
    const uint64_t large = 1ull << 40;
    struct disk *disk = f.nodes[REPLICA].disk;
    disk_sim_set_budget(disk, large);
    disk_sim_set_budget(disk, large - disk_free_bytes(disk));
    replica()->writer.full = false;
    int rc = 0;
    while (rc == 0) {
        members_catch_up(&f, REPLICA);
        run_steps(1000);
        rc = engine_append(replica(), buf_bytes(&records));
    }
    assert_int_equal(rc, -ENOSPC);
    expect_rejected(buf_bytes(&records), -ENOSPC);
    disk_sim_set_budget(disk, 0);
    expect_same();
}

static void unapplied_records_are_bounded(void **state)
{
    (void)state;
    replica()->role.pending_bytes = UNAPPLIED_BYTES_MAX; /* simulates a full backlog */
    assert_int_equal(engine_append(replica(), buf_bytes(&records)), -ENOMEM);
    replica()->role.pending_bytes = 0;
    expect_same();
}

static void a_failed_write_leaves_the_log_unchanged(void **state)
{
    (void)state;
    disk_sim_fail(f.nodes[REPLICA].disk, DISK_SIM_WRITE, 1, -ENOSPC, false);
    expect_rejected(buf_bytes(&records), -ENOSPC);
    expect_same();
}

/* A snapshot repairs the log, and the replica continues. */
static void a_failed_log_is_repaired(void **state)
{
    (void)state;
    members_catch_up(&f, REPLICA);
    run_steps(100);
    disk_sim_fail(f.nodes[REPLICA].disk, DISK_SIM_WRITE, 1, -EIO, false);
    expect_rejected(buf_bytes(&records), -EIO);
    expect_rejected(buf_bytes(&records), -EIO);
    for (int i = 0; i < 10; i++) {
        loop_sim_advance(SNAPSHOTS_PERIOD_MS);
        node_sim_run_until_idle(&f.nodes[REPLICA]);
    }
    expect_same();
}

static void a_record_that_cannot_be_applied_forces_a_reload(void **state)
{
    (void)state;
    const struct kv_request get = request_get("a"), hello = {.op = KV_OP_HELLO, .options = KV_OPT_REPLICA};
    struct log_end last = engine_log_end(members_engine(&f, f.primary));
    struct effect effect = {.kind = EFFECT_UNLINK, .dir = ROOT_ID, .name = bytes_of("nobody")};
    struct client_sim client;
    uint64_t index;
    size_t start;
    members_catch_up(&f, REPLICA);
    records.len = 0;
    const struct record_header head = {.epoch = last.epoch, .index = last.index + 1};
    effect.version = head.index;
    assert_int_equal(record_begin(&records, &head, &start), 0);
    assert_int_equal(record_add(&records, start, &effect), 0);
    assert_int_equal(record_end(&records, start, (struct bytes){0}), 0);
    assert_int_equal(engine_append(replica(), buf_bytes(&records)), 0);
    assert_int_equal(engine_apply(replica(), head.index), -ENOENT);
    assert_true(engine_is_corrupt(replica()));
    assert_int_equal(engine_append(replica(), buf_bytes(&records)), -ENOENT);
    client_sim_open(&client, &f.nodes[REPLICA]);
    assert_int_equal(client_sim_call(&client, &f.nodes[REPLICA], &hello), 0);
    assert_int_equal(client_sim_call(&client, &f.nodes[REPLICA], &get), KV_LOADING);
    client_sim_close(&client);
    members_catch_up(&f, 2);
    assert_int_equal(engine_promote(members_engine(&f, f.primary), ++f.epoch, false, &index), 0);
    members_truncate(&f, REPLICA);
    assert_false(engine_is_corrupt(replica()));
    assert_true(engine_is_complete(replica()));
    expect_same();
}

static unsigned callbacks;

static void on_log(void *user)
{
    (void)user;
    callbacks++;
}

static void the_log_callback_runs_once_per_loop_iteration(void **state)
{
    (void)state;
    struct record record = {0};
    engine_watch_log(replica(), on_log, NULL);
    callbacks = 0;
    for (size_t at = 0; at < records.len; at += record.length) {
        assert_int_equal(record_read(bytes_make(records.data + at, records.len - at), &record), 0);
        assert_int_equal(engine_append(replica(), bytes_make(records.data + at, record.length)), 0);
    }
    assert_int_equal(callbacks, 0);
    node_sim_step(&f.nodes[REPLICA]);
    assert_int_equal(callbacks, 1);
    assert_true(engine_log_synced(replica()) < record.header.index);
    engine_sync(replica());
    node_sim_run_until_idle(&f.nodes[REPLICA]);
    assert_int_equal(callbacks, 2);
    assert_int_equal(engine_log_synced(replica()), record.header.index);
}

static void a_log_callback_that_was_removed_is_not_called(void **state)
{
    (void)state;
    engine_watch_log(replica(), on_log, NULL);
    callbacks = 0;
    assert_int_equal(engine_append(replica(), buf_bytes(&records)), 0);
    engine_watch_log(replica(), NULL, NULL);
    node_sim_step(&f.nodes[REPLICA]);
    assert_int_equal(callbacks, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(only_complete_records_in_order_are_accepted, begin, end),
        cmocka_unit_test_setup_teardown(a_large_value_is_logged_from_the_request, begin, end),
        cmocka_unit_test_setup_teardown(a_record_in_parts_is_logged_only_when_it_is_complete_and_valid, begin, end),
        cmocka_unit_test_setup_teardown(a_full_disk_rejects_records_until_space_is_free, begin, end),
        cmocka_unit_test_setup_teardown(unapplied_records_are_bounded, begin, end),
        cmocka_unit_test_setup_teardown(a_failed_write_leaves_the_log_unchanged, begin, end),
        cmocka_unit_test_setup_teardown(a_failed_log_is_repaired, begin, end),
        cmocka_unit_test_setup_teardown(a_record_that_cannot_be_applied_forces_a_reload, begin, end),
        cmocka_unit_test_setup_teardown(the_log_callback_runs_once_per_loop_iteration, begin, end),
        cmocka_unit_test_setup_teardown(a_log_callback_that_was_removed_is_not_called, begin, end),
    };
    return cmocka_run_group_tests_name("append", tests, node_sim_setup_logging, NULL);
}
