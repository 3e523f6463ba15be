/* Tests which processes are fenced after the loss of a lock on shared memory, and which writes count as theirs. */
#include "fsd/request/holder_table.h"
#include "tests/unit/fsd/holder_fixture.h"

static struct buf holders;
static const struct holder_table table = {&holders, &held, &dentries, &files, read_status};

static int setup(void **state)
{
    (void)state;
    open_tables();
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    buf_close(&holders);
    close_tables();
    return 0;
}

static void start_outage(void)
{
    record(make_lock(KV_OP_LOCK, 0, 1));
    assert_true(holder_table_add(&table, &held.locks, 0, HOLDER_UNCHECKED));
}

static void lose_lock(void)
{
    held_locks_record_loss(&held, LOCKED);
    assert_true(holder_table_add(&table, &held.lost, LOCKED, HOLDER_QUERYING));
    holder_table_remove(&table, LOCKED, HOLDER_UNCHECKED);
}

static void fence_holder(void)
{
    start_outage();
    lose_lock();
    assert_true(holder_table_fence(&table, LOCKED));
}

static bool is_fenced(uint32_t thread, uint64_t id)
{
    return holder_table_may_be_writer(&table, HOLDER_FENCED, thread, id);
}

/* --- whose write it is --- */

static void all_threads_of_the_holder_are_fenced_in_all_directories(void **state)
{
    (void)state;
    fence_holder();
    assert_true(is_fenced(HOLDER, ELSEWHERE));
    assert_true(is_fenced(HOLDER_THREAD, ELSEWHERE));
}

static void other_visible_processes_are_not_fenced(void **state)
{
    (void)state;
    fence_holder();
    assert_false(is_fenced(UNRELATED, BESIDE));
    assert_false(is_fenced(CHILD, BESIDE));
}

static void the_locked_file_has_a_fence_of_its_own(void **state)
{
    (void)state;
    fence_holder();
    assert_false(is_fenced(HOLDER, LOCKED));
}

static void a_hidden_thread_is_fenced_beside_the_locked_file(void **state)
{
    (void)state;
    fence_holder();
    assert_true(is_fenced(HIDDEN, BESIDE));
    assert_true(is_fenced(0, BESIDE));
    assert_true(is_fenced(HIDDEN, UNNAMED));
    assert_false(is_fenced(HIDDEN, ELSEWHERE));

    dentries_set(&dentries, DB_DIR, bytes_of("link"), ELSEWHERE);
    assert_true(is_fenced(HIDDEN, ELSEWHERE));
}

static void threads_of_other_pid_namespaces_are_not_one_process(void **state)
{
    (void)state;
    struct kv_request lock = make_lock(KV_OP_LOCK, 0, 1);
    lock.pid = 0;
    record(lock);
    lose_lock();
    assert_true(holder_table_fence(&table, LOCKED));

    assert_true(is_fenced(0, BESIDE));
    assert_false(is_fenced(0, ELSEWHERE));
}

static void a_locked_file_without_a_name_fences_hidden_threads_everywhere(void **state)
{
    (void)state;
    dentries_forget(&dentries, LOCKED);
    fence_holder();
    assert_true(is_fenced(HIDDEN, ELSEWHERE));
}

static void a_file_that_is_deleted_during_the_outage_keeps_its_directory(void **state)
{
    (void)state;
    start_outage();
    dentries_forget(&dentries, LOCKED);
    lose_lock();
    assert_true(holder_table_fence(&table, LOCKED));

    assert_true(is_fenced(HIDDEN, BESIDE));
    assert_false(is_fenced(HIDDEN, ELSEWHERE));
}

static void a_write_without_a_caller_belongs_to_each_opener(void **state)
{
    (void)state;
    fence_holder();
    open_for_writing(BESIDE, UNRELATED);
    open_for_writing(ELSEWHERE, HOLDER_THREAD);
    open_for_writing(ELSEWHERE, UNRELATED);
    assert_false(holder_table_may_be_opener(&table, HOLDER_FENCED, BESIDE));
    assert_true(holder_table_may_be_opener(&table, HOLDER_FENCED, ELSEWHERE));
}

static void an_unknown_opener_counts_as_a_hidden_thread(void **state)
{
    (void)state;
    fence_holder();
    assert_true(holder_table_may_be_opener(&table, HOLDER_FENCED, BESIDE));
    assert_false(holder_table_may_be_opener(&table, HOLDER_FENCED, ELSEWHERE));

    open_for_writing(BESIDE, UNRELATED)->writeback = 0;
    assert_true(holder_table_may_be_opener(&table, HOLDER_FENCED, BESIDE));
}

static uint64_t changed_id(enum kv_op op, enum kv_option options)
{
    const struct kv_request request = {op, options, .inode = kv_ref_id(BESIDE), .target = kv_ref_id(ELSEWHERE)};
    return holder_table_changed_id(&request);
}

static void only_changes_of_contents_count_as_writes(void **state)
{
    (void)state;
    assert_int_equal(changed_id(KV_OP_WRITE, 0), BESIDE);
    assert_int_equal(changed_id(KV_OP_APPEND, 0), BESIDE);
    assert_int_equal(changed_id(KV_OP_FALLOCATE, 0), BESIDE);
    assert_int_equal(changed_id(KV_OP_SETATTR, KV_OPT_SIZE), BESIDE);
    assert_int_equal(changed_id(KV_OP_COPY, 0), ELSEWHERE);
    assert_int_equal(changed_id(KV_OP_SETATTR, 0), 0);
    assert_int_equal(changed_id(KV_OP_READ, 0), 0);
}

/* --- the states of a holder --- */

