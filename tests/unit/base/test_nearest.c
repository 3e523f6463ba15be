#include "kvcore/text/nearest.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static const char *suggest(const char *word)
{
    static const char *const names[] = {"get", "set", "ls", "watch", "allow_other", "maxmemory", "maxmemory-policy"};
    struct nearest nearest = {.word = word};
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
        nearest_consider(&nearest, names[i]);
    return nearest.name ? nearest.name : "none";
}

static void typing_errors_get_the_nearest_name(void **state)
{
    (void)state;
    assert_string_equal(suggest("GET"), "get");
    assert_string_equal(suggest("ste"), "set");
    assert_string_equal(suggest("wach"), "watch");
    assert_string_equal(suggest("allow-other"), "allow_other");
    assert_string_equal(suggest("allow"), "allow_other");
    assert_string_equal(suggest("maxmemory_policy=allkeys-lru"), "maxmemory-policy");
}

static void unrelated_words_get_no_name(void **state)
{
    (void)state;
    assert_string_equal(suggest(""), "none");
    assert_string_equal(suggest("ps"), "none");
    assert_string_equal(suggest("frobnicate"), "none");
    assert_string_equal(suggest("maxmemory-policy-maxmemory-policy-maxmemory-policy-maxmemory-policy"), "none");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(typing_errors_get_the_nearest_name),
        cmocka_unit_test(unrelated_words_get_no_name),
    };
    return cmocka_run_group_tests_name("nearest", tests, NULL, NULL);
}
