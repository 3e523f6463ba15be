/* Tests the slow log's ring and the prefix counts. */
#include "kvcore/store/state/prefix_counts.h"
#include "kvcore/store/state/slowlog.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

static struct buf row_buf, text_buf;
static struct prefix_counts counts;

static struct kv_fields new_fields(void)
{
    row_buf.len = text_buf.len = 0;
    return (struct kv_fields){.rows = &row_buf, .text = &text_buf};
}

/* Returns a row of the reply, or an empty one. */
static struct kv_reply row_of(const struct kv_reply *reply, size_t number)
{
    for (size_t i = 0; i < reply->count; i++)
        if (reply->fields[i].starts_row && number-- == 0)
            return (struct kv_reply){.fields = reply->fields + i, .count = reply->count - i};
    return (struct kv_reply){0};
}

static void expect_ids(const struct slowlog *slowlog, uint64_t newest, uint64_t count)
{
    struct kv_fields fields = new_fields();
    struct kv_reply reply = {0};
    slowlog_add_rows(slowlog, 0, UINT32_MAX, &fields);
    assert_int_equal(fields_finish_rows(&fields, &reply), 0);
    for (size_t i = 0; i <= count; i++) {
        struct kv_reply row = row_of(&reply, i);
        assert_int_equal(kv_reply_number(&row, "id"), i < count ? newest - i : 0);
    }
}

static void a_resized_slow_log_keeps_its_newest_entries(void **state)
{
    (void)state;
    struct slowlog slowlog = {0};
    assert_null(slowlog_add(&slowlog));
    assert_int_equal(slowlog_configure(&slowlog, 0, 5), 0);
    for (int i = 0; i < 12; i++)
        assert_non_null(slowlog_add(&slowlog));
    expect_ids(&slowlog, 13, 5);
    assert_int_equal(slowlog_configure(&slowlog, 0, 8), 0);
    slowlog_add(&slowlog);
    expect_ids(&slowlog, 14, 6);
    assert_int_equal(slowlog_configure(&slowlog, 0, 3), 0);
    expect_ids(&slowlog, 14, 3);
    assert_int_equal(slowlog_configure(&slowlog, 0, 0), 0);
    expect_ids(&slowlog, 14, 0);
    slowlog_close(&slowlog);
}

static void request(const char *format, int number, bool is_write, int64_t now_ms)
{
    char key[64];
    prefix_counts_advance(&counts, now_ms);
    if (prefix_counts_wants_sample(&counts))
        prefix_counts_add(&counts, bytes_make(key, (size_t)snprintf(key, sizeof key, format, number)), is_write);
}

static struct kv_reply busiest(unsigned depth, size_t rank, int64_t now_ms)
{
    struct kv_fields fields = new_fields();
    struct kv_reply reply = {0};
    prefix_counts_add_rows(&counts, depth, UINT32_MAX, now_ms, &fields);
    assert_int_equal(fields_finish_rows(&fields, &reply), 0);
    return row_of(&reply, rank);
}

static void few_requests_are_counted_exactly_and_forgotten_after_two_windows(void **state)
{
    (void)state;
    memset(&counts, 0, sizeof counts);
    for (int i = 0; i < 30; i++)
        request("a/b/%d", i, i < 10, 1000);
    struct kv_reply row = busiest(2, 0, 1000 + 2 * PREFIX_WINDOW_MS - 1);
    assert_true(bytes_equal(kv_reply_text(&row, "prefix"), bytes_of("a/b/")));
    assert_int_equal(kv_reply_number(&row, "reads"), 20);
    assert_int_equal(kv_reply_number(&row, "writes"), 10);
    assert_int_equal(kv_reply_number(&row, "per_s"), 3);
    assert_int_equal(busiest(2, 0, 1000 + 2 * PREFIX_WINDOW_MS).count, 0);
}

/* The load is periodic, which would mislead sampling at a fixed distance. */
static void busy_prefixes_are_found_among_a_million_others(void **state)
{
    (void)state;
    memset(&counts, 0, sizeof counts);
    for (int i = 0; i < 2000000; i++)
        request(i % 4 == 0 ? "hot/%d" : i % 16 == 1 ? "warm/%d" : "%d/once", i, false, 1000 + i / 1000);
    struct kv_reply row = busiest(1, 0, 3000);
    assert_true(bytes_equal(kv_reply_text(&row, "prefix"), bytes_of("hot/")));
    assert_in_range(kv_reply_number(&row, "per_s"), 225000, 275000);
    row = busiest(1, 1, 3000);
    assert_true(bytes_equal(kv_reply_text(&row, "prefix"), bytes_of("warm/")));
    assert_in_range(kv_reply_number(&row, "per_s"), 50000, 75000);
    row = busiest(1, 2, 3000);
    assert_int_equal(kv_reply_number(&row, "reads"), 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_resized_slow_log_keeps_its_newest_entries),
        cmocka_unit_test(few_requests_are_counted_exactly_and_forgotten_after_two_windows),
        cmocka_unit_test(busy_prefixes_are_found_among_a_million_others),
    };
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    buf_close(&row_buf);
    buf_close(&text_buf);
    return failed;
}
