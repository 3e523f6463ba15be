#include "fsd/cache/inode_state.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { WRITER = 7, READER = 8, ATTRS = INODE_PERMS | INODE_SIZE };

static struct inode_state inode;
static struct kv_attr attr; /* the inode in the store */

#define STEP(...)           inode_state_step(&inode, &(struct inode_event){.kind = __VA_ARGS__})
#define assert_stale(parts) assert_int_equal(inode_state_stale(&inode), (parts))

static void fetch(uint32_t thread) { STEP(INODE_FETCHED, .attr = &attr, .is_leased = true, .thread = thread); }

static void start(uint32_t type)
{
    inode = (struct inode_state){0};
    attr = (struct kv_attr){.version = 1, .mode = type | 0644, .size = 10};
    fetch(READER);
    assert_stale(0);
}

static void change_elsewhere(uint64_t size)
{
    STEP(INODE_LEASE_ENDED);
    attr.version++;
    attr.size = size;
}

static void change_here(enum inode_event_kind kind, uint64_t size)
{
    attr.version++;
    attr.size = size;
    STEP(kind, .attr = &attr, .is_leased = true, .thread = WRITER, .end = size);
}

static void only_the_changed_parts_are_stale(void **state)
{
    (void)state;
    start(S_IFREG);
    change_elsewhere(10);
    fetch(READER);
    assert_stale(0);
    change_elsewhere(20);
    fetch(READER);
    assert_stale(INODE_SIZE);
    change_elsewhere(10); /* the kernel may have either size */
    attr.uid = 5;
    fetch(READER);
    assert_stale(ATTRS);
    STEP(INODE_REPAIRED, .parts = ATTRS);
    assert_stale(0);
}

static void a_foreign_write_is_reported_also_without_pages(void **)
{
    start(S_IFREG);
    attr.version++;
    assert_false(STEP(INODE_FETCHED, .attr = &attr, .is_leased = true) & INODE_FOREIGN_WRITE);
    change_elsewhere(10);
    assert_true(STEP(INODE_FETCHED, .attr = &attr, .is_leased = true) & INODE_FOREIGN_WRITE);
}

static void pages_survive_a_lost_lease_only_with_the_same_version(void **state)
{
    (void)state;
    start(S_IFREG);
    STEP(INODE_PAGES_READ);
    STEP(INODE_LEASE_ENDED);
    fetch(READER);
    assert_stale(0);
    change_elsewhere(10);
    fetch(READER);
    assert_stale(INODE_CONTENTS);
}

static void notifier_covers_only_the_pages_from_before_its_drop(void **state)
{
    (void)state;
    for (int reads_again = 0; reads_again < 2; reads_again++) {
        start(S_IFREG);
        STEP(INODE_PAGES_READ);
        change_elsewhere(10);
        STEP(INODE_DROP_QUEUED);
        assert_stale(INODE_CONTENTS);
        if (reads_again)
            STEP(INODE_PAGES_READ);
        STEP(INODE_DROP_DONE);
        fetch(READER);
        assert_stale(reads_again ? INODE_CONTENTS : 0);
    }
}

static void own_changes_under_a_lease_need_no_repair(void **state)
{
    (void)state;
    start(S_IFREG);
    STEP(INODE_PAGES_READ);
    attr.mode = S_IFREG | 0600;
    change_here(INODE_SET, 0);
    assert_true(inode_state_delays_read(&inode, true));
    change_here(INODE_WRITTEN, 30);
    assert_false(inode_state_delays_read(&inode, true));
    fetch(READER);
    assert_stale(0);
}

static void size_is_stale_if_a_buffered_append_ends_later_in_the_store(void **state)
{
    (void)state;
    for (uint64_t stored_end = 12; stored_end <= 13; stored_end++) {
        start(S_IFREG);
        STEP(INODE_WRITTEN, .thread = WRITER, .end = 12);
        STEP(INODE_REPAIRED, .parts = ATTRS | INODE_REPLY);
        attr.version++;
        attr.size = stored_end;
        STEP(INODE_WRITTEN, .attr = &attr, .is_leased = true);
        assert_stale(stored_end == 12 ? 0 : INODE_SIZE);
    }
}

static void overtaken_reply_is_stale_until_it_has_been_applied(void **state)
{
    (void)state;
    start(S_IFREG);
    change_here(INODE_WRITTEN, 30);
    change_elsewhere(0);
    fetch(READER);
    STEP(INODE_REPAIRED, .parts = ATTRS);
    assert_stale(ATTRS | INODE_REPLY);
    fetch(WRITER);
    assert_stale(ATTRS);
}

