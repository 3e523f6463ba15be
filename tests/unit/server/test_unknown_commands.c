/* Tests for how long, and under which name, an unknown Redis command is reported to the operator. */
#include "kvcore/redis/unknown_commands.h"

#include "kvcore/rpc/fields.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static void expect_recent(const struct unknown_commands *table, uint64_t now_ms, const char *expected)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    unknown_commands_add_info(table, now_ms, &fields);
    assert_int_equal(fields_finish(&fields, &reply), 0);
    const struct kv_field *field = kv_reply_field(&reply, "clients.unknown_commands");
    assert_true(bytes_equal(field ? field->text : bytes_of(""), bytes_of(expected)));
    buf_close(&rows);
    buf_close(&text);
}

static void command_is_recent_until_clients_have_stopped_sending_it(void **state)
{
    (void)state;
    struct unknown_commands table = {0};
    expect_recent(&table, 0, "");
    unknown_commands_add(&table, bytes_of("HSET"), bytes_of(""), 0);
    unknown_commands_add(&table, bytes_of("publish"), bytes_of(""), 0);
    unknown_commands_add(&table, bytes_of("hset"), bytes_of(""), 1);
    expect_recent(&table, UNKNOWN_COMMAND_RECENT_MS - 1, "hset, publish");
    expect_recent(&table, UNKNOWN_COMMAND_RECENT_MS, "hset");
    expect_recent(&table, UNKNOWN_COMMAND_RECENT_MS + 1, "");
}

static void longest_name_is_kept_whole(void **state)
{
    (void)state;
    struct unknown_commands table = {0};
    char word[UNKNOWN_COMMAND_NAME_BYTES];
    memset(word, 'x', sizeof word);
    struct bytes longest = bytes_make(word, sizeof word - 1);
    assert_true(bytes_equal(bytes_of(unknown_commands_add(&table, longest, bytes_of(""), 0)->name), longest));
    assert_string_equal(unknown_commands_add(&table, longest, bytes_of("x"), 0)->name, "other");
    assert_string_equal(unknown_commands_add(&table, bytes_make(word, sizeof word), bytes_of(""), 0)->name, "other");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(command_is_recent_until_clients_have_stopped_sending_it),
        cmocka_unit_test(longest_name_is_kept_whole),
    };
    return cmocka_run_group_tests_name("unknown_commands", tests, NULL, NULL);
}
