/* Tests the decisions that depend on the kernel's version. */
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

static void request_timeout_is_set_only_to_override_a_default(void **state)
{
    (void)state;
    struct fuse_init_out reply = {.flags = FUSE_ASYNC_READ, .max_pages = 256};
    const struct kernel_features new = {.has_killpriv_v2 = true}, old = {0};
    uint16_t timeout_s;
    kernel_complete_init(&new, &reply, 0);
    assert_int_equal(reply.flags, FUSE_ASYNC_READ | FUSE_HANDLE_KILLPRIV_V2);
    assert_int_equal(reply.flags2, 0);
    kernel_complete_init(&new, &reply, 60);
    assert_int_equal(reply.flags, FUSE_ASYNC_READ | FUSE_HANDLE_KILLPRIV_V2 | FUSE_INIT_EXT);
    assert_int_equal(reply.flags2, 1 << 10);
    memcpy(&timeout_s, (char *)&reply + 40, sizeof timeout_s);
    assert_int_equal(timeout_s, 65535);
    assert_int_equal(reply.max_pages, 256);
    reply.flags = 0;
    kernel_complete_init(&old, &reply, 0);
    assert_int_equal(reply.flags, FUSE_HANDLE_KILLPRIV);
}

static bool drops_setid(const struct kernel_features *kernel, uint32_t opcode, uint32_t uid, uint32_t flags)
{
    struct {
        struct fuse_in_header header;
        union {
            struct fuse_write_in write;
            struct fuse_setattr_in set;
        };
    } message = {.header = {.opcode = opcode, .uid = uid}};
    if (opcode == FUSE_WRITE)
        message.write.write_flags = flags;
    else
        message.set.valid = flags;
    return kernel_drops_setid(kernel, &message.header);
}

static void setid_bits_follow_the_kernel_flag_or_else_the_caller_uid(void **state)
{
    (void)state;
    const struct kernel_features new =
        kernel_parse_init(&(struct fuse_init_in){.minor = 38, .flags = FUSE_HANDLE_KILLPRIV_V2});
    const struct kernel_features old = kernel_parse_init(&(struct fuse_init_in){.minor = 32});
    assert_true(drops_setid(&new, FUSE_WRITE, 0, FUSE_WRITE_KILL_SUIDGID));
    assert_false(drops_setid(&new, FUSE_WRITE, 1000, 0));
    assert_true(drops_setid(&new, FUSE_SETATTR, 0, FATTR_KILL_SUIDGID));
    assert_false(drops_setid(&new, FUSE_SETATTR, 1000, FATTR_SIZE));
    assert_true(drops_setid(&old, FUSE_WRITE, 1000, 0));
    assert_false(drops_setid(&old, FUSE_WRITE, 0, 0));
    assert_false(drops_setid(&old, FUSE_WRITE, 1000, FUSE_WRITE_CACHE));
    assert_true(drops_setid(&old, FUSE_SETATTR, 1000, FATTR_SIZE));
    assert_true(drops_setid(&old, FUSE_SETATTR, 0, FATTR_UID));
    assert_false(drops_setid(&old, FUSE_SETATTR, 1000, FATTR_MODE));
    assert_false(drops_setid(&old, FUSE_GETATTR, 1000, 0));
}

static void dentries_are_expired_only_if_the_kernel_supports_it(void **state)
{
    (void)state;
    assert_true(kernel_parse_init(&(struct fuse_init_in){.minor = 38}).can_expire_entries);
    assert_false(kernel_parse_init(&(struct fuse_init_in){.minor = 32, .flags2 = ~0u}).can_expire_entries);
    assert_false(kernel_parse_init(&(struct fuse_init_in){.minor = 37, .flags = FUSE_INIT_EXT}).can_expire_entries);
    struct fuse_init_in backported = {.minor = 37, .flags = FUSE_INIT_EXT, .flags2 = 1 << 3};
    assert_true(kernel_parse_init(&backported).can_expire_entries);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(negative_dentries_are_cached_only_if_they_can_be_invalidated),
        cmocka_unit_test(setid_bits_follow_the_kernel_flag_or_else_the_caller_uid),
        cmocka_unit_test(dentries_are_expired_only_if_the_kernel_supports_it),
        cmocka_unit_test(request_timeout_is_set_only_to_override_a_default),
    };
    return cmocka_run_group_tests_name("fsd_kernel", tests, NULL, NULL);
}
