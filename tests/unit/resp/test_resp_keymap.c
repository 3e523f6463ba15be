#include "tests/support/keymap_check.h"
#include "tests/support/rng.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define BYTES(literal) bytes_make(literal, sizeof(literal) - 1)

static void expect_path(struct bytes key, unsigned db, const char *expected)
{
    char space[KEY_BYTES_MAX];
    struct bytes path;
    assert_int_equal(resp_key_to_path(key, db, space, &path), 0);
    if (!bytes_equal(path, bytes_of(expected)))
        fail_msg("%.*s instead of %s", (int)path.len, path.data, expected);
    keymap_check_key(key, db);
}

static void legal_paths_are_their_own_keys(void **state)
{
    (void)state;
    const char *keys[] = {"a/b", ":1:x",   "x=%20", "%zz",     "%25",    "%-x",
                          "%+x", "%a%2Fb", "...",   "a/.kvfs", "a/@db1", "@db16"};
    for (size_t i = 0; i < sizeof keys / sizeof keys[0]; i++)
        expect_path(bytes_of(keys[i]), 0, keys[i]);
}

static void reserved_parts_and_their_escaped_forms_are_escaped(void **state)
{
    (void)state;
    expect_path(BYTES(""), 0, "%");
    expect_path(BYTES("/view//users/"), 0, "%/view/%/users/%");
    expect_path(BYTES("./../@value"), 0, "%./%../%@value");
    expect_path(BYTES("a\0%"), 0, "%a%00%25");
    expect_path(BYTES(".kvfs/a"), 0, "%.kvfs/a");
    expect_path(BYTES("@db1/a"), 0, "%@db1/a");
    expect_path(BYTES("%"), 0, "%%25");
    expect_path(BYTES("%%25"), 0, "%%25%2525");
    expect_path(BYTES("%.kvfs/%.kvfs"), 0, "%%25.kvfs/%.kvfs");
    expect_path(BYTES(".kvfs"), 15, "@db15/.kvfs");
}

/* The test for plain keys examines several bytes at a time. */
static void a_reserved_part_is_found_at_any_offset(void **state)
{
    (void)state;
    const struct bytes parts[] = {BYTES(""), BYTES("."), BYTES("@value"), BYTES("%"), BYTES("a\0")};
    for (size_t i = 0; i < sizeof parts / sizeof parts[0]; i++)
        for (size_t before = 1; before < 20; before++)
            for (size_t after = 0; after < 20; after++) {
                char key[64], space[KEY_BYTES_MAX];
                struct bytes path;
                memset(key, 'x', sizeof key);
                key[before] = '/';
                *(char *)mempcpy(key + before + 1, parts[i].data, parts[i].len) = '/';
                size_t len = before + 1 + parts[i].len + (after ? 1 + after : 0);
                assert_int_equal(resp_key_to_path(bytes_make(key, len), 0, space, &path), 0);
                assert_true(path.len > len && path.data[before + 1] == '%');
            }
}

static void a_long_part_becomes_directories(void **state)
{
    (void)state;
    char key[KEY_BYTES_MAX], expected[600];
    memset(key, 'x', sizeof key);
    snprintf(expected, sizeof expected, "%.255s", key);
    expect_path(bytes_make(key, 255), 0, expected);
    snprintf(expected, sizeof expected, "%%+%.253s/%%-xxx", key);
    expect_path(bytes_make(key, 256), 0, expected);
    snprintf(expected, sizeof expected, "%%+%.253s/%%-%.253s", key, key);
    expect_path(bytes_make(key, 506), 0, expected);

    char space[KEY_BYTES_MAX];
    struct bytes path;
    assert_int_equal(resp_key_to_path(bytes_make(key, 8089), 0, space, &path), 0);
    assert_int_equal(path.len, RESP_PATH_BYTES_MAX);
    assert_int_equal(resp_key_to_path(bytes_make(key, 8090), 0, space, &path), -ENAMETOOLONG);
}

