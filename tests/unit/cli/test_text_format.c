/* Tests the text formats for tables of keys and values: valid text is parsed, invalid text is rejected with its line
 * number, and every table survives a round trip.
 */
#include "kvcore/base/error.h"
#include "kvcore/cli/copy/text_format.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stddef.h>
#include <stdlib.h>

#include <cmocka.h>

static struct errmsg errmsg;

static int read_text(struct text_table *table, enum text_format format, struct bytes text)
{
    *table = (struct text_table){0};
    errmsg.text[0] = '\0';
    assert_int_equal(buf_append(&table->text, text.data, text.len), 0);
    int rc = text_format_parse(table, format, &errmsg);
    return rc < 0 ? rc : text_table_prepare(table, bytes_of(""), &errmsg);
}

/* Formats a table as "key=value key=value". Control bytes and backslashes in values are written as \XX in
 * hexadecimal. */
static char *format_table(const struct text_table *table)
{
    static char text[4096];
    FILE *out = fmemopen(text, sizeof text, "w");
    for (size_t i = 0; i < text_table_count(table); i++) {
        const struct text_row *row = &text_table_rows(table)[i];
        fprintf(out, "%s%.*s=", i ? " " : "", (int)row->key.len, row->key.data);
        for (size_t at = 0; at < row->value.len; at++)
            fprintf(out, row->value.data[at] < ' ' || row->value.data[at] == '\\' ? "\\%02x" : "%c",
                    (unsigned char)row->value.data[at]);
    }
    fputc('\0', out);
    fclose(out);
    return text;
}

struct parse_case {
    const char *text, *expected; /* the formatted rows, or part of the error message */
};

static void expect(enum text_format format, const struct parse_case *cases, size_t count, bool is_valid)
{
    for (size_t i = 0; i < count; i++) {
        struct text_table table;
        int rc = read_text(&table, format, bytes_of(cases[i].text));
        if (is_valid ? rc < 0 || strcmp(format_table(&table), cases[i].expected) != 0
                     : rc != -EINVAL || !strstr(errmsg.text, cases[i].expected))
            fail_msg("returned %d and \"%s\", expected \"%s\", for:\n%s", rc,
                     rc < 0 ? errmsg.text : format_table(&table), cases[i].expected, cases[i].text);
        text_table_close(&table);
    }
}

#define EXPECT(format, cases, taken) expect(format, cases, sizeof cases / sizeof cases[0], taken)

static void hand_written_lines_are_accepted(void **state)
{
    (void)state;
    static const struct parse_case cases[] = {
        {"a\t1\nb/c\ttwo words \n", "a=1 b/c=two words "},
        {"a 1\n \t \n  b   two words  \r\n", "a=1 b=two words"},
        {"\xef\xbb\xbf"
         "a\t1\r\nb\t",
         "a=1 b="},
        {"two words\tC:\\new\n", "two words=C:\\5cnew"},
        {"$'a\\'\\x62'\t$'\\0\\n\\\\'", "a'b=\\00\\0a\\5c"},
        {"a\t$'\\x4@'", "a=\\04@"},
        {"a\xc2\xa0 1", "a=1"},
        {"", ""},
    };
    EXPECT(TEXT_FORMAT_LINES, cases, true);
}

static void invalid_line_is_reported_with_its_number(void **state)
{
    (void)state;
    static const struct parse_case cases[] = {
        {"a 1\n\nb\n", "line 3: there is no value"},
        {"a\t1\nb\tx\ry\n", "line 2: the line contains a carriage return"},
        {"a\t1\ncaf\xe9\t2\n", "line 2: invalid UTF-8"},
        {"a\t$'x\n", "line 1: text that starts with $'"},
        {"a\t$'\\q'\n", "line 1: text that starts with $'"},
        {"\t1\n", "line 1: the key is empty"},
        {"a\t1\nb//c\t2\n", "line 2: the key 'b//c' has an empty component"},
        {"a\t1\n/b\t2\n", "line 2: the key '/b'"},
        {"a\t1\nb\t2\na\t3\n", "line 3: 'a' already has a value in line 1"},
        {"a/b/c\t1\na\t2\n", "line 1: 'a/b/c' cannot be created, because its ancestor 'a' has a value in line 2"},
        {"\xff\xfe"
         "a",
         "line 1: the text is UTF-16"},
    };
    EXPECT(TEXT_FORMAT_LINES, cases, false);
}

