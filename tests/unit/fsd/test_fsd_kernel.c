/* Tests the decisions that depend on the kernel's version. */
#include "fsd/host/kernel.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <string.h>

#include <cmocka.h>

static void missing_names_are_kept_only_where_a_notice_drops_them(void **state)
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

static void limit_for_answers_is_asked_for_only_to_replace_a_shorter_one(void **state)
{
    (void)state;
    struct fuse_init_out answer = {.flags = FUSE_ASYNC_READ, .max_pages = 256};
    const struct kernel_features new = {.has_killpriv_v2 = true}, old = {0};
    uint16_t timeout_s;
    kernel_complete_init(&new, &answer, 0);
    assert_int_equal(answer.flags, FUSE_ASYNC_READ | FUSE_HANDLE_KILLPRIV_V2);
    assert_int_equal(answer.flags2, 0);
    kernel_complete_init(&new, &answer, 60);
    assert_int_equal(answer.flags, FUSE_ASYNC_READ | FUSE_HANDLE_KILLPRIV_V2 | FUSE_INIT_EXT);
    assert_int_equal(answer.flags2, 1 << 10);
    memcpy(&timeout_s, (char *)&answer + 40, sizeof timeout_s);
    assert_int_equal(timeout_s, 65535);
    assert_int_equal(answer.max_pages, 256);
    answer.flags = 0;
    kernel_complete_init(&old, &answer, 0);
    assert_int_equal(answer.flags, FUSE_HANDLE_KILLPRIV);
}

static bool drops(const struct kernel_features *kernel, uint32_t opcode, uint32_t uid, uint32_t flags)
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

static void set_id_bits_go_as_the_kernel_says_or_by_who_asks_where_it_does_not(void **state)
{
    (void)state;
    const struct kernel_features new =
        kernel_parse_init(&(struct fuse_init_in){.minor = 38, .flags = FUSE_HANDLE_KILLPRIV_V2});
    const struct kernel_features old = kernel_parse_init(&(struct fuse_init_in){.minor = 32});
    assert_true(drops(&new, FUSE_WRITE, 0, FUSE_WRITE_KILL_SUIDGID));
    assert_false(drops(&new, FUSE_WRITE, 1000, 0));
    assert_true(drops(&new, FUSE_SETATTR, 0, FATTR_KILL_SUIDGID));
    assert_false(drops(&new, FUSE_SETATTR, 1000, FATTR_SIZE));
    assert_true(drops(&old, FUSE_WRITE, 1000, 0));
    assert_false(drops(&old, FUSE_WRITE, 0, 0));
    assert_false(drops(&old, FUSE_WRITE, 1000, FUSE_WRITE_CACHE));
    assert_true(drops(&old, FUSE_SETATTR, 1000, FATTR_SIZE));
    assert_true(drops(&old, FUSE_SETATTR, 0, FATTR_UID));
    assert_false(drops(&old, FUSE_SETATTR, 1000, FATTR_MODE));
    assert_false(drops(&old, FUSE_GETATTR, 1000, 0));
}

static void names_are_expired_only_where_that_does_not_drop_them(void **state)
{
    (void)state;
    assert_true(kernel_parse_init(&(struct fuse_init_in){.minor = 38}).can_expire_entries);
    assert_false(kernel_parse_init(&(struct fuse_init_in){.minor = 32, .flags2 = ~0u}).can_expire_entries);
    assert_false(kernel_parse_init(&(struct fuse_init_in){.minor = 37, .flags = FUSE_INIT_EXT}).can_expire_entries);
    struct fuse_init_in mended = {.minor = 37, .flags = FUSE_INIT_EXT, .flags2 = 1 << 3};
    assert_true(kernel_parse_init(&mended).can_expire_entries);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(missing_names_are_kept_only_where_a_notice_drops_them),
        cmocka_unit_test(set_id_bits_go_as_the_kernel_says_or_by_who_asks_where_it_does_not),
        cmocka_unit_test(names_are_expired_only_where_that_does_not_drop_them),
        cmocka_unit_test(limit_for_answers_is_asked_for_only_to_replace_a_shorter_one),
    };
    return cmocka_run_group_tests_name("fsd_kernel", tests, NULL, NULL);
}
