/* Tests the rules for a shared index of SQLite. A mount's steps are applied to a stored head and to a first page. */
#include "kvcore/locks/wal_index.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

enum { PAGE_BYTES = 4096, FLAG = 4, IS_INIT = 12, MAX_FRAME = 16, BACKFILL = 96, MARK_1 = 104, MARK_2 = 108 };
enum { ATTEMPTED = 128 };
enum { LOCK_MARK_1 = WAL_READER_0 << 1, ALL_MARKS = WAL_MARKS | WAL_RESTART };

static struct {
    struct wal_index index;
    unsigned held, writes;
    char stored[WAL_HEAD_BYTES], page[PAGE_BYTES];
} f;

static struct bytes stored_head(void) { return bytes_make(f.stored, sizeof f.stored); }

static void store(struct wal_write write)
{
    memcpy(f.stored + write.offset, write.data.data, write.data.len);
    f.writes++;
}

static void read_page(void)
{
    wal_index_on_page_request(&f.index);
    memcpy(f.page, f.stored, sizeof f.stored);
    wal_index_overlay(&f.index, f.held, f.page);
}

/* Returns how many bytes are not stored. */
static size_t write_back(uint64_t offset)
{
    return wal_index_capture(&f.index, f.held, offset, bytes_make(f.page, sizeof f.page));
}

/* Returns whether the pages must be dropped. */
static bool grant(unsigned locks, bool are_pages_current)
{
    f.held |= locks;
    if (wal_index_on_grant(&f.index, f.held, locks)) {
        char before[WAL_HEAD_BYTES];
        memcpy(before, f.stored, sizeof before);
        store(wal_index_make_flag(locks, before));
        wal_index_begin_write(&f.index, locks, before);
    }
    return wal_index_end_grant(&f.index, locks, true, are_pages_current);
}

static void release(unsigned locks)
{
    char scratch[WAL_HEAD_BYTES];
    unsigned due = wal_index_begin_release(&f.index, f.held, locks);
    struct wal_write write = {0};
    while ((write = wal_index_next_write(&f.index, due, write.offset + write.data.len, scratch)).data.len)
        store(write);
    wal_index_end_release(&f.index, due);
    f.held &= ~locks;
}

static void change_header(char max_frame) { f.page[MAX_FRAME] = f.page[MAX_FRAME + 48] = max_frame; }

static int setup(void **state)
{
    const uint32_t version = 3007000;
    (void)state;
    memset(&f, 0, sizeof f);
    memcpy(f.stored, &version, sizeof version);
    f.stored[IS_INIT] = 1;
    memcpy(f.stored + 48, f.stored, 48);
    read_page();
    return 0;
}

static void only_a_complete_header_of_the_known_version_is_recognized(void **state)
{
    (void)state;
    assert_true(wal_index_has_known_version(stored_head()));
    assert_false(wal_index_has_known_version(bytes_make(f.stored, 3)));
    assert_false(wal_index_has_magic(stored_head()));
    store(wal_index_make_magic());
    assert_true(wal_index_has_magic(stored_head()));
    assert_false(wal_index_has_magic(bytes_make(f.stored, WAL_HEAD_BYTES - 1)));

    f.stored[0]++;
    f.stored[48]++;
    assert_false(wal_index_has_known_version(stored_head()));
    f.stored[0]--;
    memset(f.stored + 3, 0, sizeof f.stored - 3); /* what a reset leaves */
    assert_false(wal_index_has_known_version(stored_head()));
}