static void delayed_reply_does_not_replace_newer_attributes(void **state)
{
    (void)state;
    const enum inode_event_kind kinds[] = {INODE_SET, INODE_WRITTEN};
    for (size_t i = 0; i < 2; i++) {
        start(S_IFREG);
        const struct kv_attr old = attr;
        change_elsewhere(3);
        fetch(READER);
        assert_false(STEP(kinds[i], .attr = &old, .is_delayed = true, .end = old.size) & INODE_NEW_ATTR);
        assert_int_equal(inode.bytes, 3);
        assert_stale(ATTRS | INODE_REPLY);
    }
}

static void read_waits_if_it_shows_another_end(void **state)
{
    (void)state;
    for (uint64_t end = 9; end <= 11; end++) {
        start(S_IFREG);
        STEP(INODE_PAGES_READ);
        change_elsewhere(end);
        STEP(INODE_END_SEEN, .end = end);
        assert_int_equal(inode_state_delays_read(&inode, true), end != 10);
        assert_int_equal(inode_state_hides_reply(&inode), end != 10);
    }
}

static void read_waits_for_a_reply_that_would_raise_the_size(void **state)
{
    (void)state;
    start(S_IFREG);
    change_here(INODE_WRITTEN, 30);
    change_elsewhere(20);
    fetch(READER);
    assert_true(inode_state_awaits_reply(&inode, 20));
    assert_false(inode_state_awaits_reply(&inode, 40));
    STEP(INODE_REPAIRED, .parts = INODE_REPLY);
    assert_false(inode_state_awaits_reply(&inode, 20));
}

static void failed_write_makes_its_pages_stale(void **state)
{
    (void)state;
    start(S_IFREG);
    STEP(INODE_PAGES_READ);
    assert_true(STEP(INODE_MISWRITTEN) & INODE_INVALIDATE);
    assert_stale(INODE_SIZE | INODE_CONTENTS);
}

static void only_another_threads_read_of_the_page_can_overtake_a_write(void **state)
{
    (void)state;
    start(S_IFREG);
    STEP(INODE_PAGES_READ, .thread = WRITER, .end = 4096);
    assert_false(STEP(INODE_PAGES_WRITTEN, .thread = WRITER, .end = 1) & INODE_DROP_RANGE);
    STEP(INODE_PAGES_READ, .thread = READER, .start = 4096, .end = 8192);
    assert_false(STEP(INODE_PAGES_WRITTEN, .thread = WRITER, .end = 4096) & INODE_DROP_RANGE);
    assert_stale(0);
    STEP(INODE_PAGES_READ, .thread = READER, .end = 4096);
    assert_true(STEP(INODE_PAGES_WRITTEN, .thread = WRITER, .end = 1) & INODE_DROP_RANGE);
    assert_stale(INODE_CONTENTS);
}

static void append_to_a_large_file_waits_only_after_a_read_of_its_end(void **state)
{
    enum { LAST_PAGE = 2 * INODE_SMALL_BYTES, END = LAST_PAGE + 10 };
    (void)state;
    start(S_IFREG);
    change_here(INODE_WRITTEN, END);
    STEP(INODE_PAGES_READ, .thread = READER, .end = INODE_SMALL_BYTES);
    STEP(INODE_PAGES_WRITTEN, .thread = WRITER, .start = END, .end = END + 1);
    assert_stale(0);
    STEP(INODE_PAGES_READ, .thread = READER, .start = LAST_PAGE, .end = LAST_PAGE + 4096);
    STEP(INODE_PAGES_WRITTEN, .thread = WRITER, .start = END, .end = END + 1);
    assert_stale(INODE_CONTENTS);
}

static void list(uint32_t thread, bool has_pending_page)
{
    STEP(INODE_LISTING_REQUESTED, .thread = thread);
    assert_true(inode_state_may_complete(&inode));
    STEP(INODE_LISTING_COMPLETED, .thread = thread, .has_pending_page = has_pending_page);
}

static void listing_that_overlaps_a_change_is_dropped_first(void **state)
{
    (void)state;
    start(S_IFDIR);
    STEP(INODE_LISTING_REQUESTED, .thread = READER);
    uint32_t generation = inode.generation;
    attr.mtime_ns++; /* as by a change at another shard */
    fetch(READER);
    assert_int_not_equal(inode.generation, generation);
    STEP(INODE_REPAIRED, .parts = INODE_CONTENTS);
    assert_false(inode_state_may_complete(&inode));
    STEP(INODE_OLD_LISTERS_RESUMED);
    assert_false(inode_state_may_complete(&inode));
    STEP(INODE_REPAIRED, .parts = INODE_CONTENTS);
    assert_true(inode_state_may_complete(&inode));
}

static void changed_name_invalidates_the_replies_of_other_threads(void **state)
{
    (void)state;
    start(S_IFDIR);
    assert_int_equal(STEP(INODE_NAME_CHANGED, .thread = WRITER), INODE_INVALIDATE);
    fetch(WRITER);
    assert_int_equal(STEP(INODE_NAME_CHANGED, .thread = WRITER), 0);
    fetch(0);
    assert_int_equal(STEP(INODE_NAME_CHANGED, .thread = 0), INODE_INVALIDATE);
}