static void a_lock_on_the_whole_file_has_no_holder(void **state)
{
    (void)state;
    record(make_lock(KV_OP_LOCK, 0, 0));
    assert_false(holder_table_add(&table, &held.locks, 0, HOLDER_UNCHECKED));

    record(make_lock(KV_OP_UNLOCK, 0, 1));
    assert_true(holder_table_add(&table, &held.locks, 0, HOLDER_UNCHECKED));
}

static void further_locks_and_outages_add_no_records(void **state)
{
    (void)state;
    start_outage();
    size_t bytes = holders.len;
    record(make_lock(KV_OP_LOCK, 10, 1));
    start_outage();
    assert_int_equal(holders.len, bytes);
}

static void only_a_queried_holder_is_fenced(void **state)
{
    (void)state;
    start_outage();
    assert_false(holder_table_fence(&table, LOCKED));
    assert_true(holder_table_may_be_writer(&table, HOLDER_UNCHECKED, HOLDER, BESIDE));

    lose_lock();
    assert_false(holder_table_has_unchecked(&table));
    assert_false(holder_table_fence(&table, BESIDE));
    assert_true(holder_table_may_be_writer(&table, HOLDER_UNCHECKED | HOLDER_QUERYING, HOLDER, BESIDE));
    assert_false(is_fenced(HOLDER, BESIDE));
}

static void the_check_of_one_file_leaves_the_others_unchecked(void **state)
{
    (void)state;
    start_outage();
    holder_table_remove(&table, BESIDE, HOLDER_UNCHECKED);
    assert_true(holder_table_is_unchecked(&table, LOCKED));
    assert_false(holder_table_is_unchecked(&table, BESIDE));
    assert_true(holder_table_has_unchecked(&table));

    holder_table_remove(&table, 0, HOLDER_UNCHECKED);
    assert_false(holder_table_has_unchecked(&table));
}

static void an_unchecked_holder_remains_until_it_unlocks(void **state)
{
    (void)state;
    start_outage();
    assert_false(holder_table_remove_unlocked(&table));
    held_locks_record_loss(&held, LOCKED);
    assert_false(holder_table_remove_unlocked(&table));

    record(make_lock(KV_OP_UNLOCK, 0, 0));
    assert_true(holder_table_remove_unlocked(&table));
    assert_false(holder_table_has_unchecked(&table));
}

static void a_queried_holder_remains_after_its_unlock(void **state)
{
    (void)state;
    start_outage();
    lose_lock();
    record(make_lock(KV_OP_UNLOCK, 0, 0));
    assert_false(holder_table_remove_unlocked(&table));
    assert_true(holder_table_fence(&table, LOCKED));
}

static void the_fence_ends_with_the_unlock(void **state)
{
    (void)state;
    fence_holder();
    holder_table_remove(&table, 0, HOLDER_UNCHECKED);
    holder_table_remove_unlocked(&table);
    assert_true(is_fenced(HOLDER, BESIDE));

    record(make_lock(KV_OP_UNLOCK, 0, 0));
    holder_table_remove_unlocked(&table);
    assert_false(is_fenced(HOLDER, BESIDE));
}

/* --- shared memory --- */

static bool is_shared_with_mark(const char *mark)
{
    const struct bytes value = bytes_of(mark);
    return holder_table_is_shared_memory(&table, LOCKED, &(struct kv_reply){.pieces = &value, .count = 1});
}

static bool is_shared_after(int error)
{
    return holder_table_is_shared_memory(&table, LOCKED, &(struct kv_reply){.error = error});
}

static void a_file_is_shared_memory_unless_the_store_denies_it(void **state)
{
    (void)state;
    assert_true(is_shared_with_mark("1"));
    assert_true(is_shared_after(-ETIMEDOUT));
    assert_false(is_shared_with_mark("0"));
    assert_false(is_shared_after(-ENODATA));
}

static void a_deleted_file_is_shared_memory_if_the_mount_may_have_marked_it(void **state)
{
    (void)state;
    assert_false(is_shared_after(-ESTALE));
    struct open_inode *inode = open_for_writing(LOCKED, HOLDER)->inode;
    assert_false(is_shared_after(-ENOENT));

    inode->mark = MARK_SENT;
    assert_true(is_shared_after(-ESTALE));
    inode->mark = MARK_FAILED;
    assert_true(is_shared_after(-ESTALE));
    inode->mark = MARK_UNTRIED;
    inode->has_inherited_writer = true;
    assert_true(is_shared_after(-ESTALE));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(all_threads_of_the_holder_are_fenced_in_all_directories),
        TEST(other_visible_processes_are_not_fenced),
        TEST(the_locked_file_has_a_fence_of_its_own),
        TEST(a_hidden_thread_is_fenced_beside_the_locked_file),
        TEST(threads_of_other_pid_namespaces_are_not_one_process),
        TEST(a_locked_file_without_a_name_fences_hidden_threads_everywhere),
        TEST(a_file_that_is_deleted_during_the_outage_keeps_its_directory),
        TEST(a_write_without_a_caller_belongs_to_each_opener),
        TEST(an_unknown_opener_counts_as_a_hidden_thread),
        TEST(only_changes_of_contents_count_as_writes),
        TEST(a_lock_on_the_whole_file_has_no_holder),
        TEST(further_locks_and_outages_add_no_records),
        TEST(only_a_queried_holder_is_fenced),
        TEST(the_check_of_one_file_leaves_the_others_unchecked),
        TEST(an_unchecked_holder_remains_until_it_unlocks),
        TEST(a_queried_holder_remains_after_its_unlock),
        TEST(the_fence_ends_with_the_unlock),
        TEST(a_file_is_shared_memory_unless_the_store_denies_it),
        TEST(a_deleted_file_is_shared_memory_if_the_mount_may_have_marked_it),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
