/* Tests the removal of the duplicate extended attributes that libarchive returns. */
#include "kvcore/cli/copy/archive_xattrs.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

/* Deduplicates the '|'-separated names, and expects exactly those before the "||" to remain. */
static void expect_dedup(const char *names)
{
    struct item_xattr xattrs[16];
    size_t count = 0, wanted = 0;
    struct bytes left[16];
    for (const char *name = names; *name; name += strcspn(name, "|") + (strchr(name, '|') != NULL)) {
        if (*name == '|') {
            wanted = count;
            continue;
        }
        left[count] = bytes_make(name, strcspn(name, "|"));
        xattrs[count].name = left[count];
        count++;
    }
    assert_int_equal(archive_xattrs_dedup(xattrs, count), wanted);
    for (size_t i = 0; i < wanted; i++) {
        size_t same = 0;
        for (size_t at = 0; at < wanted; at++)
            same += bytes_equal(xattrs[at].name, left[i]);
        assert_int_equal(same, 1);
    }
}

static void duplicate_with_an_encoded_name_is_removed(void **state)
{
    (void)state;
    expect_dedup("user.a||user.a");
    expect_dedup("user.a b||user.a%20b");
    expect_dedup("user.p=q|user.h\xc3\xbc||user.h%C3%BC|user.p%3Dq");
}

static void name_that_only_looks_encoded_is_kept(void **state)
{
    (void)state;
    expect_dedup("user.a b|user.a%20b||user.a%20b|user.a%2520b");
    expect_dedup("user.a%20b||user.a%2520b");
    expect_dedup("user.a%20b|user.b||"); /* tar writes each attribute only once */
    expect_dedup("user.a b|user.a%20b||user.a b|user.a%20b");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(duplicate_with_an_encoded_name_is_removed),
        cmocka_unit_test(name_that_only_looks_encoded_is_kept),
    };
    return cmocka_run_group_tests_name("archive_xattrs", tests, NULL, NULL);
}
