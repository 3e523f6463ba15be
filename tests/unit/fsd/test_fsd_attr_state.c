/* Tests which getattr replies may be sent before the kernel's inode is known to be current. */
#include "fsd/cache/attr_state.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/stat.h>

#include <cmocka.h>

static const struct kv_attr file = {.id = 7, .version = 10, .mode = S_IFREG | 0644, .uid = 1, .gid = 2};
static const struct kv_attr dir = {.id = 8, .version = 10, .mode = S_IFDIR | 0755, .uid = 1, .gid = 2};

static struct attr_state recalled_state(const struct kv_attr *attr)
{
    struct attr_state attrs = {0};
    attr_state_on_reply(&attrs, attr, true);
    attr_state_on_recall(&attrs);
    return attrs;
}

static void reply_with_version(struct attr_state *attrs, uint64_t version, bool leased)
{
    struct kv_attr attr = file;
    attr.version = version;
    attr_state_on_reply(attrs, &attr, leased);
}

static struct attr_state state_with_pages(bool leased)
{
    struct attr_state attrs = {0};
    attr_state_on_reply(&attrs, &file, leased);
    attr_state_on_read(&attrs);
    return attrs;
}

static bool can_reply_to_stat(const struct attr_state *attrs) { return attr_state_can_reply(attrs, false, false); }

static bool can_reply_to_read(const struct attr_state *attrs) { return attr_state_can_reply(attrs, false, true); }

static void reply_is_safe_if_no_other_client_has_changed_the_inode(void **state)
{
    (void)state;
    struct attr_state attrs = state_with_pages(true);
    struct kv_attr changed_here = file;
    attr_state_on_data_write(&attrs, ++changed_here.version);
    changed_here.mode = S_IFREG | 0600;
    changed_here.version++;
    attr_state_on_reply(&attrs, &changed_here, true);
    assert_true(can_reply_to_read(&attrs));
}

static void reply_for_an_open_file_waits_after_a_recall(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&file);
    assert_false(can_reply_to_read(&attrs));
    assert_true(can_reply_to_stat(&attrs));
    attr_state_on_verified(&attrs, &file, true);
    assert_true(can_reply_to_read(&attrs));
}

static void inode_is_not_trusted_while_a_write_reply_is_in_flight(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&file);
    attr_state_on_write_reply(&attrs);
    attr_state_on_verified(&attrs, &file, true);
    assert_false(can_reply_to_stat(&attrs)); /* the inode may revert to the old permissions */
    attrs.unchecked_reply = false;
    attr_state_on_verified(&attrs, &file, true);
    assert_true(can_reply_to_read(&attrs));
}

static void reply_with_different_permissions_waits_after_a_recall(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&file);
    struct kv_attr chowned = file;
    chowned.uid = 3;
    attr_state_on_reply(&attrs, &chowned, true);
    assert_false(can_reply_to_stat(&attrs));
    attr_state_on_reply(&attrs, &file, true);
    assert_false(can_reply_to_stat(&attrs)); /* the inode may have either set of attributes */
}

static void reply_for_a_listed_directory_waits_after_a_recall(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&dir);
    assert_true(attr_state_can_reply(&attrs, true, false));
    attr_state_on_readdir(&attrs, true, false);
    assert_false(attr_state_can_reply(&attrs, true, false));
}

/* Returns whether the complete listing may stay cached. */
static bool list(struct attr_state *attrs)
{
    attrs->stale_pages = false; /* as by the getattr that precedes a listing */
    attr_state_on_listing_start(attrs);
    bool is_suspect = attr_state_on_readdir(attrs, true, false);
    is_suspect |= attr_state_on_readdir(attrs, false, true);
    assert_int_equal(attrs->stale_pages, is_suspect);
    return !is_suspect;
}

static void listings_are_stale_until_the_one_that_a_change_has_overtaken_ends(void **state)
{
    (void)state;
    struct attr_state attrs = {0};
    reply_with_version(&attrs, 1, true);
    attr_state_on_listing_start(&attrs);
    reply_with_version(&attrs, 1, true);
    assert_true(list(&attrs));
    reply_with_version(&attrs, 2, true);
    assert_false(list(&attrs));
    assert_true(attr_state_on_readdir(&attrs, true, false));
    assert_true(attr_state_on_readdir(&attrs, false, true));
    attr_state_on_listing_start(&attrs); /* its getattr came earlier */
    attr_state_on_readdir(&attrs, true, false);
    attr_state_on_readdir(&attrs, false, true);
    assert_true(attrs.stale_pages);
    assert_true(list(&attrs));
}

static void abandoned_listing_is_forgotten(void **state)
{
    (void)state;
    struct attr_state attrs = {0};
    attr_state_on_listing_start(&attrs);
    reply_with_version(&attrs, 2, true);
    for (int i = 0; i < ATTR_STATE_SUSPECT_LISTINGS; i++)
        assert_false(list(&attrs));
    reply_with_version(&attrs, 3, true);
    assert_true(list(&attrs));
}

