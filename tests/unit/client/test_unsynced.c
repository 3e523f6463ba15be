/* Tests which writes a client considers lost after a reconnect. */
#include "kvcore/client/unsynced.h"
#include "tests/unit/client/memory_log.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static const struct identity first = {.node = 1, .epoch = 5, .verifier = {.value = 10, .index = 100}};
static const struct identity lossy = {.node = 1, .epoch = 6, .verifier = {20, 1 << 28, 10, 5, .kept_version = 101}};

static struct unsynced unsynced;

/* Ids below 8 are collected as a mask. Unverified ones are shifted by 8. */
static void on_loss(void *user, uint64_t id, bool is_unverified)
{
    *(uint64_t *)user |= id < 8 ? 1ull << (id + 8 * is_unverified) : 0;
}

static uint64_t lost_at(struct identity node)
{
    uint64_t lost = 0;
    unsynced_on_hello(&unsynced, &node, true, on_loss, &lost);
    return lost;
}

static void write_inode(uint64_t id, uint64_t version)
{
    const struct kv_attr attr = {.id = id, .version = version};
    const struct kv_reply reply = {.has_post_op = version, .post_op_attrs = &attr, .post_op_count = 1};
    struct unsynced_request write =
        unsynced_describe(&unsynced, &(struct kv_request){KV_OP_WRITE, .inode = kv_ref_id(id)});
    unsynced_on_reply(&unsynced, &write, &reply);
}

static int setup(void **state)
{
    (void)state;
    unsynced_close(&unsynced);
    unsynced = (struct unsynced){.tracks_inodes = true, .node = first};
    write_inode(1, 101);
    write_inode(2, 102);
    return 0;
}

static void writes_above_the_kept_version_or_without_one_are_lost_once(void **state)
{
    (void)state;
    write_inode(3, 0);
    assert_int_equal(lost_at((struct identity){.node = 1, .epoch = lossy.epoch, .verifier = first.verifier}), 0);
    assert_int_equal(lost_at(lossy), 1 << 2 | 1 << 3);
    assert_int_equal(lost_at(first), 1 << 1); /* the survivor is still unsynced */
}

static void kept_version_of_another_history_proves_nothing(void **state)
{
    struct identity diverged = lossy, lost_twice = lossy;
    diverged.verifier.kept_epoch--;
    lost_twice.verifier.kept_verifier++;
    assert_int_equal(lost_at(diverged), 1 << 1 | 1 << 2);
    setup(state);
    assert_int_equal(lost_at(lost_twice), 1 << 1 | 1 << 2);
}

static void sync_covers_only_earlier_writes(void **state)
{
    (void)state;
    struct unsynced_request sync = unsynced_describe(&unsynced, &(struct kv_request){.op = KV_OP_SYNC});
    write_inode(3, 103);
    unsynced_on_reply(&unsynced, &sync, &(struct kv_reply){0});
    assert_int_equal(lost_at((struct identity){.node = 1, .verifier = {20, .index = 1 << 28}}), 1 << 3);
}

static void synced_writes_are_lost_above_the_kept_version_and_unverified_at_another_node(void **state)
{
    (void)state;
    unsynced.synced_number = unsynced.last_number;
    unsynced.node.verifier.syncs_writes = true;
    write_inode(3, 103);
    write_inode(4, 0);
    assert_int_equal(lost_at(lossy), 1 << 2 | 1 << 3);
    assert_int_equal(lost_at((struct identity){.node = 2, .verifier.value = 30}), (1 << 1 | 1 << 4) << 8);
}

static void migration_and_older_node_lose_nothing_but_another_store_does(void **state)
{
    (void)state;
    assert_int_equal(lost_at((struct identity){.node = 1, .verifier = {11, .index = 200}}), 0);
    assert_int_equal(lost_at((struct identity){.node = 1}), 0);
    assert_int_equal(lost_at(first), 0);
    assert_int_equal(lost_at((struct identity){.verifier = {11, .index = 200}}), 1 << 1 | 1 << 2);
}

static void inodes_beyond_the_limit_are_reported_together(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < 3 * UNSYNCED_BACKLOG_MAX; i++) {
        write_inode(64 + i, 103);
        write_inode(3, 103);
    }
    assert_true(unsynced.newer.count + unsynced.older.count <= 2 * UNSYNCED_BACKLOG_MAX);
    assert_int_equal(lost_at(lossy), 1 << 0 | 1 << 3);
}

static void inodes_stay_tracked_until_a_slow_sync_ends(void **state)
{
    (void)state;
    assert_false(unsynced_needs_sync(&unsynced));
    for (uint64_t i = 0; i < 3 * UNSYNCED_INODES_MAX; i++)
        write_inode(64 + i, 103);
    assert_true(unsynced_needs_sync(&unsynced));
    assert_true(unsynced_has_inode(&unsynced, 2));
    struct unsynced_request sync = unsynced_describe(&unsynced, &(struct kv_request){.op = KV_OP_SYNC});
    unsynced_on_reply(&unsynced, &sync, &(struct kv_reply){0});
    assert_false(unsynced_needs_sync(&unsynced));
    write_inode(3, 104);
    assert_int_equal(unsynced.newer.count, 1);
    assert_int_equal(lost_at((struct identity){.node = 1, .verifier = {20, .index = 1 << 28}}), 1 << 3);
}