static void ranges_and_names_are_those_of_sqlite(void **state)
{
    (void)state;
    assert_int_equal(wal_index_locks_in(120, 120), WAL_WRITE);
    assert_int_equal(wal_index_locks_in(121, 122), WAL_CHECKPOINT | WAL_RECOVER);
    assert_int_equal(wal_index_locks_in(124, 127), ALL_MARKS);
    assert_int_equal(wal_index_locks_in(128, UINT64_MAX), WAL_IN_USE);
    assert_int_equal(wal_index_locks_in(0, 119), 0);
    assert_int_equal(wal_index_database_locks_in(0x40000000, 0x40000001), 0);
    assert_int_equal(wal_index_database_locks_in(0, UINT64_MAX), WAL_DATABASE);
    assert_true(wal_index_is_database_range(0x40000000, 0x400001ff));
    assert_false(wal_index_is_database_range(0, UINT64_MAX));
    assert_true(bytes_equal(wal_index_database_name(bytes_of("a.db-shm"), WAL_INDEX_SUFFIX), bytes_of("a.db")));
    assert_int_equal(wal_index_database_name(bytes_of("-shm"), WAL_INDEX_SUFFIX).len, 0);
    assert_int_equal(wal_index_database_name(bytes_of("a.db.shm"), WAL_INDEX_SUFFIX).len, 0);
}

static void a_reader_publishes_only_its_mark(void **state)
{
    (void)state;
    assert_false(grant(LOCK_MARK_1, true));
    f.page[MARK_1] = 5;
    f.stored[MAX_FRAME] = f.stored[MARK_2] = 7; /* by other hosts */
    assert_int_equal(write_back(0), PAGE_BYTES);
    assert_int_equal(write_back(PAGE_BYTES), PAGE_BYTES);
    read_page();
    assert_int_equal(f.page[MARK_1], 5);
    release(LOCK_MARK_1);
    assert_int_equal(f.stored[MARK_1], 5);
    assert_int_equal(f.stored[MARK_2], 7);
    assert_int_equal(f.stored[MAX_FRAME], 7);
}

static void a_page_from_before_the_grant_is_ignored(void **state)
{
    (void)state;
    f.stored[MAX_FRAME] = 7;
    assert_true(grant(WAL_WRITE, false));
    assert_int_equal(write_back(0), PAGE_BYTES);
    read_page();
    assert_int_equal(f.page[MAX_FRAME], 7);
    assert_int_equal(write_back(0), WAL_HEAD_BYTES);
}

static void the_header_follows_the_tables_in_one_write(void **state)
{
    (void)state;
    grant(WAL_WRITE, true);
    change_header(1);
    assert_int_equal(write_back(0), WAL_HEAD_BYTES);
    assert_int_equal(write_back(PAGE_BYTES), 0);
    read_page();
    assert_int_equal(f.page[MAX_FRAME], 1);
    assert_int_equal(f.page[FLAG], 0);
    assert_int_equal(f.stored[MAX_FRAME], 0);
    assert_int_equal(f.stored[FLAG], 1);

    f.writes = 0;
    release(WAL_WRITE);
    assert_int_equal(f.writes, 1);
    assert_memory_equal(f.stored, f.page, WAL_HEAD_BYTES);
}

static void a_write_without_a_publication_invalidates_the_header(void **state)
{
    (void)state;
    grant(WAL_WRITE, true);
    change_header(1);
    write_back(0);
    f.held = 0;
    assert_true(grant(0, true));
    assert_true(grant(WAL_WRITE, true));
    assert_int_equal(f.stored[IS_INIT], 0);
    read_page();
    assert_int_equal(f.page[IS_INIT], 0);
}

static void a_writer_whose_page_was_never_requested_publishes_no_valid_header(void **state)
{
    (void)state;
    grant(WAL_WRITE, false);
    release(WAL_WRITE);
    assert_int_equal(f.stored[IS_INIT], 0);
}

static void restart_log(void)
{
    f.stored[BACKFILL] = f.stored[MAX_FRAME] = 9;
    read_page();
    grant(WAL_WRITE, true);
    grant(ALL_MARKS, true);
    change_header(0);
    f.page[BACKFILL] = 0;
    write_back(0);
}

