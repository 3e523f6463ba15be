/* Which answers about attributes may leave before the kernel's inode has them. */
#include "fsd/cache/attr_state.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <sys/stat.h>

#include <cmocka.h>

static const struct kv_attr file = {.id = 7, .mode = S_IFREG | 0644, .uid = 1, .gid = 2};
static const struct kv_attr folder = {.id = 8, .mode = S_IFDIR | 0755, .uid = 1, .gid = 2};

static struct attr_state after_a_recall(const struct kv_attr *attr)
{
    struct attr_state kernel = {0};
    attr_state_on_reply(&kernel, attr, true);
    attr_state_on_recall(&kernel);
    return kernel;
}

static void while_nobody_else_has_changed_the_node_every_answer_may_leave(void **state)
{
    (void)state;
    struct attr_state kernel = {0};
    struct kv_attr changed_here = file;
    attr_state_on_reply(&kernel, &file, true);
    attr_state_on_read(&kernel, false);
    changed_here.mode = S_IFREG | 0600;
    assert_true(attr_state_can_reply(&kernel, &changed_here, true));
}

static void after_a_recall_whoever_reads_the_open_file_waits(void **state)
{
    (void)state;
    struct attr_state kernel = after_a_recall(&file);
    assert_false(attr_state_can_reply(&kernel, &file, true));
    assert_true(attr_state_can_reply(&kernel, &file, false)); /* stat(2), open(2) */
    attr_state_on_verified(&kernel, &file, true);
    assert_true(attr_state_can_reply(&kernel, &file, true));
}

static void while_the_answer_to_a_change_is_on_its_way_the_inode_is_not_trusted(void **state)
{
    (void)state;
    struct attr_state kernel = after_a_recall(&file);
    attr_state_on_write_reply(&kernel);
    attr_state_on_verified(&kernel, &file, true);
    assert_false(attr_state_can_reply(&kernel, &file, false)); /* it may have the older rights again */
    kernel.unchecked_reply = false;
    attr_state_on_verified(&kernel, &file, true);
    assert_true(attr_state_can_reply(&kernel, &file, true));
}

static void after_a_recall_whoever_may_go_by_other_rights_waits(void **state)
{
    (void)state;
    struct attr_state kernel = after_a_recall(&file);
    struct kv_attr others_file = file;
    others_file.uid = 3;
    assert_false(attr_state_can_reply(&kernel, &others_file, false));
    attr_state_on_reply(&kernel, &others_file, true);
    attr_state_on_reply(&kernel, &file, true);
    assert_false(attr_state_can_reply(&kernel, &file, false)); /* which of the two has the inode? */
}

static void after_a_recall_whoever_may_be_shown_a_cached_listing_waits(void **state)
{
    (void)state;
    struct attr_state kernel = after_a_recall(&folder);
    assert_true(attr_state_can_reply(&kernel, &folder, false));
    attr_state_on_read(&kernel, true);
    assert_false(attr_state_can_reply(&kernel, &folder, false));
}

static void bytes_that_were_read_without_a_lease_are_not_shown_by_new_attributes(void **state)
{
    (void)state;
    struct attr_state kernel = {0};
    attr_state_on_reply(&kernel, &file, false);
    attr_state_on_read(&kernel, false);
    attr_state_on_reply(&kernel, &file, true);
    assert_false(attr_state_can_reply(&kernel, &file, false));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(while_nobody_else_has_changed_the_node_every_answer_may_leave),
        cmocka_unit_test(after_a_recall_whoever_reads_the_open_file_waits),
        cmocka_unit_test(while_the_answer_to_a_change_is_on_its_way_the_inode_is_not_trusted),
        cmocka_unit_test(after_a_recall_whoever_may_go_by_other_rights_waits),
        cmocka_unit_test(after_a_recall_whoever_may_be_shown_a_cached_listing_waits),
        cmocka_unit_test(bytes_that_were_read_without_a_lease_are_not_shown_by_new_attributes),
    };
    return cmocka_run_group_tests_name("fsd_kernel_attr", tests, NULL, NULL);
}
