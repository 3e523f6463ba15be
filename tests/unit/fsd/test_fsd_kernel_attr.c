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

static struct kernel_attr after_a_recall(const struct kv_attr *attr)
{
    struct kernel_attr kernel = {0};
    kernel_attr_told(&kernel, attr, true);
    kernel_attr_recalled(&kernel);
    return kernel;
}

static void while_nobody_else_has_changed_the_node_every_answer_may_leave(void **state)
{
    (void)state;
    struct kernel_attr kernel = {0};
    struct kv_attr changed_here = file;
    kernel_attr_told(&kernel, &file, true);
    kernel_attr_read(&kernel, false);
    changed_here.mode = S_IFREG | 0600;
    assert_true(kernel_attr_suffices(&kernel, &changed_here, true));
}

static void after_a_recall_whoever_reads_the_open_file_waits(void **state)
{
    (void)state;
    struct kernel_attr kernel = after_a_recall(&file);
    assert_false(kernel_attr_suffices(&kernel, &file, true));
    assert_true(kernel_attr_suffices(&kernel, &file, false)); /* stat(2), open(2) */
    kernel_attr_seen(&kernel, &file, true);
    assert_true(kernel_attr_suffices(&kernel, &file, true));
}

static void while_the_answer_to_a_change_is_on_its_way_the_inode_is_not_trusted(void **state)
{
    (void)state;
    struct kernel_attr kernel = after_a_recall(&file);
    kernel_attr_changes(&kernel);
    kernel_attr_seen(&kernel, &file, true);
    assert_false(kernel_attr_suffices(&kernel, &file, false)); /* it may have the older rights again */
    kernel.late = false;
    kernel_attr_seen(&kernel, &file, true);
    assert_true(kernel_attr_suffices(&kernel, &file, true));
}

static void after_a_recall_whoever_may_go_by_other_rights_waits(void **state)
{
    (void)state;
    struct kernel_attr kernel = after_a_recall(&file);
    struct kv_attr others_file = file;
    others_file.uid = 3;
    assert_false(kernel_attr_suffices(&kernel, &others_file, false));
    kernel_attr_told(&kernel, &others_file, true);
    kernel_attr_told(&kernel, &file, true);
    assert_false(kernel_attr_suffices(&kernel, &file, false)); /* which of the two has the inode? */
}

static void after_a_recall_whoever_may_be_shown_a_cached_listing_waits(void **state)
{
    (void)state;
    struct kernel_attr kernel = after_a_recall(&folder);
    assert_true(kernel_attr_suffices(&kernel, &folder, false));
    kernel_attr_read(&kernel, true);
    assert_false(kernel_attr_suffices(&kernel, &folder, false));
}

static void bytes_that_were_read_without_a_lease_are_not_shown_by_new_attributes(void **state)
{
    (void)state;
    struct kernel_attr kernel = {0};
    kernel_attr_told(&kernel, &file, false);
    kernel_attr_read(&kernel, false);
    kernel_attr_told(&kernel, &file, true);
    assert_false(kernel_attr_suffices(&kernel, &file, false));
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
