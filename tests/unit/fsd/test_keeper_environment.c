/* Which paths a successor's environment loses. tests/mount/faults/restart_environment.bats restarts a real daemon. */
#include "fsd/keeper/keeper_environment.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

/* The host must have no symlink at this path. */
#define MOUNT "/kvfs-test/mnt"

static void assert_filtered_at(const char *mountpoint, const char *variable, const char *expected)
{
    struct mountpoint_set mounts = {0};
    char *environment[] = {strdup(variable), NULL};
    assert_int_equal(buf_append(&mounts.paths, mountpoint, strlen(mountpoint) + 1), 0);

    keeper_environment_filter(environment, &mounts);
    assert_string_equal(environment[0], expected);

    free(environment[0]);
    mountpoint_set_close(&mounts);
}

static void assert_filtered(const char *variable, const char *expected)
{
    assert_filtered_at(MOUNT, variable, expected);
}

static void assert_kept(const char *variable) { assert_filtered(variable, variable); }

static void a_library_path_loses_only_the_directories_in_the_mount(void **state)
{
    (void)state;
    assert_filtered("LD_LIBRARY_PATH=" MOUNT "/lib:/kvfs-test/a::" MOUNT ";" MOUNT "2:" MOUNT " old:" MOUNT
                    "/../lib:" MOUNT "/last",
                    "LD_LIBRARY_PATH=/kvfs-test/a::" MOUNT "2:" MOUNT " old");
}

static void spaces_separate_preloaded_libraries(void **state)
{
    (void)state;
    assert_filtered("LD_PRELOAD=" MOUNT "/a.so libextra.so " MOUNT "/b.so", "LD_PRELOAD=libextra.so");
}

static void every_variable_loses_its_paths_but_those_of_kvfs(void **state)
{
    static const char *const names[] = {"HOME",       "TMPDIR",       "TZDIR",         "NLSPATH",
                                        "GCONV_PATH", "OPENSSL_CONF", "SSL_CERT_FILE", "GNUTLS_SYSTEM_PRIORITY_FILE"};
    (void)state;
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++) {
        char variable[64], expected[64];
        snprintf(variable, sizeof variable, "%s=" MOUNT "/path", names[i]);
        snprintf(expected, sizeof expected, "%s=", names[i]);
        assert_filtered(variable, expected);
    }

    assert_filtered("TZ=:" MOUNT "/zone", "TZ=");
    assert_kept("KV_ADDRESS_CACHE=" MOUNT "/addresses");
    assert_kept("OTHER=:a b;c:");
}

static void a_list_that_is_longer_than_any_path_keeps_its_other_directories(void **state)
{
    char expected[2 * PATH_MAX] = "NLSPATH=/kvfs-test/first", variable[3 * PATH_MAX];
    (void)state;
    while (strlen(expected) < PATH_MAX + 100)
        strcat(expected, ":/kvfs-test/directory");
    snprintf(variable, sizeof variable, "%s:" MOUNT, expected);

    assert_filtered(variable, expected);
}

static void relative_paths_start_at_the_root(void **state)
{
    (void)state;
    assert_filtered("LD_LIBRARY_PATH=.:kvfs-test/mnt/lib:.." MOUNT ":", "LD_LIBRARY_PATH=.:");
}

static void a_mount_point_may_contain_a_space_and_a_colon(void **state)
{
    (void)state;
    assert_filtered_at("/kvfs-test/a b:c", "TZ=/kvfs-test/a b:c/zone", "TZ=");
}

static void a_symlink_into_the_mount_counts_and_a_loop_does_not(void **state)
{
    char dir[] = "/tmp/kvfs-environment-XXXXXX", link[64], variable[128];
    (void)state;
    assert_non_null(mkdtemp(dir));
    snprintf(link, sizeof link, "%s/link", dir);
    snprintf(variable, sizeof variable, "NLSPATH=%s/lib", link);

    assert_int_equal(symlink(MOUNT "/software", link), 0);
    assert_filtered(variable, "NLSPATH=");
    assert_int_equal(unlink(link), 0);

    assert_int_equal(symlink("link", link), 0);
    assert_kept(variable);
    assert_int_equal(unlink(link), 0);
    assert_int_equal(rmdir(dir), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_library_path_loses_only_the_directories_in_the_mount),
        cmocka_unit_test(spaces_separate_preloaded_libraries),
        cmocka_unit_test(every_variable_loses_its_paths_but_those_of_kvfs),
        cmocka_unit_test(a_list_that_is_longer_than_any_path_keeps_its_other_directories),
        cmocka_unit_test(relative_paths_start_at_the_root),
        cmocka_unit_test(a_mount_point_may_contain_a_space_and_a_colon),
        cmocka_unit_test(a_symlink_into_the_mount_counts_and_a_loop_does_not),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