static void pages_without_a_lease_are_stale_once_the_version_changes(void **state)
{
    (void)state;
    struct attr_state attrs = state_with_pages(false);
    reply_with_version(&attrs, file.version, false);
    assert_true(can_reply_to_stat(&attrs));
    reply_with_version(&attrs, file.version + 1, true);
    assert_false(can_reply_to_stat(&attrs));
}

static void pages_that_outlive_their_lease_are_stale_once_the_version_changes(void **state)
{
    (void)state;
    struct attr_state attrs = state_with_pages(true);
    attr_state_on_recall(&attrs);
    reply_with_version(&attrs, file.version, true); /* as after a failover */
    assert_false(attrs.stale_pages);
    attr_state_on_recall(&attrs);
    reply_with_version(&attrs, file.version + 1, true);
    assert_true(attrs.stale_pages);
}

static void change_is_hidden_while_size_and_mtime_stay_the_same(void **state)
{
    (void)state;
    struct attr_state attrs = state_with_pages(false);
    struct kv_attr changed = file;
    changed.version++;
    changed.uid++;
    attr_state_on_reply(&attrs, &changed, true);
    assert_true(attrs.hidden_change && !attrs.is_repeated);
    attr_state_on_reply(&attrs, &changed, true);
    assert_true(attrs.hidden_change && attrs.is_repeated);
    changed.version++;
    changed.mtime_ns++;
    attr_state_on_reply(&attrs, &changed, true);
    assert_false(attrs.hidden_change);
}

static void own_write_does_not_revalidate_pages(void **state)
{
    (void)state;
    struct attr_state attrs = state_with_pages(true);
    attr_state_on_recall(&attrs);
    attr_state_on_data_write(&attrs, file.version + 2);
    reply_with_version(&attrs, file.version + 2, true);
    assert_true(attrs.stale_pages);
}

static void dropped_pages_cannot_become_stale(void **state)
{
    (void)state;
    struct attr_state attrs = state_with_pages(true);
    attr_state_on_recall(&attrs);
    attr_state_on_pages_dropped(&attrs);
    reply_with_version(&attrs, file.version + 1, true);
    assert_true(can_reply_to_stat(&attrs));
}

static void delayed_reply_to_a_write_undoes_the_verification(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&file);
    reply_with_version(&attrs, file.version + 2, true);
    attr_state_on_verified(&attrs, &file, true);
    attr_state_on_data_write(&attrs, file.version + 1);
    assert_true(attrs.unchecked_reply);
    assert_false(can_reply_to_read(&attrs));
}

static void reply_to_a_write_is_unchecked_once_a_later_version_is_known(void **state)
{
    (void)state;
    struct attr_state attrs = state_with_pages(true);
    attr_state_on_data_write(&attrs, file.version + 1);
    reply_with_version(&attrs, file.version + 1, true);
    assert_false(attrs.unchecked_reply);
    attr_state_on_recall(&attrs);
    reply_with_version(&attrs, file.version + 2, true);
    assert_true(attrs.unchecked_reply);
}

static void directory_is_invalidated_only_if_another_thread_has_fetched_it(void **state)
{
    (void)state;
    struct attr_state attrs = {0};
    attr_state_on_dir_fetch(&attrs, 5);
    assert_false(attr_state_on_dir_change(&attrs, 5));
    assert_false(attr_state_on_dir_change(&attrs, 6));
    attr_state_on_dir_fetch(&attrs, 6);
    attr_state_on_dir_fetch(&attrs, 5);
    assert_true(attr_state_on_dir_change(&attrs, 5));
    attr_state_on_dir_fetch(&attrs, 0);
    assert_true(attr_state_on_dir_change(&attrs, 0));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(reply_is_safe_if_no_other_client_has_changed_the_inode),
        cmocka_unit_test(reply_for_an_open_file_waits_after_a_recall),
        cmocka_unit_test(inode_is_not_trusted_while_a_write_reply_is_in_flight),
        cmocka_unit_test(reply_with_different_permissions_waits_after_a_recall),
        cmocka_unit_test(reply_for_a_listed_directory_waits_after_a_recall),
        cmocka_unit_test(listings_are_stale_until_the_one_that_a_change_has_overtaken_ends),
        cmocka_unit_test(abandoned_listing_is_forgotten),
        cmocka_unit_test(pages_without_a_lease_are_stale_once_the_version_changes),
        cmocka_unit_test(pages_that_outlive_their_lease_are_stale_once_the_version_changes),
        cmocka_unit_test(change_is_hidden_while_size_and_mtime_stay_the_same),
        cmocka_unit_test(own_write_does_not_revalidate_pages),
        cmocka_unit_test(dropped_pages_cannot_become_stale),
        cmocka_unit_test(delayed_reply_to_a_write_undoes_the_verification),
        cmocka_unit_test(reply_to_a_write_is_unchecked_once_a_later_version_is_known),
        cmocka_unit_test(directory_is_invalidated_only_if_another_thread_has_fetched_it),
    };
    return cmocka_run_group_tests_name("fsd_attr_state", tests, NULL, NULL);
}
