/* Tests for how long, and under which name, an unknown Redis command is reported to the operator. */
#include "kvcore/redis/unknown_commands.h"

#include "kvcore/rpc/fields.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static void expect_recent(const struct unknown_commands *table, int64_t now_ms, const char *expected)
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

static const char *add(struct unknown_commands *table, struct bytes name, int64_t now_ms)
{
    return unknown_commands_add(table, &name, 1, now_ms);
}

static void command_is_recent_until_clients_have_stopped_sending_it(void **state)
{
    (void)state;
    struct unknown_commands table = {0};
    expect_recent(&table, 0, "");
    assert_string_equal(add(&table, bytes_of("HSET"), 0), "hset");
    add(&table, bytes_of("publish"), 0);
    assert_null(add(&table, bytes_of("hset"), 1));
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
    assert_true(bytes_equal(bytes_of(add(&table, longest, 0)), longest));
    assert_string_equal(unknown_commands_add(&table, (struct bytes[]){bytes_of("client"), longest}, 2, 0), "other");
    assert_null(add(&table, bytes_make(word, sizeof word), 0));
    assert_int_equal(table.other.count, 2);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(command_is_recent_until_clients_have_stopped_sending_it),
        cmocka_unit_test(longest_name_is_kept_whole),
    };
    return cmocka_run_group_tests_name("unknown_commands", tests, NULL, NULL);
}
