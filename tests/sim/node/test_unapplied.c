/* Tests that a replica truncates records that it has not applied, and keeps its store in memory. */
#include "kvcore/base/error.h"
#include "kvcore/persist/recovery/log_truncate.h"
#include "tests/sim/node/members.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { OLD, NEXT, REPLICA }; /* the first primary, its successor, and the member with the longest log */
enum { LARGE_BYTES = 100000 };

static struct members f;
static struct log_end common, longest; /* the last record of NEXT, and that of REPLICA */
static int result;                     /* of engine_truncate; 1 until it has finished */

static struct engine *replica(void) { return members_engine(&f, REPLICA); }

static int begin(void **state)
{
    (void)state;
    members_begin(&f, 1, 0);
    mount_connect(&f, &f.mounts[0]);
    return 0;
}

static int end(void **state)
{
    (void)state;
    members_end(&f);
    return 0;
}

static void write_keys(unsigned count, size_t value_bytes)
{
    static const char value[LARGE_BYTES];
    static unsigned number;
    for (unsigned i = 0; i < count; i++) {
        char key[32];
        snprintf(key, sizeof key, "key%u", number++);
        const struct kv_request request = request_set(key, bytes_make(value, value_bytes), NULL);
        assert_int_equal(client_sim_call(&f.mounts[0].client, members_primary(&f), &request), 0);
    }
}

/* Gives REPLICA `shared` more records that NEXT has too, and then some that NEXT lacks. It applies none of them. */
static void diverge(unsigned shared)
{
    write_keys(shared, 10);
    members_replicate(&f, NEXT);
    common = engine_log_end(members_engine(&f, NEXT));
    write_keys(5, 10);
    members_replicate(&f, REPLICA);
    longest = engine_log_end(replica());
}

static void on_truncated(void *user, int rc, const char *error)
{
    (void)user;
    assert_true(rc == 0 || error[0]);
    result = rc;
}

static int truncate_replica(void)
{
    result = 1;
    engine_truncate(replica(), common, on_truncated, NULL);
    assert_true(engine_is_loading(replica()));
    node_sim_run_until_idle(&f.nodes[REPLICA]);
    assert_true(result <= 0);
    return result;
}

static void count_saved(const char *name, void *user)
{
    uint64_t index;
    *(unsigned *)user += log_truncate_index_of(name, &index) && index == common.index + 1;
}

static void expect_truncated(void)
{
    unsigned saved = 0;
    assert_true(log_end_equal(engine_log_end(replica()), common));
    assert_int_equal(disk_list(f.nodes[REPLICA].disk, count_saved, &saved), 0);
    assert_int_equal(saved, 1);
}

/* Promotes NEXT, and expects REPLICA to follow it, in memory and on disk. */
static void expect_to_follow(void)
{
    members_fail_over(&f, NEXT);
    mount_connect(&f, &f.mounts[0]);
    write_keys(10, 10);
    members_rejoin(&f, REPLICA);
    members_catch_up(&f, REPLICA);
    members_compare(&f, &members_engine(&f, NEXT)->store.state, &replica()->store.state);
    members_compare_restart(&f, REPLICA);
}

static void the_store_and_the_earlier_unapplied_records_are_kept(void **state)
{
    for (unsigned shared = 0; shared < 8; shared++) {
        begin(state);
        write_keys(3, 10);
        members_catch_up(&f, REPLICA);
        diverge(shared);
        uint64_t applied = replica()->store.state.index + shared / 2;
        assert_int_equal(engine_apply(replica(), applied), 0);

        assert_int_equal(truncate_replica(), 0);

        expect_truncated();
        assert_true(engine_is_complete(replica()));
        assert_false(replica()->store.role.has_uncommitted);
        assert_int_equal(replica()->store.state.index, applied);
        assert_int_equal(engine_apply(replica(), UINT64_MAX), 0);
        assert_int_equal(replica()->store.state.index, common.index);
        assert_int_equal(replica()->role.pending_bytes, 0);
        assert_int_equal(engine_log_checksum(replica()), engine_log_checksum(members_engine(&f, NEXT)));
        expect_to_follow();
        end(state);
    }
}

static void an_applied_record_needs_a_reload(void **state)
{
    (void)state;
    diverge(1);
    assert_true(engine_can_truncate(replica(), common));
    assert_false(engine_can_truncate(replica(), longest));
    assert_int_equal(engine_apply(replica(), common.index + 1), 0);
    assert_false(engine_can_truncate(replica(), common));
    members_fail_over(&f, NEXT);
    assert_false(engine_can_truncate(members_engine(&f, OLD), common));
}

static void the_work_does_not_depend_on_the_size_of_the_store(void **state)
{
    (void)state;
    const struct disk *disk = f.nodes[REPLICA].disk;
    uint64_t syncs[2];
    for (unsigned i = 0; i < 2; i++) {
        for (unsigned segments = 0; segments < 10 * i; segments++) {
            assert_int_equal(aof_rotate(replica()->writer.aof), 0);
            write_keys(segments == 9 ? 100 : 1, LARGE_BYTES);
            members_catch_up(&f, REPLICA);
        }
        write_keys(1, 10);
        members_catch_up(&f, REPLICA);
        diverge(0);
        engine_sync(replica());
        node_sim_run_until_idle(&f.nodes[REPLICA]);
        uint64_t reads = disk_sim_calls(disk, DISK_SIM_READ);
        syncs[i] = disk_sim_calls(disk, DISK_SIM_SYNC);

        assert_int_equal(truncate_replica(), 0);

        syncs[i] = disk_sim_calls(disk, DISK_SIM_SYNC) - syncs[i];
        assert_in_range(disk_sim_calls(disk, DISK_SIM_READ) - reads, 1, 25);
    }
    assert_int_equal(syncs[1], syncs[0]);
}