static void restart_below_an_acknowledged_version_loses_the_later_writes(void **state)
{
    (void)state;
    struct identity node = first;
    node.verifier.run_id = 1;
    assert_int_equal(lost_at(node), 0);
    write_inode(3, 0);
    assert_int_equal(lost_at(node), 0); /* the same run */
    node.node = node.verifier.run_id = 2;
    assert_int_equal(lost_at(node), 0); /* a failover to a former primary */
    node.verifier.run_id++;
    node.verifier.start_version = 102;
    assert_int_equal(lost_at(node), 0);
    node.verifier.run_id++;
    node.verifier.start_version = 101;
    assert_int_equal(lost_at(node), 1 << 2 | 1 << 3);
    write_inode(3, 0);
    node.verifier.run_id++;
    assert_int_equal(lost_at(node), 0);
}

static uint64_t lost_in_session(struct identity node, bool is_resumed, uint64_t logged_index)
{
    unsynced_on_session(&unsynced, &node, is_resumed, logged_index);
    return lost_at(node);
}

static void resumed_session_loses_the_writes_above_its_logged_index(void **state)
{
    (void)state;
    struct identity replaced = {.node = 1, .epoch = first.epoch - 1, .lacks_lease = true, .verifier = first.verifier};
    unsynced_on_logged(&unsynced, 2); /* a migration has raised the versions above the indexes */
    write_inode(2, 102);
    unsynced.synced_number = unsynced.last_number;
    unsynced_on_logged(&unsynced, 3);
    write_inode(3, 0);
    assert_int_equal(lost_in_session(replaced, true, 1), 0);
    assert_true(unsynced_awaits_lease(&unsynced));
    assert_int_equal(lost_in_session(first, true, 3), 0);
    assert_false(unsynced_awaits_lease(&unsynced));
    assert_int_equal(lost_in_session(first, true, UINT64_MAX), 0);
    assert_int_equal(lost_in_session(first, true, 2), 1 << 3);
    assert_int_equal(lost_in_session(replaced, true, 0), 0);
    replaced.lacks_lease = false; /* so the node was restored */
    assert_int_equal(lost_at(replaced), 1 << 2);
    write_inode(3, 0);
    assert_int_equal(lost_in_session(first, true, 0), 0);
}

static void unknown_session_loses_its_writes_only_at_another_process(void **state)
{
    (void)state;
    struct identity restarted = first;
    restarted.verifier.run_id = 1;
    unsynced_on_logged(&unsynced, 103);
    write_inode(3, 0);
    assert_int_equal(lost_in_session(first, false, 0), 0);
    unsynced.synced_number = unsynced.last_number;
    unsynced_on_logged(&unsynced, 104);
    write_inode(5, 0);
    assert_int_equal(lost_in_session(first, true, 0), 1 << 5); /* the earlier session's write is intact */
    unsynced_on_logged(&unsynced, 104);
    write_inode(4, 0);
    assert_int_equal(lost_in_session(restarted, false, 0), 1 << 3 << 8 | 1 << 4);
}

/* Replaces the state by what its log contains. */
static void restart(void)
{
    const struct resume_log *log = unsynced.log;
    struct bytes records = buf_bytes(log->user);
    unsynced_close(&unsynced);
    unsynced = (struct unsynced){.tracks_inodes = true};
    for (struct resume_record record; resume_log_next(&records, &record);)
        unsynced_replay(&unsynced, &record);
    unsynced.log = log;
}

static void successor_reports_each_loss_that_its_predecessor_has_not(void **state)
{
    static struct buf records;
    static struct resume_log log;
    (void)state;
    log = memory_log(&records, 0);
    unsynced.log = &log;
    struct unsynced_request sync = unsynced_describe(&unsynced, &(struct kv_request){.op = KV_OP_SYNC});
    write_inode(3, 103);
    unsynced_save(&unsynced);
    write_inode(4, 104);
    write_inode(5, 105);
    unsynced_forget_inode(&unsynced, 5);
    unsynced_on_reply(&unsynced, &sync, &(struct kv_reply){0});
    unsynced_on_logged(&unsynced, 106);
    write_inode(6, 106);
    restart();
    assert_false(unsynced_has_inode(&unsynced, 1));
    assert_int_equal(lost_in_session(first, true, 105), 1 << 6);
    restart();
    assert_int_equal(lost_at(lossy), 1 << 2 | 1 << 3 | 1 << 4);
    restart();
    assert_int_equal(lost_at(first), 0);
    buf_close(&records);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(writes_above_the_kept_version_or_without_one_are_lost_once, setup),
        cmocka_unit_test_setup(kept_version_of_another_history_proves_nothing, setup),
        cmocka_unit_test_setup(sync_covers_only_earlier_writes, setup),
        cmocka_unit_test_setup(synced_writes_are_lost_above_the_kept_version_and_unverified_at_another_node, setup),
        cmocka_unit_test_setup(migration_and_older_node_lose_nothing_but_another_store_does, setup),
        cmocka_unit_test_setup(inodes_beyond_the_limit_are_reported_together, setup),
        cmocka_unit_test_setup(inodes_stay_tracked_until_a_slow_sync_ends, setup),
        cmocka_unit_test_setup(restart_below_an_acknowledged_version_loses_the_later_writes, setup),
        cmocka_unit_test_setup(resumed_session_loses_the_writes_above_its_logged_index, setup),
        cmocka_unit_test_setup(unknown_session_loses_its_writes_only_at_another_process, setup),
        cmocka_unit_test_setup(successor_reports_each_loss_that_its_predecessor_has_not, setup),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
