#include "kvcore/resp/glob.h"
#include "tests/support/rng.h"

#include <fnmatch.h>

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define BYTES(literal) bytes_make(literal, sizeof(literal) - 1)

static bool matches(const char *pattern, const char *text)
{
    struct resp_glob glob;
    assert_int_equal(resp_glob_compile(&glob, bytes_of(pattern)), 0);
    return resp_glob_match(&glob, bytes_of(text));
}

static void irregular_patterns_match_as_in_redis(void **state)
{
    (void)state;
    assert_true(matches("[c-a]", "b"));
    assert_true(matches("x[ab", "xb"));
    assert_true(matches("[\\]]", "]"));
    assert_true(matches("[^]", "a"));
    assert_true(matches("a\\", "a\\"));
    assert_true(matches("", ""));
    assert_false(matches("[]", "a"));
    assert_false(matches("[!a]", "b"));
}

static void random_patterns_match_as_with_fnmatch(void **state)
{
    (void)state;
    static const char *const elements[][2] = {{"a", "a"},    {"b", "b"},   {"/", "/"},  {"?", "b"}, {"[a-b]", "a"},
                                              {"[^a]", "/"}, {"\\*", "*"}, {"*", "ab"}, {"*", ""}};
    struct rng rng = rng_start(__func__);
    for (int round = 0; round < 3000; round++) {
        char pattern[1024] = "", text[512] = "";
        for (uint64_t count = rng_below(&rng, round % 10 ? 8 : 200); count > 0; count--) {
            const char *const *element = elements[rng_below(&rng, count < 8 ? 9 : 7)];
            strcat(pattern, element[0]);
            strcat(text, element[1]);
        }
        assert_true(matches(pattern, text));
        if (text[0])
            text[rng_below(&rng, strlen(text))] = "ab/"[rng_below(&rng, 4)];
        if (matches(pattern, text) != (fnmatch(pattern, text, 0) == 0))
            fail_msg("%s on %s", pattern, text);
    }
}

static void the_longest_pattern_needs_no_backtracking(void **state)
{
    (void)state;
    static char pattern[RESP_PATTERN_BYTES_MAX + 2], text[KEY_BYTES_MAX + 1];
    memset(text, 'a', KEY_BYTES_MAX);
    for (size_t i = 0; i < RESP_PATTERN_BYTES_MAX; i++)
        pattern[i] = "*a"[i % 2];
    assert_true(matches(pattern, text));
    pattern[RESP_PATTERN_BYTES_MAX - 1] = 'b';
    assert_false(matches(pattern, text));
    pattern[RESP_PATTERN_BYTES_MAX] = '*';
    struct resp_glob glob;
    assert_int_equal(resp_glob_compile(&glob, bytes_of(pattern)), -E2BIG);
    assert_true(matches(text, text)); /* a literal prefix does not count */
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(irregular_patterns_match_as_in_redis),
        cmocka_unit_test(random_patterns_match_as_with_fnmatch),
        cmocka_unit_test(the_longest_pattern_needs_no_backtracking),
    };
    return cmocka_run_group_tests_name("resp_glob", tests, NULL, NULL);
}