/* A snapshot starts a segment after the last logged record, so the truncated records span two segments. */
static void a_running_snapshot_starts_again(void **state)
{
    (void)state;
    write_keys(20, LARGE_BYTES);
    members_catch_up(&f, REPLICA);
    diverge(3);
    uint64_t applied = snapshots_request(&replica()->snapshots);
    loop_sim_advance(SNAPSHOTS_PERIOD_MS);
    node_sim_step(&f.nodes[REPLICA]);
    assert_non_null(replica()->snapshots.current);
    write_keys(2, 10);
    members_replicate(&f, REPLICA);

    assert_int_equal(truncate_replica(), 0);

    expect_truncated();
    node_sim_pass_time(&f.nodes[REPLICA], SNAPSHOTS_PERIOD_MS);
    assert_int_equal(replica()->snapshots.state.last_index, applied);
    expect_to_follow();
}

static void a_snapshot_has_the_epoch_of_the_last_applied_record(void **state)
{
    (void)state;
    members_catch_up(&f, REPLICA);
    uint64_t epoch = f.epoch;
    members_start_epoch(&f, OLD, false);
    diverge(1);

    assert_int_equal(truncate_replica(), 0);

    node_sim_snapshot(&f.nodes[REPLICA]);
    assert_int_equal(replica()->snapshots.info.epoch, epoch);
    expect_to_follow();
}

static void an_incomplete_large_record_is_discarded(void **state)
{
    (void)state;
    struct buf record = {0};
    diverge(1);
    write_keys(1, LARGE_BYTES);
    members_read_log(members_primary(&f)->disk, longest.index, &record);
    assert_int_equal(engine_append_part(replica(), 0, bytes_make(record.data, 1000)), 0);

    assert_int_equal(truncate_replica(), 0);

    assert_int_equal(engine_append_part(replica(), 1000, bytes_make(record.data + 1000, 1000)), -EBADMSG);
    buf_close(&record);
    expect_to_follow();
}

static void prepare_fault(void)
{
    begin(NULL);
    diverge(3);
    engine_sync(replica());
    node_sim_run_until_idle(&f.nodes[REPLICA]);
}

static void a_crash_at_any_call_leaves_the_log_intact_or_truncated(void **state)
{
    bool interrupted = true;
    for (unsigned attempt = 0; interrupted; attempt++) {
        bool loses_power = attempt % 2;
        prepare_fault();
        disk_sim_power_off(f.nodes[REPLICA].disk, 1 + attempt / 2);
        (void)truncate_replica();
        interrupted = disk_sim_is_off(f.nodes[REPLICA].disk) || !loses_power;
        node_sim_kill(&f.nodes[REPLICA], loses_power);

        members_start(&f, REPLICA);

        if (result == 0 || !log_end_equal(engine_log_end(replica()), longest))
            expect_truncated();
        assert_true(loses_power || engine_is_complete(replica()));
        expect_to_follow();
        end(state);
    }
}

static int truncate_files(void *user, struct disk *disk, struct errmsg *errmsg)
{
    (void)user;
    return log_truncate(disk, common, errmsg);
}

static void a_reload_completes_the_truncation_after_any_disk_error(void **state)
{
    uint64_t calls = 1;
    for (uint64_t nth = 1; nth <= calls; nth++) {
        prepare_fault();
        struct disk *disk = f.nodes[REPLICA].disk;
        uint64_t before = disk_sim_calls(disk, DISK_SIM_ALL);
        disk_sim_fail(disk, DISK_SIM_ALL, nth, nth % 2 ? -EIO : -ENOSPC, false);
        int rc = truncate_replica();
        calls = rc == 0 ? disk_sim_calls(disk, DISK_SIM_ALL) - before : nth + 1;
        disk_sim_fail(disk, 0, 0, 0, false);

        if (rc < 0)
            engine_reload(replica(), truncate_files, on_truncated, NULL);
        node_sim_run_until_idle(&f.nodes[REPLICA]);

        assert_int_equal(result, 0);
        expect_truncated();
        expect_to_follow();
        end(state);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_teardown(the_store_and_the_earlier_unapplied_records_are_kept, end),
        cmocka_unit_test_setup_teardown(an_applied_record_needs_a_reload, begin, end),
        cmocka_unit_test_setup_teardown(the_work_does_not_depend_on_the_size_of_the_store, begin, end),
        cmocka_unit_test_setup_teardown(a_running_snapshot_starts_again, begin, end),
        cmocka_unit_test_setup_teardown(a_snapshot_has_the_epoch_of_the_last_applied_record, begin, end),
        cmocka_unit_test_setup_teardown(an_incomplete_large_record_is_discarded, begin, end),
        cmocka_unit_test_teardown(a_crash_at_any_call_leaves_the_log_intact_or_truncated, end),
        cmocka_unit_test_teardown(a_reload_completes_the_truncation_after_any_disk_error, end),
    };
    return cmocka_run_group_tests_name("unapplied", tests, node_sim_setup_logging, NULL);
}
