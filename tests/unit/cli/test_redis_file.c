/* The damage to an append-only directory that a Redis server would not report. tests/redis_mount/import_file.bats
 * imports real files. */
#include "kvcore/cli/copy/redis_file.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <errno.h>
#include <ftw.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

#define MANIFEST       "source/appendonly.aof.manifest"
#define BASE           "source/appendonly.aof.1.base.rdb"
#define INCREMENT      "source/appendonly.aof.1.incr.aof"
#define BASE_LINE      "file appendonly.aof.1.base.rdb seq 1 type b\n"
#define INCREMENT_LINE "file appendonly.aof.1.incr.aof seq 1 type i\n"

static char top[PATH_MAX];
static struct errmsg errmsg;

static void write_file(const char *path, const char *text)
{
    FILE *file = fopen(path, "w");
    assert_non_null(file);
    fputs(text, file);
    assert_int_equal(fclose(file), 0);
}

static int setup(void **state)
{
    (void)state;
    snprintf(top, sizeof top, "%s/redis-file.XXXXXX", getenv("TMPDIR") ? getenv("TMPDIR") : "/tmp");
    if (!mkdtemp(top) || chdir(top) < 0 || mkdir("source", 0700) < 0)
        return -1;

    write_file(MANIFEST, BASE_LINE INCREMENT_LINE);
    write_file(BASE, "REDIS0010");
    write_file(INCREMENT, "*2\r\n$3\r\ndel\r\n$1\r\nk\r\n");
    return 0;
}

static int remove_entry(const char *path, const struct stat *status, int type, struct FTW *position)
{
    (void)status, (void)type, (void)position;
    return remove(path);
}

static int teardown(void **state)
{
    (void)state;
    return chdir("/") < 0 ? -1 : nftw(top, remove_entry, 4, FTW_DEPTH | FTW_PHYS);
}

/* Takes the steps of kv import before it starts a server. */
static int stage(const char *path)
{
    struct redis_file file;
    int rc = redis_file_identify(path, &file, &errmsg);
    assert_int_not_equal(rc, 0);
    return rc < 0 ? rc : redis_file_stage(&file, top, &errmsg);
}

static void assert_rejected(const char *path, const char *reason)
{
    assert_int_equal(stage(path), -EINVAL);
    if (!strstr(errmsg.text, reason))
        fail_msg("'%s' lacks '%s'", errmsg.text, reason);
}

static void an_intact_directory_is_accepted(void **state)
{
    (void)state;
    assert_int_equal(stage("source"), 0);
}

static void one_part_of_a_directory_is_rejected(void **state)
{
    (void)state;
    assert_rejected(BASE, "only one part");
    assert_rejected(INCREMENT, "only one part");
}

static void a_base_file_is_accepted_alone_only_if_no_incremental_file_is_beside_it(void **state)
{
    (void)state;
    assert_int_equal(unlink(MANIFEST), 0);
    assert_rejected(BASE, "only one part");

    assert_int_equal(unlink(INCREMENT), 0);
    assert_int_equal(stage(BASE), 0);
}

static void an_empty_base_file_is_rejected(void **state)
{
    (void)state;
    write_file(BASE, "");
    assert_rejected("source", "base.rdb is empty");
}

static void a_missing_manifest_is_rejected(void **state)
{
    (void)state;
    assert_int_equal(unlink(MANIFEST), 0);
    assert_rejected("source", "manifest of this append-only directory is missing");
}

static void an_empty_manifest_is_rejected(void **state)
{
    (void)state;
    write_file(MANIFEST, "");
    assert_rejected("source", "manifest is empty");
}

static void a_manifest_that_omits_the_incremental_file_is_rejected(void **state)
{
    (void)state;
    write_file(MANIFEST, BASE_LINE);
    assert_rejected("source", "manifest does not list appendonly.aof.1.incr.aof");
}

static void a_manifest_that_omits_the_base_file_is_rejected(void **state)
{
    (void)state;
    write_file(MANIFEST, INCREMENT_LINE);
    assert_rejected("source", "manifest does not list appendonly.aof.1.base.rdb");
}

static void a_directory_without_a_base_file_is_rejected(void **state)
{
    (void)state;
    write_file(MANIFEST, INCREMENT_LINE);
    assert_int_equal(unlink(BASE), 0);
    assert_rejected("source", "manifest lists no base file");
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(an_intact_directory_is_accepted),
        TEST(one_part_of_a_directory_is_rejected),
        TEST(a_base_file_is_accepted_alone_only_if_no_incremental_file_is_beside_it),
        TEST(an_empty_base_file_is_rejected),
        TEST(a_missing_manifest_is_rejected),
        TEST(an_empty_manifest_is_rejected),
        TEST(a_manifest_that_omits_the_incremental_file_is_rejected),
        TEST(a_manifest_that_omits_the_base_file_is_rejected),
        TEST(a_directory_without_a_base_file_is_rejected),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