static void paths_that_the_mapping_never_produces_are_not_keys(void **state)
{
    (void)state;
    char unfinished[256] = "%+", needless[260], space[KEY_BYTES_MAX];
    memset(unfinished + 2, 'x', 253);
    snprintf(needless, sizeof needless, "%s/%%-x", unfinished);
    const char *paths[] = {"", "@value", "@db1", "@db1/@value", "a/@value/b", "a//b", ".kvfs", unfinished, needless};
    for (size_t i = 0; i < sizeof paths / sizeof paths[0]; i++)
        assert_false(resp_path_to_key(bytes_of(paths[i]), space, &(unsigned){0}, &(struct bytes){0}));
}

static void another_separator_escapes_slashes(void **state)
{
    (void)state;
    char space[KEY_BYTES_MAX];
    struct bytes path;
    assert_int_equal(resp_key_to_path_split(BYTES(":1:a/b:c"), BYTES(":"), space, &path), 0);
    assert_true(bytes_equal(path, BYTES("%/1/%a%2Fb/c")));
    assert_false(resp_path_to_key_split(BYTES("a:b"), BYTES(":"), space, &path));
}

static void a_separator_has_any_length(void **state)
{
    (void)state;
    char space[KEY_BYTES_MAX], key_space[KEY_BYTES_MAX], deep[KEY_BYTES_MAX / 2 + 1];
    struct bytes path, key;
    assert_int_equal(resp_key_to_path_split(BYTES("a:b:::c::"), BYTES("::"), space, &path), 0);
    assert_true(bytes_equal(path, BYTES("a:b/:c/%")));
    assert_true(resp_path_to_key_split(path, BYTES("::"), key_space, &key));
    assert_true(bytes_equal(key, BYTES("a:b:::c::")));
    assert_false(resp_path_to_key_split(BYTES("a:/b"), BYTES("::"), key_space, &key));

    assert_int_equal(resp_key_to_path_split(BYTES("a/b"), BYTES(""), space, &path), 0);
    assert_true(bytes_equal(path, BYTES("%a%2Fb")));
    assert_false(resp_path_to_key_split(BYTES("a/b"), BYTES(""), key_space, &key));

    for (size_t i = 0; i < sizeof deep; i++)
        deep[i] = i % 2 ? '/' : 'a';
    assert_false(resp_path_to_key_split(bytes_make(deep, sizeof deep), BYTES("--------"), key_space, &key));
}

static void random_keys_and_paths_map_back(void **state)
{
    (void)state;
    static const char *const pieces[] = {"/",  "/",  "/", "%", "%", "%25", "25",     "%00",  "%2F",
                                         "%+", "%-", ".", ":", "a", "",    "@value", "@db1", ".kvfs"};
    struct rng rng = rng_start(__func__);
    for (int round = 0; round < 10000; round++) {
        char text[4096];
        size_t len = 0;
        for (uint64_t count = rng_below(&rng, 9); count > 0; count--) {
            const char *piece = pieces[rng_below(&rng, sizeof pieces / sizeof pieces[0])];
            size_t run = rng_below(&rng, 8) == 0 ? 248 + rng_below(&rng, 8) : 0;
            strcpy(text + len, piece);
            len += piece[0] ? strlen(piece) : 1;
            memset(text + len, 'x', run);
            len += run;
        }
        keymap_check_key(bytes_make(text, len), rng_below(&rng, 2));
        keymap_check_path(bytes_make(text, len));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(legal_paths_are_their_own_keys),
        cmocka_unit_test(reserved_parts_and_their_escaped_forms_are_escaped),
        cmocka_unit_test(a_reserved_part_is_found_at_any_offset),
        cmocka_unit_test(a_long_part_becomes_directories),
        cmocka_unit_test(paths_that_the_mapping_never_produces_are_not_keys),
        cmocka_unit_test(another_separator_escapes_slashes),
        cmocka_unit_test(a_separator_has_any_length),
        cmocka_unit_test(random_keys_and_paths_map_back),
    };
    return cmocka_run_group_tests_name("resp_keymap", tests, NULL, NULL);
}
