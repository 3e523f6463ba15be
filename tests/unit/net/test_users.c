/* Tests the parser of the users file, and the permissions that its prefixes grant on keys. */
#include "tests/support/authz_fixture.h"

static struct users *parse(const char *text)
{
    struct users *users = NULL;
    struct errmsg errmsg;
    if (users_parse(bytes_of(text), &users, &errmsg) < 0)
        fail_msg("%s", errmsg.text);
    return users;
}

static void file_with_bom_crlf_and_comments_is_parsed(void **state)
{
    (void)state;
    struct users *users = parse("\xef\xbb\xbf# who may what\r\n\r\nzoe\t" ANY_HASH "\tread=a#b  write=/x%20y/ # why\r\n"
                                "  al@example.org " ANY_HASH "\nops " ANY_HASH " admin=/");
    assert_int_equal(users_count(users), 3);
    assert_string_equal(users_at(users, 0)->name, "al@example.org");
    assert_null(users_at(users, 3));
    assert_null(users_find(users, bytes_of("zo")));
    const struct user *zoe = users_find(users, bytes_of("zoe"));
    assert_string_equal(zoe->hash, ANY_HASH);
    assert_int_equal(zoe->permissions.count, 2);
    assert_int_equal(permissions_for_key(&zoe->permissions, bytes_of("a#b")), PERM_READ);
    assert_int_equal(permissions_for_key(&zoe->permissions, bytes_of("x y/z")), PERM_WRITE);
    assert_false(permissions_is_admin(&zoe->permissions));
    assert_true(permissions_is_admin(&users_find(users, bytes_of("ops"))->permissions));
    users_free(users);
    users = parse("");
    assert_null(users_find(users, bytes_of("zoe")));
    assert_null(users_find(NULL, bytes_of("zoe")));
    users_free(users);
}

static void error_names_the_line_and_omits_the_password(void **state)
{
    static const char *const cases[][2] = {
        {"al hunter2 read=a", "not a password hash"},
        {"al $hunter2$ read=a", "not a password hash"},
        {"al:hunter2", "not a user name"},
        {"hunter2", "not a password hash"},
        {"al $6$salt$short", "not a password hash"},
        {"al " ANY_HASH " hunter2", "field 3 is not a permission"},
        {"al " ANY_HASH " read = a", "field 3 is not a permission"},
        {"al " ANY_HASH " monitor hunter2", "field 4 is not a permission"},
        {"al " ANY_HASH " monitor=jobs", "covers the whole store"},
        {"al " ANY_HASH " read=", "is empty"},
        {"al " ANY_HASH " read=a//b", "empty component"},
        {"al " ANY_HASH " read=//", "empty component"},
        {"al " ANY_HASH " read=a/../b", "'..'"},
        {"al " ANY_HASH " read=*/a", "not at its end"},
        {"al " ANY_HASH " read=\u201cjobs\u201d", "typographic quotes"},
        {"al " ANY_HASH " read=/\u201emy files\u201c", "typographic quotes"},
        {"al " ANY_HASH " read=jobs/\u2018a\u2019/*", "typographic quotes"},
        {"al " ANY_HASH " read=\u00abjobs\u00bb", "typographic quotes"},
        {"al " ANY_HASH " read=`jobs`", "typographic quotes"},
        {"al " ANY_HASH " read=l\u2019\u00e9t\u00e9 read=%E2%80%9Ca read=a,b", "'read=a,b' has a quote or a comma"},
        {"al " ANY_HASH " read=a,b", "a separate permission for each prefix"},
        {"al " ANY_HASH " read=a%2", "hexadecimal"},
        {"al " ANY_HASH " read=a%00", "hexadecimal"},
        {"bo " ANY_HASH, "bo is already defined in line 1"},
    };
    (void)state;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        char text[256];
        struct errmsg errmsg;
        struct users *users = NULL;
        snprintf(text, sizeof text, "bo " ANY_HASH "\r\n\r\n%s\n", cases[i][0]);
        assert_int_equal(users_parse(bytes_of(text), &users, &errmsg), -EINVAL);
        if (strncmp(errmsg.text, "line 3: ", 8) != 0 || !strstr(errmsg.text, cases[i][1]) ||
            strstr(errmsg.text, "hunter2") || users)
            fail_msg("%s: %s", cases[i][0], errmsg.text);
    }
}

static void prefix_length_is_limited(void **state)
{
    char text[2 * PREFIX_BYTES_MAX];
    struct errmsg errmsg;
    struct users *users = NULL;
    (void)state;
    sprintf(text, "al " ANY_HASH " read=%0200d/%0200d/%0*d", 1, 2, PREFIX_BYTES_MAX - 402, 3);
    users_free(parse(text));
    strcat(text, "x");
    assert_int_equal(users_parse(bytes_of(text), &users, &errmsg), -EINVAL);
    assert_non_null(strstr(errmsg.text, "longer than 512 bytes"));
}

static void prefix_matches_whole_components_unless_it_ends_with_a_star(void **state)
{
    static const struct {
        const char *key;
        enum permission permission;
    } cases[] = {
        {"", PERM_TRAVERSE}, {"jobs", PERM_READ},      {"jobs/1", PERM_READ},  {"jobs2", PERM_NONE},
        {"job", PERM_NONE},  {"jobs/new", PERM_WRITE}, {"s:", PERM_WRITE},     {"s:1/x", PERM_WRITE},
        {"s", PERM_NONE},    {"a", PERM_TRAVERSE},     {"a/b", PERM_TRAVERSE}, {"a/b/c", PERM_ADMIN},
        {"a/bc", PERM_NONE}, {"a/x", PERM_NONE},       {"star*", PERM_READ},   {"stars", PERM_NONE},
    };
    (void)state;
    struct users *users = parse("u " ANY_HASH " write=jobs/new read=jobs write=s:* admin=a/b/* read=star%2A\n"
                                "v " ANY_HASH " admin=*");
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++)
        if (permissions_for_key(&users_at(users, 0)->permissions, bytes_of(cases[i].key)) != cases[i].permission)
            fail_msg("'%s'", cases[i].key);
    assert_int_equal(permissions_for_key(&users_at(users, 1)->permissions, bytes_of("x")), PERM_ADMIN);
    assert_false(permissions_is_admin(&users_at(users, 1)->permissions));
    users_free(users);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(file_with_bom_crlf_and_comments_is_parsed),
        cmocka_unit_test(error_names_the_line_and_omits_the_password),
        cmocka_unit_test(prefix_matches_whole_components_unless_it_ends_with_a_star),
        cmocka_unit_test(prefix_length_is_limited),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
