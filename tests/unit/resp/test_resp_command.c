#include "kvcore/base/limits.h"
#include "kvcore/resp/command.h"
#include "kvcore/resp/writer.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define BYTES(literal) bytes_make(literal, sizeof(literal) - 1)

/* `expected` has each argument followed by '|'. Decodes the input whole, and again as it arrives byte by byte. */
static void expect_command(struct bytes input, struct bytes expected)
{
    for (int is_split = 0; is_split < 2; is_split++) {
        struct resp_decoder decoder = {0};
        struct resp_command command;
        for (size_t len = 0; is_split && len < input.len; len++) {
            char *moved = test_malloc(len + 1);
            memcpy(moved, input.data, len);
            assert_int_equal(resp_decode(&decoder, bytes_make(moved, len), MESSAGE_BYTES_MAX, &command), 0);
            assert_in_range(decoder.needed, len + 1, input.len);
            test_free(moved);
        }
        assert_int_equal(resp_decode(&decoder, input, MESSAGE_BYTES_MAX, &command), input.len);
        struct buf joined = {0};
        for (size_t i = 0; i < command.count; i++) {
            buf_append(&joined, command.args[i].data, command.args[i].len);
            buf_append(&joined, "|", 1);
        }
        assert_true(bytes_equal(buf_bytes(&joined), expected));
        buf_close(&joined);
        resp_command_close(&command);
    }
}

static void expect_error(const char *input, size_t bytes_max, int code, const char *reason)
{
    struct resp_decoder decoder = {0};
    struct resp_command command;
    assert_int_equal(resp_decode(&decoder, bytes_of(input), bytes_max, &command), code);
    assert_string_equal(decoder.error + strlen("Protocol error: "), reason);
}

static void an_array_may_hold_any_bytes(void **state)
{
    (void)state;
    expect_command(BYTES("*3\r\n$3\r\nSET\r\n$0\r\n\r\n$10\r\n\r\n\0$345678\r\n"), BYTES("SET||\r\n\0$345678|"));
}

static void empty_commands_have_no_arguments(void **state)
{
    (void)state;
    expect_command(BYTES("*0\r\n"), BYTES(""));
    expect_command(BYTES("*-1\r\n"), BYTES(""));
    expect_command(BYTES(" \r\n"), BYTES(""));
}

static void inline_commands_are_split_and_unquoted(void **state)
{
    (void)state;
    expect_command(BYTES("PING\n"), BYTES("PING|"));
    expect_command(BYTES("  set \t a\\n  b \r\n"), BYTES("set|a\\n|b|"));
    expect_command(BYTES("set \"a \\\"\\n\\x00\\xfg\" 'it\\'s \\n' \"\" x\"y z\"\r\n"),
                   BYTES("set|a \"\n\0xfg|it's \\n||xy z|"));
}

static void only_a_long_command_allocates(void **state)
{
    (void)state;
    for (size_t count = RESP_EMBEDDED_ARGS; count <= RESP_EMBEDDED_ARGS + 1; count++) {
        struct buf array = {0}, line = {0}, expected = {0};
        struct resp_writer writer = {.out = &array};
        resp_write_array(&writer, count);
        for (size_t i = 0; i < count; i++) {
            resp_write_bulk_int(&writer, (int64_t)i);
            buf_printf(&line, "%zu%c", i, i + 1 < count ? ' ' : '\n');
            buf_printf(&expected, "%zu|", i);
        }
        expect_command(buf_bytes(&array), buf_bytes(&expected));
        expect_command(buf_bytes(&line), buf_bytes(&expected));
        struct resp_command command;
        resp_decode(&(struct resp_decoder){0}, buf_bytes(&array), MESSAGE_BYTES_MAX, &command);
        assert_int_equal(command.heap != NULL, count > RESP_EMBEDDED_ARGS);
        resp_command_close(&command);
        buf_close(&array);
        buf_close(&line);
        buf_close(&expected);
    }
}