static void a_restart_publishes_its_header_and_keeps_the_flag(void **state)
{
    (void)state;
    restart_log();
    release(ALL_MARKS);
    assert_int_equal(f.stored[MAX_FRAME], 0);
    assert_int_equal(f.stored[BACKFILL], 0);
    assert_int_equal(f.stored[FLAG], 1);
    release(WAL_WRITE);
    assert_int_equal(f.stored[FLAG], 0);
    assert_int_equal(f.stored[IS_INIT], 1);
}

static void a_restart_that_was_not_published_invalidates_the_header(void **state)
{
    (void)state;
    restart_log();
    f.held = WAL_WRITE;
    wal_index_skip_release(&f.index, ALL_MARKS);
    read_page();
    assert_int_equal(f.page[BACKFILL], 0);
    release(WAL_WRITE);
    assert_int_equal(f.stored[IS_INIT], 0);
    assert_true(grant(0, true));
}

static void a_recovery_that_was_not_published_invalidates_the_header(void **)
{
    f.stored[BACKFILL] = 9;
    read_page();
    grant(WAL_WRITE, true);
    grant(WAL_RECOVER, true);
    change_header(1);
    f.page[BACKFILL] = 0;
    write_back(0);

    f.held = WAL_WRITE;
    wal_index_skip_release(&f.index, WAL_RECOVER);
    release(WAL_WRITE);
    assert_int_equal(f.stored[BACKFILL], 9);
    assert_int_equal(f.stored[IS_INIT], 0);
}

static void a_checkpoint_replaces_its_announced_attempt_by_the_real_one(void **)
{
    f.stored[MAX_FRAME] = 9;
    store(wal_index_make_attempt(f.stored));
    assert_int_equal(f.stored[ATTEMPTED], 9);

    grant(WAL_READER_0, true);
    f.page[ATTEMPTED] = 5;
    write_back(0);
    release(WAL_READER_0);
    assert_int_equal(f.stored[ATTEMPTED], 5);
}

static bool rejects_page(struct wal_users users)
{
    return wal_index_rejects_write(stored_head(), users, (struct wal_write){0, bytes_make(f.page, sizeof f.page)});
}

static void a_whole_page_is_rejected_if_it_may_undo_a_change(void **)
{
    const struct wal_users reader = {LOCK_MARK_1, LOCK_MARK_1, .others = WAL_IN_USE};
    const struct wal_users only_reader = {LOCK_MARK_1, LOCK_MARK_1, .others = 0};
    assert_false(rejects_page(reader));
    store(wal_index_make_magic());
    assert_true(rejects_page(reader));
    assert_false(rejects_page(only_reader));

    f.stored[MAX_FRAME] = 7;
    assert_true(rejects_page(only_reader));
    assert_false(rejects_page((struct wal_users){0}));
    assert_false(rejects_page((struct wal_users){WAL_IN_USE, WAL_IN_USE, .others = 0}));
    assert_false(rejects_page((struct wal_users){WAL_WRITE, WAL_WRITE, .others = WAL_IN_USE}));
}

static void no_write_under_the_rules_is_a_whole_page(void **)
{
    char scratch[WAL_HEAD_BYTES];
    assert_false(wal_index_is_whole_page(wal_index_make_magic()));
    for (unsigned due = 0; due < 2 * WAL_DATABASE; due++) {
        struct wal_write write = {0};
        while ((write = wal_index_next_write(&f.index, due, write.offset + write.data.len, scratch)).data.len)
            assert_false(wal_index_is_whole_page(write));
    }
}

static void an_exclusive_lock_on_the_database_guards_the_whole_index(void **state)
{
    (void)state;
    store(wal_index_make_magic());
    grant(WAL_DATABASE, true);
    assert_int_equal(f.stored[IS_INIT], 0);
    read_page();
    assert_int_equal(f.page[IS_INIT], 1);
    change_header(1);
    f.page[BACKFILL] = f.page[MARK_2] = 1;
    assert_int_equal(write_back(PAGE_BYTES), 0);
    write_back(0);
    release(WAL_DATABASE);
    assert_memory_equal(f.stored, f.page, 120);
    assert_true(wal_index_has_magic(stored_head()));
}

