#include "kvcore/resp/reply.h"
#include "kvcore/resp/writer.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#define BYTES(literal) bytes_make(literal, sizeof(literal) - 1)

static void write_every_type(struct resp_writer *writer)
{
    resp_write_push(writer, 3);
    resp_write_map(writer, 2);
    resp_write_ok(writer);
    resp_write_int(writer, INT64_MIN);
    resp_write_bulk(writer, BYTES("a\r\n"));
    resp_write_null(writer);
    resp_write_set(writer, 2);
    resp_write_null_array(writer);
    resp_write_verbatim(writer, BYTES("v"));
    resp_write_error(writer, "ERR %s", "two\r\nlines");
}

static void expect_item(struct bytes *input, enum resp_type type, const char *text, size_t count)
{
    struct resp_item item;
    assert_true(resp_reply_next(input, &item));
    assert_int_equal(item.type, type);
    assert_true(!text || bytes_equal(item.text, bytes_of(text)));
    assert_int_equal(item.count, count);
}

static ssize_t scan(const char *input, size_t bytes_max)
{
    return resp_reply_scan(&(struct resp_reply_scanner){0}, bytes_of(input), bytes_max);
}

static void the_writer_uses_the_types_of_its_version(void **state)
{
    (void)state;
    struct buf out = {0};
    write_every_type(&(struct resp_writer){.out = &out, .version = 2});
    assert_true(bytes_equal(buf_bytes(&out), BYTES("*3\r\n*4\r\n+OK\r\n:-9223372036854775808\r\n$3\r\na\r\n\r\n$-1\r\n"
                                                   "*2\r\n*-1\r\n$1\r\nv\r\n-ERR two  lines\r\n")));
    out.len = 0;
    write_every_type(&(struct resp_writer){.out = &out, .version = 3});
    assert_true(bytes_equal(buf_bytes(&out), BYTES(">3\r\n%2\r\n+OK\r\n:-9223372036854775808\r\n$3\r\na\r\n\r\n_\r\n"
                                                   "~2\r\n_\r\n=5\r\ntxt:v\r\n-ERR two  lines\r\n")));
    buf_close(&out);
}

static void a_reply_is_scanned_byte_by_byte_and_read_in_prefix_order(void **state)
{
    (void)state;
    for (int version = 2; version <= 3; version++) {
        struct buf out = {0};
        write_every_type(&(struct resp_writer){.out = &out, .version = version});
        size_t len = out.len;
        buf_append(&out, "+next\r\n", 7);
        struct resp_reply_scanner scanner = {0};
        for (size_t received = 0; received < len; received++)
            assert_int_equal(resp_reply_scan(&scanner, bytes_make(out.data, received), 1000), 0);
        assert_int_equal(resp_reply_scan(&scanner, buf_bytes(&out), 1000), len);

        struct bytes input = buf_bytes(&out), map;
        expect_item(&input, version == 3 ? RESP_TYPE_PUSH : RESP_TYPE_ARRAY, NULL, 3);
        assert_true(resp_reply_take(&input, &map));
        expect_item(&map, version == 3 ? RESP_TYPE_MAP : RESP_TYPE_ARRAY, NULL, 4);
        expect_item(&map, RESP_TYPE_SIMPLE, "OK", 0);
        struct resp_item item;
        assert_true(resp_reply_next(&map, &item) && item.type == RESP_TYPE_INT && item.integer == INT64_MIN);
        expect_item(&map, RESP_TYPE_BULK, "a\r\n", 0);
        expect_item(&map, RESP_TYPE_NULL, NULL, 0);
        assert_int_equal(map.len, 0);
        expect_item(&input, version == 3 ? RESP_TYPE_SET : RESP_TYPE_ARRAY, NULL, 2);
        expect_item(&input, RESP_TYPE_NULL, NULL, 0);
        expect_item(&input, RESP_TYPE_BULK, "v", 0);
        expect_item(&input, RESP_TYPE_ERROR, "ERR two  lines", 0);
        buf_close(&out);
    }
}

static void attributes_are_skipped_and_other_resp3_types_are_read(void **state)
{
    (void)state;
    struct bytes input = BYTES("*4\r\n|1\r\n+a\r\n*1\r\n:1\r\n,1.5\r\n(12\r\n!3\r\nERR\r\n#t\r\n");
    assert_int_equal(scan(input.data, 1000), input.len);
    expect_item(&input, RESP_TYPE_ARRAY, NULL, 4);
    expect_item(&input, RESP_TYPE_NUMBER, "1.5", 0);
    expect_item(&input, RESP_TYPE_NUMBER, "12", 0);
    expect_item(&input, RESP_TYPE_ERROR, "ERR", 0);
    struct resp_item item;
    assert_true(resp_reply_next(&input, &item) && item.type == RESP_TYPE_BOOL && item.integer == 1);
    assert_false(resp_reply_next(&input, &item));
}

static void malformed_and_oversized_replies_are_rejected(void **state)
{
    (void)state;
    const char *malformed[] = {"HTTP",      "+a\n",        ":1x\r\n", "$-2\r\n", "%-1\r\n",
                               "$1\r\nabc", "=1\r\na\r\n", "#x\r\n",  "*?\r\n"};
    for (size_t i = 0; i < sizeof malformed / sizeof malformed[0]; i++)
        assert_int_equal(scan(malformed[i], 1000), -EPROTO);
    assert_int_equal(scan("$1000\r\n", 1000), -EMSGSIZE);
    assert_int_equal(scan("*400\r\n", 1000), -EMSGSIZE);
    assert_int_equal(scan("+long line", 10), -EMSGSIZE);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_writer_uses_the_types_of_its_version),
        cmocka_unit_test(a_reply_is_scanned_byte_by_byte_and_read_in_prefix_order),
        cmocka_unit_test(attributes_are_skipped_and_other_resp3_types_are_read),
        cmocka_unit_test(malformed_and_oversized_replies_are_rejected),
    };
    return cmocka_run_group_tests_name("resp_reply", tests, NULL, NULL);
}