static void spreadsheet_csv_is_accepted(void **state)
{
    (void)state;
    static const struct parse_case cases[] = {
        {"a,1\nb,\"x, \"\"y\"\"\nz\"\n", "a=1 b=x, \"y\"\\0az"},
        {"key,value\r\na,1\r\n", "a=1"},
        {"\"Key\";\"Value\"\na;1,5\n", "a=1,5"},
        {"key\tvalue\na\t1\n", "a=1"},
        {"sep=;\r\na;1\r\n", "a=1"},
        {"value,key\n1,a\n", "a=1"},
        {"no,key,value,by\n7,a,1,me\n8,b,2\n", "a=1 b=2"},
        {"key, value\na, \"x\"\nb, 2\n", "a=x b=2"},
        {"key,value,\na,1,\n,,\n   \nb,,\n", "a=1 b="},
        {"key,value\nkey,value\n", "key=value"},
        {"a, 1\n", "a= 1"},
        {"", ""},
    };
    EXPECT(TEXT_FORMAT_CSV, cases, true);
}

static void invalid_csv_row_is_reported_with_its_line(void **state)
{
    (void)state;
    static const struct parse_case cases[] = {
        {"key,value\na,\"x\ny\"\nb\n", "line 4: there is no value"},
        {"key,value\na,1,5\n", "line 2: there are more fields than columns"},
        {"a,1,5\n", "line 1: there are more fields than columns"},
        {"a,1\nb,\"x\n\n", "line 2: a quoted field is not terminated"},
        {"a,\"x\"y\n", "line 1: unexpected text after a quoted field"},
        {"a,x\"y\"\n", "line 1: a field that contains a quote"},
        {"a;1\n", "line 1: there is no value"},
        {"Prices,\nkey,value\na,1\n", "line 2: the header key,value must be the first line"},
        {"key,value\n,1\n", "line 2: the key is empty"},
    };
    EXPECT(TEXT_FORMAT_CSV, cases, false);
}

static void json_is_an_object_of_keys_and_values(void **state)
{
    (void)state;
    static const struct parse_case cases[] = {
        {"{\"a\": \"1\", \"b/c\": 2,\n \"d\": true}", "a=1 b/c=2 d=true"},
        {"{\"a\": {\"base64\": \"AP8 K\"}, \"b\": \"\\u0000\\n\"}", "a=\\00\\ff\\0a b=\\00\\0a"},
        {"{\"$'a\\\\142'\": -5}\n{\"b\": \"\"}\n", "ab=-5 b="},
        {"{ }", ""},
        {"", ""},
    };
    EXPECT(TEXT_FORMAT_JSON, cases, true);
    static const struct parse_case invalid[] = {
        {"{\"a\": 1,\n\"b\": 1.5}", "line 2: a number with a fraction"},
        {"{\"a\": 1,\n\"b\": null}", "line 2: a value must be a string"},
        {"{\"a\": 1,\n\"b\": {\"base64\": \"?\"}}", "line 2: the value is not valid base64"},
        {"{\"a\": 1,\n\n\"b\" 2}", "line 3: a ':' is missing"},
        {"{\"a\": 1\n\"b\": 2}", "line 2: a ',' or '}' is missing"},
        {"{\"a\": 1,\n\"b\": x}", "line 2: "},
        {"{\"a\": 1", "line 1: a ',' or '}' is missing"},
        {"[\"a\"]", "line 1: expected an object of keys and values"},
        {"{\"a\": 1,\n\"a\": 2}", "line 2: 'a' already has a value in line 1"},
    };
    EXPECT(TEXT_FORMAT_JSON, invalid, false);
}

/* Returns random letters mixed with characters that are special in some format. */
static struct bytes random_text(struct rng *rng, char *text, size_t max, bool key)
{
    static const char specials[] = "\0\n\r\t ,;\"'$\\{}:x0\xc3\xa9\xff\x7f";
    size_t len = rng_below(rng, max) + key;
    for (size_t i = 0; i < len; i++)
        text[i] = rng_below(rng, 3) ? (char)('a' + rng_below(rng, 26))
                                    : specials[key + rng_below(rng, sizeof specials - 1 - key)];
    return bytes_make(text, len);
}

