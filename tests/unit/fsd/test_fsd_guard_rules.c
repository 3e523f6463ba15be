/* Tests for which other files an unlock or a rename waits, and whose errors it reports. */
#include "fsd/writeback/guard_rules.h"
#include "tests/unit/fsd/holder_fixture.h"

#include <stdio.h>

static struct lookup_counts inodes;
static struct lock_holder holder;

static int setup(void **state)
{
    (void)state;
    open_tables();
    holder = (struct lock_holder){{HOLDER}, 1};
    inodes = (struct lookup_counts){0};
    for (uint64_t id = DB_DIR; id <= ELSEWHERE; id++)
        assert_int_equal(lookup_counts_add(&inodes, id), 0);
    lookup_counts_set_flag(&inodes, DB_DIR, LOOKUP_DIRECTORY);
    lookup_counts_set_flag(&inodes, OTHER_DIR, LOOKUP_DIRECTORY);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    lookup_counts_close(&inodes);
    close_tables();
    return 0;
}

/* --- locks --- */

static struct kv_request make_shared_lock(uint64_t offset, uint64_t length)
{
    struct kv_request lock = make_lock(KV_OP_LOCK, offset, length);
    lock.options |= KV_OPT_SHARED;
    return lock;
}

static bool guards(struct kv_request request)
{
    return guard_rules_find_holder(&held, &files, NULL, &request, &holder);
}

static bool acts_for_holder(uint32_t thread) { return guard_rules_acts_for_holder(&holder, thread, read_status); }

static void the_release_or_downgrade_of_an_exclusive_lock_guards_files(void **state)
{
    (void)state;
    record(make_lock(KV_OP_LOCK, 10, 10));
    assert_true(guards(make_lock(KV_OP_UNLOCK, 0, 0)));
    assert_true(guards(make_shared_lock(10, 10)));
    assert_false(guards(make_lock(KV_OP_LOCK, 10, 10)));
}

static void an_unlock_must_overlap_the_lock(void **state)
{
    (void)state;
    record(make_lock(KV_OP_LOCK, 10, 10));
    assert_false(guards(make_lock(KV_OP_UNLOCK, 0, 10)));
    assert_true(guards(make_lock(KV_OP_UNLOCK, 0, 11)));
    assert_true(guards(make_lock(KV_OP_UNLOCK, 19, 1)));
    assert_false(guards(make_lock(KV_OP_UNLOCK, 20, 0)));
}

static void an_unlock_must_have_the_owner_and_kind_of_the_lock(void **state)
{
    (void)state;
    struct kv_request other_owner = make_lock(KV_OP_UNLOCK, 0, 0), other_kind = other_owner;
    other_owner.owner++;
    other_kind.options = 0;
    record(make_lock(KV_OP_LOCK, 10, 10));
    assert_false(guards(other_owner));
    assert_false(guards(other_kind));
}

static void a_shared_lock_guards_files_only_at_the_close_of_a_marked_file(void **state)
{
    (void)state;
    struct open_inode *inode = open_for_writing(LOCKED, HOLDER)->inode;
    record(make_shared_lock(10, 10));
    assert_false(guards(make_lock(KV_OP_UNLOCK, 0, 0)));
    inode->mark = MARK_FAILED;
    assert_false(guards(make_lock(KV_OP_UNLOCK, 0, 0)));

    inode->mark = MARK_SENT;
    assert_true(guards(make_lock(KV_OP_UNLOCK, 0, 0)));
    assert_false(guards(make_lock(KV_OP_UNLOCK, 0, 20)));
    assert_false(guards(make_lock(KV_OP_UNLOCK, 10, 0)));
    assert_false(guards(make_shared_lock(0, 0)));
}

static void a_revoked_lock_guards_nothing(void **state)
{
    (void)state;
    record(make_lock(KV_OP_LOCK, 10, 10));
    held_locks_record_loss(&held, LOCKED);
    assert_false(guards(make_lock(KV_OP_UNLOCK, 0, 0)));
}

static void a_lock_on_a_stale_mapping_still_guards_files(void **state)
{
    (void)state;
    record(make_lock(KV_OP_LOCK, 10, 10));
    assert_true(held_locks_record_failed_write_back(&held, LOCKED, -EIO));
    assert_true(guards(make_lock(KV_OP_UNLOCK, 0, 0)));
}

static void every_unlock_guards_files_after_an_unrecorded_grant(void **state)
{
    (void)state;
    assert_false(guards(make_lock(KV_OP_UNLOCK, 0, 0)));
    held.is_incomplete = true;
    assert_true(guards(make_lock(KV_OP_UNLOCK, 0, 0)));
}

static void a_script_holds_the_lock_that_flock_takes_for_it(void **state)
{
    (void)state;
    uint64_t fh = open_for_writing(LOCKED, HOLDER)->fh;
    struct kv_request request = {.op = KV_OP_LOCK, .inode = kv_ref_id(LOCKED), .owner = fh, .pid = HIDDEN};
    record(request);

    request.op = KV_OP_UNLOCK;
    const struct kernel_request req = {.caller.pid = UNRELATED};
    assert_true(guard_rules_find_holder(&held, &files, &req, &request, &holder));
    assert_true(acts_for_holder(HIDDEN));    /* has locked */
    assert_true(acts_for_holder(UNRELATED)); /* unlocks */
    assert_true(acts_for_holder(HOLDER));    /* has opened the file */
}