static void a_checkpoint_beside_an_unpublished_header_is_refused_once(void **state)
{
    (void)state;
    grant(WAL_WRITE, true);
    grant(WAL_CHECKPOINT, true);
    write_back(0);
    assert_false(wal_index_take_refusal(&f.index, WAL_READER_0));
    change_header(1);
    write_back(0);
    release(WAL_WRITE);
    assert_false(wal_index_take_refusal(&f.index, LOCK_MARK_1));
    assert_true(wal_index_take_refusal(&f.index, WAL_READER_0));
    assert_false(wal_index_take_refusal(&f.index, WAL_READER_0));
}

static void a_checkpoint_after_a_publication_is_not_refused(void **state)
{
    (void)state;
    grant(WAL_WRITE, true);
    change_header(1);
    write_back(0);
    release(WAL_WRITE);
    grant(WAL_CHECKPOINT, true);
    assert_false(wal_index_take_refusal(&f.index, WAL_READER_0));
}

static void a_lost_lock_on_the_database_keeps_its_mode(void **state)
{
    (void)state;
    enum { FIRST = 0x40000002, LAST = FIRST + 509 };
    assert_true(wal_index_shows_exclusive_mode(wal_index_encode_mode(FIRST, LAST, false), LAST));
    assert_false(wal_index_shows_exclusive_mode(wal_index_encode_mode(FIRST, LAST, true), LAST));
    assert_false(wal_index_shows_exclusive_mode(FIRST - 2, UINT64_MAX));
    assert_int_equal(wal_index_encode_mode(120, 120, false), 120);
}

static void a_reset_is_known_by_its_lock_and_by_the_name_or_the_size(void **)
{
    assert_true(wal_index_is_reset(WAL_IN_USE, false, 3));
    assert_true(wal_index_is_reset(WAL_IN_USE, true, 0));
    assert_true(wal_index_is_reset(WAL_IN_USE, true, PAGE_BYTES));
    assert_false(wal_index_is_reset(WAL_IN_USE, false, 0));
    assert_false(wal_index_is_reset(WAL_IN_USE | WAL_WRITE, true, 3));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(only_a_complete_header_of_the_known_version_is_recognized, setup),
        cmocka_unit_test_setup(ranges_and_names_are_those_of_sqlite, setup),
        cmocka_unit_test_setup(a_reader_publishes_only_its_mark, setup),
        cmocka_unit_test_setup(a_page_from_before_the_grant_is_ignored, setup),
        cmocka_unit_test_setup(the_header_follows_the_tables_in_one_write, setup),
        cmocka_unit_test_setup(a_write_without_a_publication_invalidates_the_header, setup),
        cmocka_unit_test_setup(a_writer_whose_page_was_never_requested_publishes_no_valid_header, setup),
        cmocka_unit_test_setup(a_restart_publishes_its_header_and_keeps_the_flag, setup),
        cmocka_unit_test_setup(a_restart_that_was_not_published_invalidates_the_header, setup),
        cmocka_unit_test_setup(a_recovery_that_was_not_published_invalidates_the_header, setup),
        cmocka_unit_test_setup(a_checkpoint_replaces_its_announced_attempt_by_the_real_one, setup),
        cmocka_unit_test_setup(a_whole_page_is_rejected_if_it_may_undo_a_change, setup),
        cmocka_unit_test_setup(no_write_under_the_rules_is_a_whole_page, setup),
        cmocka_unit_test_setup(an_exclusive_lock_on_the_database_guards_the_whole_index, setup),
        cmocka_unit_test_setup(a_checkpoint_beside_an_unpublished_header_is_refused_once, setup),
        cmocka_unit_test_setup(a_checkpoint_after_a_publication_is_not_refused, setup),
        cmocka_unit_test(a_lost_lock_on_the_database_keeps_its_mode),
        cmocka_unit_test(a_reset_is_known_by_its_lock_and_by_the_name_or_the_size),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