static void an_incomplete_command_is_not_scanned_again(void **state)
{
    (void)state;
    char input[] = "*1000\r\n$1\r\na\r\n$500\r\nb";
    struct resp_decoder decoder = {0};
    struct resp_command command;
    assert_int_equal(resp_decode(&decoder, bytes_make(input, sizeof input - 2), MESSAGE_BYTES_MAX, &command), 0);
    assert_null(command.heap);
    assert_int_equal(decoder.needed, sizeof input - 2 + 502);
    input[7] = '?'; /* a second scan of the first argument would fail here */
    assert_int_equal(resp_decode(&decoder, bytes_of(input), MESSAGE_BYTES_MAX, &command), 0);
}

static void malformed_input_is_rejected(void **state)
{
    (void)state;
    expect_error("*x\r\n", 100, -EPROTO, "invalid multibulk length");
    expect_error("*1\n", 100, -EPROTO, "invalid multibulk length");
    expect_error("*11111111111111111111111", 100, -EPROTO, "invalid multibulk length");
    expect_error("*1\r\n:1\r\n", 100, -EPROTO, "expected '$', got ':'");
    expect_error("*1\r\n$-1\r\n", 100, -EPROTO, "invalid bulk length");
    expect_error("*1\r\n$01\r\na\r\n", 100, -EPROTO, "invalid bulk length");
    expect_error("*1\r\n$1\r\nabc", 100, -EPROTO, "invalid CRLF in request");
    expect_error("get \"a\r\n", 100, -EPROTO, "unbalanced quotes in request");
    expect_error("get 'a'b\r\n", 100, -EPROTO, "unbalanced quotes in request");
}

static void limits_are_checked_before_the_data_arrives(void **state)
{
    (void)state;
    expect_error("*1048577\r\n", MESSAGE_BYTES_MAX, -EMSGSIZE, "invalid multibulk length");
    expect_error("*17\r\n", 100, -EMSGSIZE, "invalid multibulk length");
    expect_error("*1\r\n$90\r\n", 100, -EMSGSIZE, "invalid bulk length");
    expect_error("*1\r\n$9223372036854775807\r\n", 100, -EMSGSIZE, "invalid bulk length");
    static char line[RESP_INLINE_BYTES_MAX + 1];
    memset(line, 'a', RESP_INLINE_BYTES_MAX);
    expect_error(line, MESSAGE_BYTES_MAX, -EMSGSIZE, "too big inline request");
}

static void http_requests_are_rejected(void **state)
{
    (void)state;
    expect_error("POST /\r\n", 100, -EPROTO, "this port does not serve HTTP");
    expect_error("Host: localhost\r\n", 100, -EPROTO, "this port does not serve HTTP");
    expect_error("DEL /key HTTP/1.1\r\n", 100, -EPROTO, "this port does not serve HTTP");
    expect_command(BYTES("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$8\r\nHTTP/1.1\r\n"), BYTES("SET|k|HTTP/1.1|"));
}

static void integers_must_be_canonical(void **state)
{
    (void)state;
    int64_t value;
    assert_true(resp_parse_int(BYTES("0"), &value) && value == 0);
    assert_true(resp_parse_int(BYTES("9223372036854775807"), &value) && value == INT64_MAX);
    assert_true(resp_parse_int(BYTES("-9223372036854775808"), &value) && value == INT64_MIN);
    const char *invalid[] = {
        "", "-", "-0", "01", "+1", " 1", "1x", "9223372036854775808", "-9223372036854775809", "18446744073709551617"};
    for (size_t i = 0; i < sizeof invalid / sizeof invalid[0]; i++)
        assert_false(resp_parse_int(bytes_of(invalid[i]), &value));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_array_may_hold_any_bytes),
        cmocka_unit_test(empty_commands_have_no_arguments),
        cmocka_unit_test(inline_commands_are_split_and_unquoted),
        cmocka_unit_test(only_a_long_command_allocates),
        cmocka_unit_test(an_incomplete_command_is_not_scanned_again),
        cmocka_unit_test(malformed_input_is_rejected),
        cmocka_unit_test(limits_are_checked_before_the_data_arrives),
        cmocka_unit_test(http_requests_are_rejected),
        cmocka_unit_test(integers_must_be_canonical),
    };
    return cmocka_run_group_tests_name("resp_command", tests, NULL, NULL);
}