static void changed_name_drops_only_a_partial_listing(void **state)
{
    (void)state;
    start(S_IFDIR);
    list(READER, true);
    assert_true(STEP(INODE_NAME_CHANGED) & INODE_DROP_LISTING);
    list(READER, false);
    assert_false(STEP(INODE_NAME_CHANGED) & INODE_DROP_LISTING);
}

static void notifier_repairs_no_listing_beside_a_late_completer(void **state)
{
    (void)state;
    start(S_IFDIR);
    list(READER, false);
    list(WRITER, false);
    change_elsewhere(0);
    fetch(READER);
    STEP(INODE_DROP_QUEUED);
    STEP(INODE_DROP_DONE);
    assert_stale(INODE_CONTENTS);
    assert_true(inode.has_late_completer);
    STEP(INODE_COMPLETER_RESUMED);
    STEP(INODE_OLD_LISTERS_RESUMED);
    STEP(INODE_REPAIRED, .parts = INODE_CONTENTS);
    fetch(READER);
    list(READER, false);
    assert_false(inode.has_late_completer);
}

static void first_end_is_safe_only_after_the_threads_own_first_page(void **state)
{
    (void)state;
    start(S_IFDIR);
    STEP(INODE_LISTING_REQUESTED, .thread = READER);
    STEP(INODE_LISTING_REQUESTED, .thread = WRITER, .start = 5); /* after a seek, as by an NFS server */
    assert_true(inode_state_is_safe_end(&inode, READER));
    assert_false(inode_state_is_safe_end(&inode, WRITER));
}

static void hidden_thread_completes_only_the_first_listing(void **state)
{
    (void)state;
    start(S_IFDIR);
    list(0, false);
    assert_false(inode_state_may_complete(&inode));
}

static void size_of_a_direct_write_does_not_fit_the_cached_pages(void **state)
{
    (void)state;
    start(S_IFREG);
    STEP(INODE_PAGES_READ);
    STEP(INODE_DIRECT_WRITE);
    attr.size++;
    fetch(READER);
    assert_true(inode_state_hides_reply(&inode));
}

static void pages_survive_new_attributes_only_with_an_old_data_version(void **state)
{
    (void)state;
    const struct {
        enum inode_event_kind end;
        uint64_t data_version;
        unsigned stale;
    } cases[] = {
        {INODE_LEASE_ENDED, 1, 0},
        {INODE_LEASE_ENDED, 2, INODE_CONTENTS},
        {INODE_LEASE_ENDED, 0, INODE_CONTENTS},
        {INODE_ALL_LEASES_ENDED, 1, INODE_CONTENTS},
    };
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        start(S_IFREG);
        STEP(INODE_PAGES_READ, .end = 10);
        STEP(cases[i].end);
        attr.version = 3;
        attr.data_version = cases[i].data_version;
        fetch(READER);
        assert_stale(cases[i].stale);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_the_changed_parts_are_stale),
        cmocka_unit_test(a_foreign_write_is_reported_also_without_pages),
        cmocka_unit_test(pages_survive_a_lost_lease_only_with_the_same_version),
        cmocka_unit_test(notifier_covers_only_the_pages_from_before_its_drop),
        cmocka_unit_test(own_changes_under_a_lease_need_no_repair),
        cmocka_unit_test(size_is_stale_if_a_buffered_append_ends_later_in_the_store),
        cmocka_unit_test(overtaken_reply_is_stale_until_it_has_been_applied),
        cmocka_unit_test(delayed_reply_does_not_replace_newer_attributes),
        cmocka_unit_test(read_waits_if_it_shows_another_end),
        cmocka_unit_test(read_waits_for_a_reply_that_would_raise_the_size),
        cmocka_unit_test(failed_write_makes_its_pages_stale),
        cmocka_unit_test(only_another_threads_read_of_the_page_can_overtake_a_write),
        cmocka_unit_test(append_to_a_large_file_waits_only_after_a_read_of_its_end),
        cmocka_unit_test(listing_that_overlaps_a_change_is_dropped_first),
        cmocka_unit_test(changed_name_drops_only_a_partial_listing),
        cmocka_unit_test(first_end_is_safe_only_after_the_threads_own_first_page),
        cmocka_unit_test(hidden_thread_completes_only_the_first_listing),
        cmocka_unit_test(notifier_repairs_no_listing_beside_a_late_completer),
        cmocka_unit_test(size_of_a_direct_write_does_not_fit_the_cached_pages),
        cmocka_unit_test(changed_name_invalidates_the_replies_of_other_threads),
        cmocka_unit_test(pages_survive_new_attributes_only_with_an_old_data_version),
    };
    return cmocka_run_group_tests_name("fsd_inode_state", tests, NULL, NULL);
}
