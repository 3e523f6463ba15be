/* A replica's log: what it takes, and what becomes of a replica whose disk or memory fails. */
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
static struct buf records; /* that the replica does not have yet */

static void act(int requests)
{
    while (requests--)
        members_act(&f);
    node_sim_turn(members_primary(&f));
    records.len = 0;
    members_read_log(members_primary(&f)->disk, engine_log_end(members_engine(&f, REPLICA)).index, &records);
}

static int begin(void **state)
{
    (void)state;
    members_begin(&f, 1, 0);
    act(100);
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

static void expect_refused(struct bytes bytes, int error)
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

static void records_are_taken_whole_and_in_order(void **state)
{
    (void)state;
    struct record first;
    assert_int_equal(record_read(buf_bytes(&records), &first), 0);
    expect_refused(bytes_make(records.data, records.len - 1), -EBADMSG);
    expect_refused(bytes_make(records.data + first.length, records.len - first.length), -EBADMSG);
    for (size_t at = 0; at < records.len; at += records.len / 50) {
        records.data[at] ^= 1;
        expect_refused(buf_bytes(&records), -EBADMSG);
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

/* The primary writes such a record in three pieces. If one of them fails, it copies the record and tries again. */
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
        node_sim_settle(members_primary(&f));
        disk_sim_fail(members_primary(&f)->disk, DISK_SIM_WRITE, i == 1 ? 2 : 0, -ENOSPC, false);
        store_execute(store, &session, &request, &reply);
        assert_int_equal(reply.error, 0);
        memset(value, 0, sizeof value);
        node_sim_turn(members_primary(&f));
        expect_same();
    }
    store_session_end(store, &session);
}

static void a_full_disk_takes_nothing_until_there_is_room(void **state)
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
        act(1000);
        rc = engine_append(replica(), buf_bytes(&records));
    }
    assert_int_equal(rc, -ENOSPC);
    expect_refused(buf_bytes(&records), -ENOSPC);
    disk_sim_set_budget(disk, 0);
    expect_same();
}

static void what_waits_to_be_applied_is_bounded(void **state)
{
    (void)state;
    replica()->role.pending_bytes = UNAPPLIED_BYTES_MAX; /* as if there were so many */
    assert_int_equal(engine_append(replica(), buf_bytes(&records)), -ENOMEM);
    replica()->role.pending_bytes = 0;
    expect_same();
}

static void a_failed_write_leaves_nothing(void **state)
{
    (void)state;
    disk_sim_fail(f.nodes[REPLICA].disk, DISK_SIM_WRITE, 1, -ENOSPC, false);
    expect_refused(buf_bytes(&records), -ENOSPC);
    expect_same();
}

/* A snapshot mends the log, and the replica goes on. */
static void a_broken_log_is_mended(void **state)
{
    (void)state;
    members_catch_up(&f, REPLICA);
    act(100);
    disk_sim_fail(f.nodes[REPLICA].disk, DISK_SIM_WRITE, 1, -EIO, false);
    expect_refused(buf_bytes(&records), -EIO);
    expect_refused(buf_bytes(&records), -EIO);
    for (int i = 0; i < 10; i++) {
        loop_sim_advance(SNAPSHOTS_PERIOD_MS);
        node_sim_settle(&f.nodes[REPLICA]);
    }
    expect_same();
}

static void records_that_do_not_fit_end_in_loading_again(void **state)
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
    assert_int_equal(client_sim_ask(&client, &f.nodes[REPLICA], &hello), 0);
    assert_int_equal(client_sim_ask(&client, &f.nodes[REPLICA], &get), KV_LOADING);
    client_sim_close(&client);
    members_catch_up(&f, 2);
    assert_int_equal(engine_promote(members_engine(&f, f.primary), ++f.epoch, false, &index), 0);
    members_reload_cut(&f, REPLICA);
    assert_false(engine_is_corrupt(replica()));
    assert_true(engine_is_complete(replica()));
    expect_same();
}

static unsigned news;

static void on_log(void *user)
{
    (void)user;
    news++;
}

static void the_owner_hears_of_the_log_once_a_turn(void **state)
{
    (void)state;
    struct record record = {0};
    engine_watch_log(replica(), on_log, NULL);
    news = 0;
    for (size_t at = 0; at < records.len; at += record.length) {
        assert_int_equal(record_read(bytes_make(records.data + at, records.len - at), &record), 0);
        assert_int_equal(engine_append(replica(), bytes_make(records.data + at, record.length)), 0);
    }
    assert_int_equal(news, 0);
    node_sim_turn(&f.nodes[REPLICA]);
    assert_int_equal(news, 1);
    assert_true(engine_log_synced(replica()) < record.header.index);
    engine_sync(replica());
    node_sim_settle(&f.nodes[REPLICA]);
    assert_int_equal(news, 2);
    assert_int_equal(engine_log_synced(replica()), record.header.index);
}

static void nobody_hears_of_the_log_who_has_left_within_the_turn(void **state)
{
    (void)state;
    engine_watch_log(replica(), on_log, NULL);
    news = 0;
    assert_int_equal(engine_append(replica(), buf_bytes(&records)), 0);
    engine_watch_log(replica(), NULL, NULL);
    node_sim_turn(&f.nodes[REPLICA]);
    assert_int_equal(news, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(records_are_taken_whole_and_in_order, begin, end),
        cmocka_unit_test_setup_teardown(a_large_value_is_logged_from_the_request, begin, end),
        cmocka_unit_test_setup_teardown(a_record_in_parts_is_logged_only_when_it_is_complete_and_valid, begin, end),
        cmocka_unit_test_setup_teardown(a_full_disk_takes_nothing_until_there_is_room, begin, end),
        cmocka_unit_test_setup_teardown(what_waits_to_be_applied_is_bounded, begin, end),
        cmocka_unit_test_setup_teardown(a_failed_write_leaves_nothing, begin, end),
        cmocka_unit_test_setup_teardown(a_broken_log_is_mended, begin, end),
        cmocka_unit_test_setup_teardown(records_that_do_not_fit_end_in_loading_again, begin, end),
        cmocka_unit_test_setup_teardown(the_owner_hears_of_the_log_once_a_turn, begin, end),
        cmocka_unit_test_setup_teardown(nobody_hears_of_the_log_who_has_left_within_the_turn, begin, end),
    };
    return cmocka_run_group_tests_name("append", tests, node_sim_be_quiet, NULL);
}
