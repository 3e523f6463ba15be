#include "kvcore/cli/common/rows.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include <unistd.h>

static void expect_table(const struct rows *rows, const char *expected)
{
    char text[256] = "";
    int saved = dup(STDOUT_FILENO), ends[2];
    assert_int_equal(pipe(ends), 0);
    fflush(stdout);
    dup2(ends[1], STDOUT_FILENO);
    rows_print(rows);
    fflush(stdout);
    dup2(saved, STDOUT_FILENO);
    close(saved);
    close(ends[1]);
    assert_true(read(ends[0], text, sizeof text - 1) > 0);
    close(ends[0]);
    assert_string_equal(text, expected);
}

static void rows_with_different_fields_share_columns_by_name(void **state)
{
    (void)state;
    static const struct cli cli;
    const struct kv_field fields[] = {
        {.name = "session", .number = 1, .starts_row = true},
        {.name = "requests", .number = 20},
        {.name = "server", .text = bytes_of("new")},
        {.name = "session", .number = 2, .starts_row = true},
        {.name = "server", .text = bytes_of("old")},
        {.name = "session", .number = 3, .starts_row = true},
        {.name = "mount", .text = bytes_of("m")},
    };
    struct rows rows = {0};
    rows_add(&rows, &cli, &(struct kv_reply){.fields = fields, .count = sizeof fields / sizeof *fields});
    expect_table(&rows, "SESSION  REQUESTS  SERVER  MOUNT\n"
                        "      1        20  new     -\n"
                        "      2         -  old     -\n"
                        "      3         -  -       m\n");
    rows_close(&rows);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(rows_with_different_fields_share_columns_by_name)};
    return cmocka_run_group_tests_name("rows", tests, NULL, NULL);
}
