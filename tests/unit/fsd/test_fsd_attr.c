/* Tests the conversion of an inode's attributes for the kernel, and of a FUSE setattr into a store request. */
#include "fsd/cache/attr.h"
#include "fsd/fuse/abi.h"
#include "fsd/ops/setattr.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define NS_PER_S 1000000000ll

static const struct kv_attr file = {.id = 77,
                                    .mode = S_IFREG | 04640,
                                    .uid = 10,
                                    .gid = 20,
                                    .nlink = 2,
                                    .size = 5000,
                                    .stored = 513,
                                    .rdev = 0x103,
                                    .atime_ns = 3 * NS_PER_S + 4,
                                    .mtime_ns = -1,
                                    .ctime_ns = -NS_PER_S};

static void attributes_are_converted_unchanged(void **state)
{
    (void)state;
    struct stat stat = attr_to_stat(&file, &(struct attr_view){0});
    assert_int_equal(stat.st_ino, 77);
    assert_int_equal(stat.st_mode, S_IFREG | 04640);
    assert_int_equal(stat.st_uid, 10);
    assert_int_equal(stat.st_gid, 20);
    assert_int_equal(stat.st_nlink, 2);
    assert_int_equal(stat.st_size, 5000);
    assert_int_equal(stat.st_blocks, 2);
    assert_int_equal(stat.st_rdev, 0x103);
    assert_int_equal(stat.st_atim.tv_sec, 3);
    assert_int_equal(stat.st_atim.tv_nsec, 4);
}

static void times_before_1970_have_positive_nanoseconds(void **state)
{
    (void)state;
    struct stat stat = attr_to_stat(&file, &(struct attr_view){0});
    assert_int_equal(stat.st_mtim.tv_sec, -1);
    assert_int_equal(stat.st_mtim.tv_nsec, 999999999);
    assert_int_equal(stat.st_ctim.tv_sec, -1);
    assert_int_equal(stat.st_ctim.tv_nsec, 0);
}

static void options_replace_owner_group_and_permissions_but_not_the_type(void **state)
{
    (void)state;
    struct attr_view view = {true, true, true, 1000, 1001, 027};
    struct stat stat = attr_to_stat(&file, &view);
    assert_int_equal(stat.st_uid, 1000);
    assert_int_equal(stat.st_gid, 1001);
    assert_int_equal(stat.st_mode, S_IFREG | 0750);
}

static void attributes_have_no_timeout_unless_they_are_cacheable(void **state)
{
    (void)state;
    assert_true(attr_timeout(&file, false, 0) == 0);
    assert_true(attr_timeout(&file, true, 0) >= 1e9);
}

static void expiring_inode_is_cached_until_its_expiry(void **state)
{
    (void)state;
    struct kv_attr attr = file;
    attr.expires_ns = 10 * NS_PER_S;
    assert_true(attr_timeout(&attr, true, 8 * NS_PER_S + NS_PER_S / 2) == 1.5);
    assert_true(attr_timeout(&attr, true, 10 * NS_PER_S) == 0);
    assert_true(attr_timeout(&attr, true, 11 * NS_PER_S) == 0);
}

static void setgid_without_group_execute_is_not_cleared(void **state)
{
    (void)state;
    assert_int_equal(kv_mode_without_setid(06755), 0755);
    assert_int_equal(kv_mode_without_setid(06745), 02745);
    assert_int_equal(kv_mode_without_setid(01777), 01777);
}

static void setattr_sends_only_the_valid_fields(void **state)
{
    (void)state;
    struct stat attr = {.st_mode = S_IFREG | 0600,
                        .st_uid = 1,
                        .st_gid = 2,
                        .st_size = 3,
                        .st_atim = {4, 5},
                        .st_mtim = {.tv_sec = -1, .tv_nsec = 999999999}};
    struct kv_request request = setattr_request(9, &attr, FATTR_MODE | FATTR_GID | FATTR_SIZE, false);
    assert_int_equal(request.op, KV_OP_SETATTR);
    assert_int_equal(request.options, KV_OPT_MODE | KV_OPT_GID | KV_OPT_SIZE);
    assert_int_equal(request.inode.kind, KV_REF_ID);
    assert_int_equal(request.inode.id, 9);
    assert_int_equal(request.mode, 0600);
    assert_int_equal(request.gid, 2);
    assert_int_equal(request.size, 3);
    request = setattr_request(9, &attr, FATTR_UID | FATTR_ATIME | FATTR_MTIME, false);
    assert_int_equal(request.options, KV_OPT_UID | KV_OPT_ATIME | KV_OPT_MTIME);
    assert_int_equal(request.atime_ns, 4 * NS_PER_S + 5);
    assert_int_equal(request.mtime_ns, -1);
    assert_int_equal(setattr_request(9, &attr, FATTR_CTIME, false).options, 0);
}

static void setattr_to_now_uses_the_clock_of_the_store(void **state)
{
    (void)state;
    struct stat attr = {0};
    int both = FATTR_ATIME | FATTR_MTIME;
    struct kv_request request = setattr_request(9, &attr, both | FATTR_ATIME_NOW | FATTR_MTIME_NOW, false);
    assert_int_equal(request.options, KV_OPT_ATIME_NOW | KV_OPT_MTIME_NOW);
}

static void setid_bits_are_cleared_on_request_unless_the_mode_is_set(void **state)
{
    (void)state;
    const struct stat attr = {0};
    assert_true(setattr_request(9, &attr, FATTR_UID, true).options & KV_OPT_DROP_SETID);
    /* chown(2) with -1 for both ids, which any user may call */
    assert_false(setattr_request(9, &attr, 0, false).options & KV_OPT_DROP_SETID);
    assert_false(setattr_request(9, &attr, FATTR_SIZE, false).options & KV_OPT_DROP_SETID);
    assert_false(setattr_request(9, &attr, FATTR_MODE | FATTR_UID, true).options & KV_OPT_DROP_SETID);
}

static void mode_owner_and_explicit_times_require_ownership(void **state)
{
    (void)state;
    const int both = FATTR_ATIME | FATTR_MTIME;
    assert_true(setattr_needs_owner(FATTR_MODE));
    assert_true(setattr_needs_owner(FATTR_GID));
    assert_true(setattr_needs_owner(both));
    assert_false(setattr_needs_owner(both | FATTR_ATIME_NOW | FATTR_MTIME_NOW));
    assert_false(setattr_needs_owner(FATTR_SIZE | FATTR_MTIME | FATTR_MTIME_NOW));
    assert_false(setattr_needs_owner(0));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(attributes_are_converted_unchanged),
        cmocka_unit_test(times_before_1970_have_positive_nanoseconds),
        cmocka_unit_test(options_replace_owner_group_and_permissions_but_not_the_type),
        cmocka_unit_test(attributes_have_no_timeout_unless_they_are_cacheable),
        cmocka_unit_test(expiring_inode_is_cached_until_its_expiry),
        cmocka_unit_test(setgid_without_group_execute_is_not_cleared),
        cmocka_unit_test(setattr_sends_only_the_valid_fields),
        cmocka_unit_test(setattr_to_now_uses_the_clock_of_the_store),
        cmocka_unit_test(setid_bits_are_cleared_on_request_unless_the_mode_is_set),
        cmocka_unit_test(mode_owner_and_explicit_times_require_ownership),
    };
    return cmocka_run_group_tests_name("fsd_attr", tests, NULL, NULL);
}
