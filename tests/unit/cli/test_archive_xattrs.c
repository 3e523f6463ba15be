/* Tests which of the attributes that libarchive reports an archive's entry really has. */
#include "kvcore/cli/copy/archive_xattrs.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

/* Names with a '|' between them; as many are left as stand before the "||". */
static void expect(const char *names)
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

static void a_twin_with_an_encoded_name_goes(void **state)
{
    (void)state;
    expect("user.a||user.a");
    expect("user.a b||user.a%20b");
    expect("user.p=q|user.h\xc3\xbc||user.h%C3%BC|user.p%3Dq");
}

static void a_name_that_looks_encoded_stays(void **state)
{
    (void)state;
    expect("user.a b|user.a%20b||user.a%20b|user.a%2520b");
    expect("user.a%20b||user.a%2520b");
    expect("user.a%20b|user.b||"); /* written by tar, once */
    expect("user.a b|user.a%20b||user.a b|user.a%20b");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_twin_with_an_encoded_name_goes),
        cmocka_unit_test(a_name_that_looks_encoded_stays),
    };
    return cmocka_run_group_tests_name("archive_xattrs", tests, NULL, NULL);
}
