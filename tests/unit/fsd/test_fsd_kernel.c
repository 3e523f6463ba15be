/* Tests the decisions that depend on the kernel's version. */
#include "fsd/fuse/kernel_init.h"
#include "fsd/host/kernel.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

static void negative_dentries_are_cached_only_if_they_can_be_invalidated(void **state)
{
    (void)state;
    static const char *const drop[] = {
        "4.18.0-553.el8_10.x86_64", "5.10.0-32-amd64", "6.1.0-41-amd64", "6.18.44", "7.2.0-rc1", "7.10.3", "10.0"};
    static const char *const keep[] = {"6.19.0-rc1", "6.19.12-200.fc43.x86_64", "7.0.3", "7.1.9", "", "unknown"};
    for (size_t i = 0; i < sizeof drop / sizeof drop[0]; i++)
        assert_true(kernel_invalidates_negative(drop[i]));
    for (size_t i = 0; i < sizeof keep / sizeof keep[0]; i++)
        assert_false(kernel_invalidates_negative(keep[i]));
}

static void reads_count_as_limited_after_6_18(void **state)
{
    (void)state;
    assert_false(kernel_limits_read_to_first_size("6.1.0-41-amd64"));
    assert_false(kernel_limits_read_to_first_size("6.18.44"));
    assert_true(kernel_limits_read_to_first_size("6.19.0-rc1"));
    assert_true(kernel_limits_read_to_first_size("7.3.0"));
    assert_true(kernel_limits_read_to_first_size("unknown"));
}

static void request_timeout_is_set_only_to_override_a_default(void **state)
{
    (void)state;
    const struct abi_init_in init = {.minor = 43, .flags = ~0u, .flags2 = ~0u};
    struct kernel_settings settings = {.page_bytes = 4096};
    assert_int_equal(kernel_init_reply(&init, &settings, 0).flags2, 0);
    settings.has_default_timeout = true;
    struct abi_init_out reply = kernel_init_reply(&init, &settings, 0);
    assert_int_equal(reply.flags,
                     FUSE_BIG_WRITES | FUSE_MAX_PAGES | FUSE_HANDLE_KILLPRIV_V2 | FUSE_SETXATTR_EXT | FUSE_INIT_EXT);
    assert_int_equal(reply.flags2, 1 << 10);
    assert_int_equal(offsetof(struct abi_init_out, request_timeout), 40);
    assert_int_equal(reply.request_timeout, 65535);
}

static void only_offered_features_are_enabled(void **state)
{
    (void)state;
    const struct abi_init_in init = {.minor = 32, .flags = FUSE_ASYNC_READ | FUSE_HANDLE_KILLPRIV | FUSE_POSIX_LOCKS};
    const struct kernel_settings settings = {.page_bytes = 4096};
    struct abi_init_out reply = kernel_init_reply(&init, &settings, FUSE_ASYNC_READ | FUSE_CACHE_SYMLINKS);
    assert_int_equal(reply.flags, FUSE_ASYNC_READ | FUSE_HANDLE_KILLPRIV);
}

static void request_size_is_independent_of_the_page_size(void **state)
{
    (void)state;
    const struct abi_init_in init = {.minor = 38, .flags = FUSE_MAX_PAGES};
    assert_int_equal(kernel_init_reply(&init, &(struct kernel_settings){.page_bytes = 4096}, 0).max_pages, 256);
    assert_int_equal(kernel_init_reply(&init, &(struct kernel_settings){.page_bytes = 65536}, 0).max_pages, 16);
}

static void dentries_are_expired_only_if_the_kernel_supports_it(void **state)
{
    (void)state;
    assert_true(kernel_init_features(&(struct abi_init_in){.minor = 38}).can_expire_entries);
    assert_false(kernel_init_features(&(struct abi_init_in){.minor = 32, .flags2 = ~0u}).can_expire_entries);
    assert_false(kernel_init_features(&(struct abi_init_in){.minor = 37, .flags = FUSE_INIT_EXT}).can_expire_entries);
    struct abi_init_in backported = {.minor = 37, .flags = FUSE_INIT_EXT, .flags2 = 1 << 3};
    assert_true(kernel_init_features(&backported).can_expire_entries);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(negative_dentries_are_cached_only_if_they_can_be_invalidated),
        cmocka_unit_test(only_offered_features_are_enabled),
        cmocka_unit_test(request_size_is_independent_of_the_page_size),
        cmocka_unit_test(dentries_are_expired_only_if_the_kernel_supports_it),
        cmocka_unit_test(reads_count_as_limited_after_6_18),
        cmocka_unit_test(request_timeout_is_set_only_to_override_a_default),
    };
    return cmocka_run_group_tests_name("fsd_kernel", tests, NULL, NULL);
}