static void the_owner_of_a_record_lock_is_no_handle(void **state)
{
    (void)state;
    struct kv_request request = make_lock(KV_OP_LOCK, 0, 0);
    request.owner = open_for_writing(LOCKED, UNRELATED)->fh;
    record(request);

    request.op = KV_OP_UNLOCK;
    assert_true(guards(request));
    assert_false(acts_for_holder(UNRELATED));
}

static void threads_and_descendants_act_for_the_holder(void **state)
{
    (void)state;
    assert_true(acts_for_holder(HOLDER_THREAD));
    assert_true(acts_for_holder(GRANDCHILD));
    assert_false(acts_for_holder(UNRELATED));
    assert_false(acts_for_holder(HIDDEN));

    holder = (struct lock_holder){{CHILD}, 1};
    assert_false(acts_for_holder(HOLDER));
}

static bool take_unlock_error(void) { return guard_rules_take_unlock_error(&files, &holder, LOCKED, read_status); }

static void a_lost_change_of_the_holder_fails_one_unlock(void **state)
{
    (void)state;
    uint64_t fh = open_for_writing(BESIDE, HOLDER_THREAD)->fh;
    assert_false(take_unlock_error());

    handles[fh].error = -ENOSPC;
    assert_true(take_unlock_error());
    assert_false(take_unlock_error());
}

static void other_lost_changes_fail_no_unlock(void **state)
{
    (void)state;
    holder = (struct lock_holder){{HOLDER, 0}, 2};
    handles[open_for_writing(LOCKED, HOLDER)->fh].error = -ENOSPC;
    handles[open_for_writing(BESIDE, UNRELATED)->fh].error = -ENOSPC;
    handles[open_for_writing(ELSEWHERE, 0)->fh].error = -ENOSPC;
    assert_false(take_unlock_error());
}

/* --- directories --- */

static bool rename_awaits(uint64_t source_id, uint64_t target_id, int flags, uint64_t id)
{
    const struct guarded_files guarded = guard_rules_select_renamed(&inodes, source_id, target_id, flags);
    return guard_rules_is_selected(&dentries, &guarded, id);
}

static void a_rename_awaits_only_the_files_below_its_source(void **state)
{
    (void)state;
    assert_true(rename_awaits(DB_DIR, OTHER_DIR, 0, BESIDE));
    assert_false(rename_awaits(DB_DIR, OTHER_DIR, 0, ELSEWHERE));

    dentries_set(&dentries, DB_DIR, bytes_of("sub"), OTHER_DIR);
    assert_true(rename_awaits(DB_DIR, 0, 0, ELSEWHERE));
}

static void an_exchange_awaits_the_files_of_both_directories(void **state)
{
    (void)state;
    assert_true(rename_awaits(DB_DIR, OTHER_DIR, RENAME_EXCHANGE, BESIDE));
    assert_true(rename_awaits(DB_DIR, OTHER_DIR, RENAME_EXCHANGE, ELSEWHERE));
    assert_true(rename_awaits(LOCKED, OTHER_DIR, RENAME_EXCHANGE, ELSEWHERE));
}

static void the_exchange_of_two_files_selects_no_directory(void **state)
{
    (void)state;
    const struct guarded_files guarded = guard_rules_select_renamed(&inodes, LOCKED, BESIDE, RENAME_EXCHANGE);
    assert_int_equal(guarded.dirs[0], 0);
    assert_int_equal(guarded.dirs[1], 0);
}

static void a_cycle_of_outdated_names_ends_the_search(void **state)
{
    (void)state;
    dentries_set(&dentries, ELSEWHERE, bytes_of("cycle"), OTHER_DIR);
    assert_false(rename_awaits(DB_DIR, 0, 0, ELSEWHERE));
}

static void a_rename_awaits_all_files_after_an_unrecorded_name(void **state)
{
    (void)state;
    assert_false(rename_awaits(DB_DIR, 0, 0, UNNAMED));
    dentries.incomplete = true;
    assert_true(rename_awaits(DB_DIR, 0, 0, UNNAMED));
}

static void an_unlock_awaits_all_files(void **state)
{
    (void)state;
    assert_true(guard_rules_is_selected(&dentries, &(struct guarded_files){.is_all = true}, UNNAMED));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_release_or_downgrade_of_an_exclusive_lock_guards_files),
        TEST(an_unlock_must_overlap_the_lock),
        TEST(an_unlock_must_have_the_owner_and_kind_of_the_lock),
        TEST(a_shared_lock_guards_files_only_at_the_close_of_a_marked_file),
        TEST(a_revoked_lock_guards_nothing),
        TEST(a_lock_on_a_stale_mapping_still_guards_files),
        TEST(every_unlock_guards_files_after_an_unrecorded_grant),
        TEST(a_script_holds_the_lock_that_flock_takes_for_it),
        TEST(the_owner_of_a_record_lock_is_no_handle),
        TEST(threads_and_descendants_act_for_the_holder),
        TEST(a_lost_change_of_the_holder_fails_one_unlock),
        TEST(other_lost_changes_fail_no_unlock),
        TEST(a_rename_awaits_only_the_files_below_its_source),
        TEST(an_exchange_awaits_the_files_of_both_directories),
        TEST(the_exchange_of_two_files_selects_no_directory),
        TEST(a_cycle_of_outdated_names_ends_the_search),
        TEST(a_rename_awaits_all_files_after_an_unrecorded_name),
        TEST(an_unlock_awaits_all_files),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