static void tables_round_trip_in_every_format(void **state)
{
    (void)state;
    enum { ROWS = 8, KEY_BYTES = 12, VALUE_BYTES = 24 };
    struct rng rng = rng_start(__func__);
    for (int round = 0; round < 20000; round++) {
        char keys[ROWS][KEY_BYTES + 4], values[ROWS][VALUE_BYTES], *text;
        struct text_row rows[ROWS];
        size_t len, count = rng_below(&rng, ROWS + 1);
        enum text_format format = TEXT_FORMAT_LINES + rng_below(&rng, 3);
        FILE *out = open_memstream(&text, &len);
        text_format_write_begin(out, format);
        for (size_t i = 0; i < count; i++) {
            keys[i][0] = (char)('a' + i); /* keeps the keys sorted and unique */
            rows[i].key = random_text(&rng, keys[i] + 1, KEY_BYTES, true);
            rows[i].key = bytes_make(keys[i], rows[i].key.len + 1);
            rows[i].value = random_text(&rng, values[i], VALUE_BYTES, false);
            text_format_write_row(out, format, i == 0, rows[i].key, rows[i].value);
        }
        text_format_write_end(out, format);
        fclose(out);
        struct text_table table;
        if (read_text(&table, format, bytes_make(text, len)) < 0)
            fail_msg("%s, for:\n%s", errmsg.text, text);
        assert_int_equal(text_table_count(&table), count);
        for (size_t i = 0; i < count; i++)
            if (!bytes_equal(text_table_rows(&table)[i].key, rows[i].key) ||
                !bytes_equal(text_table_rows(&table)[i].value, rows[i].value))
                fail_msg("row %zu differs:\n%s", i, text);
        text_table_close(&table);
        free(text);
    }
}

static void key_with_only_spaces_or_a_byte_order_mark_round_trips(void **state)
{
    (void)state;
    static const char *const keys[] = {" ", "\xc2\xa0", "\xef\xbb\xbfkey", "\xe3\x80\x80"};
    for (size_t i = 0; i < 3 * sizeof keys / sizeof keys[0]; i++) {
        enum text_format format = TEXT_FORMAT_LINES + i % 3;
        struct text_table table;
        char *text;
        size_t len;
        FILE *out = open_memstream(&text, &len);
        text_format_write_begin(out, format);
        text_format_write_row(out, format, true, bytes_of(keys[i / 3]), bytes_of(""));
        text_format_write_end(out, format);
        fclose(out);
        assert_int_equal(read_text(&table, format, bytes_make(text, len)), 0);
        if (text_table_count(&table) != 1 || !bytes_equal(text_table_rows(&table)[0].key, bytes_of(keys[i / 3])))
            fail_msg("the key '%s' is missing or changed in:\n%s", keys[i / 3], text);
        text_table_close(&table);
        free(text);
    }
}

/* With the address sanitizer, this also checks that no input causes an access outside the text. */
static void arbitrary_text_is_accepted_or_rejected_cleanly(void **state)
{
    (void)state;
    static const char *const parts[] = {
        "{",   "}",   "\"", ":",     ",", "\n",           "\r",   "\t",           "$'", "'", "\\",
        "\\x", "key", ";",  "value", "a", "{\"base64\":", "sep=", "\xef\xbb\xbf", "=",  "1", " "};
    struct rng rng = rng_start(__func__);
    for (int round = 0; round < 100000; round++) {
        char text[128] = "";
        struct text_table table;
        for (size_t i = rng_below(&rng, 12); i > 0; i--)
            strcat(text, parts[rng_below(&rng, sizeof parts / sizeof parts[0])]);
        int rc = read_text(&table, TEXT_FORMAT_LINES + rng_below(&rng, 3), bytes_of(text));
        assert_true(rc == 0 || (rc == -EINVAL && strncmp(errmsg.text, "line ", 5) == 0));
        text_table_close(&table);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(hand_written_lines_are_accepted),
        cmocka_unit_test(invalid_line_is_reported_with_its_number),
        cmocka_unit_test(spreadsheet_csv_is_accepted),
        cmocka_unit_test(invalid_csv_row_is_reported_with_its_line),
        cmocka_unit_test(json_is_an_object_of_keys_and_values),
        cmocka_unit_test(tables_round_trip_in_every_format),
        cmocka_unit_test(key_with_only_spaces_or_a_byte_order_mark_round_trips),
        cmocka_unit_test(arbitrary_text_is_accepted_or_rejected_cleanly),
    };
    return cmocka_run_group_tests_name("text_format", tests, NULL, NULL);
}
