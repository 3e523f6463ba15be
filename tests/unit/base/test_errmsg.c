#include "kvcore/base/errmsg.h"

#include <errno.h>
#include <setjmp.h>
#include <stdint.h>

#include <cmocka.h>

static void set_accepts_its_own_text_as_an_argument(void **state)
{
    (void)state;
    struct errmsg errmsg;
    assert_int_equal(errmsg_set(&errmsg, -EINVAL, "line %d", 3), -EINVAL);
    errmsg_set(&errmsg, -EINVAL, "kv.conf: %s", errmsg.text);
    errmsg_append(&errmsg, ": %s", "bad value");
    assert_string_equal(errmsg.text, "kv.conf: line 3: bad value");
    assert_int_equal(errmsg_set(NULL, -EIO, "ignored"), -EIO);
}

static void long_text_is_truncated(void **state)
{
    (void)state;
    struct errmsg errmsg;
    char text[4];
    errmsg_set(&errmsg, -EIO, "%-*s", ERRMSG_BYTES - 2, "abcdef");
    errmsg_append(&errmsg, "xyz");
    errmsg_append(&errmsg, "more");
    assert_string_equal(errmsg.text + ERRMSG_BYTES - 2, "x");
    errmsg_copy(&errmsg, text, sizeof text);
    assert_string_equal(text, "abc");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(set_accepts_its_own_text_as_an_argument),
        cmocka_unit_test(long_text_is_truncated),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
