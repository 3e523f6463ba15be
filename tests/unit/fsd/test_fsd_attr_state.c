/* Tests which getattr replies may be sent before the kernel's inode is known to be current. */
#include "fsd/cache/attr_state.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/stat.h>

#include <cmocka.h>

static const struct kv_attr file = {.id = 7, .mode = S_IFREG | 0644, .uid = 1, .gid = 2};
static const struct kv_attr dir = {.id = 8, .mode = S_IFDIR | 0755, .uid = 1, .gid = 2};

static struct attr_state recalled_state(const struct kv_attr *attr)
{
    struct attr_state attrs = {0};
    attr_state_on_reply(&attrs, attr, true);
    attr_state_on_recall(&attrs);
    return attrs;
}

static void reply_is_safe_if_no_other_client_has_changed_the_inode(void **state)
{
    (void)state;
    struct attr_state attrs = {0};
    struct kv_attr changed_here = file;
    attr_state_on_reply(&attrs, &file, true);
    attr_state_on_read(&attrs, false);
    changed_here.mode = S_IFREG | 0600;
    assert_true(attr_state_can_reply(&attrs, &changed_here, true));
}

static void reply_for_an_open_file_waits_after_a_recall(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&file);
    assert_false(attr_state_can_reply(&attrs, &file, true));
    assert_true(attr_state_can_reply(&attrs, &file, false)); /* stat(2), open(2) */
    attr_state_on_verified(&attrs, &file, true);
    assert_true(attr_state_can_reply(&attrs, &file, true));
}

static void inode_is_not_trusted_while_a_write_reply_is_in_flight(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&file);
    attr_state_on_write_reply(&attrs);
    attr_state_on_verified(&attrs, &file, true);
    assert_false(attr_state_can_reply(&attrs, &file, false)); /* the inode may revert to the old permissions */
    attrs.unchecked_reply = false;
    attr_state_on_verified(&attrs, &file, true);
    assert_true(attr_state_can_reply(&attrs, &file, true));
}

static void reply_with_different_permissions_waits_after_a_recall(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&file);
    struct kv_attr chowned = file;
    chowned.uid = 3;
    assert_false(attr_state_can_reply(&attrs, &chowned, false));
    attr_state_on_reply(&attrs, &chowned, true);
    attr_state_on_reply(&attrs, &file, true);
    assert_false(attr_state_can_reply(&attrs, &file, false)); /* the inode may have either set of attributes */
}

static void reply_for_a_listed_directory_waits_after_a_recall(void **state)
{
    (void)state;
    struct attr_state attrs = recalled_state(&dir);
    assert_true(attr_state_can_reply(&attrs, &dir, false));
    attr_state_on_read(&attrs, true);
    assert_false(attr_state_can_reply(&attrs, &dir, false));
}

static void reply_waits_if_pages_were_read_without_a_lease(void **state)
{
    (void)state;
    struct attr_state attrs = {0};
    attr_state_on_reply(&attrs, &file, false);
    attr_state_on_read(&attrs, false);
    attr_state_on_reply(&attrs, &file, true);
    assert_false(attr_state_can_reply(&attrs, &file, false));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(reply_is_safe_if_no_other_client_has_changed_the_inode),
        cmocka_unit_test(reply_for_an_open_file_waits_after_a_recall),
        cmocka_unit_test(inode_is_not_trusted_while_a_write_reply_is_in_flight),
        cmocka_unit_test(reply_with_different_permissions_waits_after_a_recall),
        cmocka_unit_test(reply_for_a_listed_directory_waits_after_a_recall),
        cmocka_unit_test(reply_waits_if_pages_were_read_without_a_lease),
    };
    return cmocka_run_group_tests_name("fsd_attr_state", tests, NULL, NULL);
}
