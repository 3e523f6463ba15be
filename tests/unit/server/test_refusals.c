/* The classification of Redis errors, and how long a refusal is reported. */
#include "kvcore/redis/refusals.h"

#include "kvcore/rpc/fields.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static void expect_recent(const struct refusals *table, int64_t now_ms, const char *expected)
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    refusals_add_info(table, now_ms, &fields);
    assert_int_equal(fields_finish(&fields, &reply), 0);
    const struct kv_field *field = kv_reply_field(&reply, "clients.refusals");
    assert_true(bytes_equal(field ? field->text : bytes_of(""), bytes_of(expected)));
    buf_close(&rows);
    buf_close(&text);
}

static void an_unlisted_error_is_a_refusal_unless_a_script_may_have_raised_it(void **state)
{
    (void)state;
    assert_int_equal(refusal_classify(bytes_of("ERR a future limit")), REFUSAL_OTHER);
    assert_int_equal(refusal_classify_listed(bytes_of("ERR a future limit")), REFUSAL_NONE);
    assert_int_equal(refusal_classify(bytes_of("OOM command not allowed")), REFUSAL_NONE);
    assert_int_equal(refusal_classify(bytes_of("OOM command not allowed (a script cannot evict)")), REFUSAL_SCRIPT);
}

static void a_refusal_is_reported_for_ten_minutes_and_a_redirection_is_not(void **state)
{
    (void)state;
    struct refusals table = {0};
    struct refusal refusal = {REFUSAL_FLUSH, &resp_specs[RESP_CMD_FLUSHDB], bytes_of("ERR"), "host:1", "a\n\xff", ""};
    refusals_add(&table, &refusal, 0);
    refusal.reason = REFUSAL_MOVED;
    refusals_add(&table, &refusal, 1);
    expect_recent(&table, REFUSAL_RECENT_MS - 1, "flushdb from host:1 named a?? (flush)");
    expect_recent(&table, REFUSAL_RECENT_MS, "");
}

static void a_connection_that_keeps_getting_moved_is_detected_but_one_pipeline_is_not(void **state)
{
    (void)state;
    struct refusals table = {0};
    struct moved_series pipeline = {0}, slow = {0};
    for (int i = 0; i < 500; i++)
        assert_false(refusals_track_moved(&table, &pipeline, i));
    assert_false(refusals_track_moved(&table, &slow, 0));
    assert_false(refusals_track_moved(&table, &slow, 3600000));
    assert_true(refusals_track_moved(&table, &slow, 7200000));
}

static void a_client_with_a_connection_for_each_request_is_detected_until_it_stops(void **state)
{
    (void)state;
    struct refusals table = {0};
    for (int i = 1; i <= 15; i++)
        assert_int_equal(refusals_track_moved(&table, &(struct moved_series){0}, i * 5000), i >= 13);
    assert_false(refusals_track_moved(&table, &(struct moved_series){0}, 200000));
}

static void cluster_clients_that_follow_one_redirection_each_are_not_reported(void **state)
{
    (void)state;
    struct refusals table = {0};
    for (int i = 0; i < 100; i++) /* the processes of an application after a switchover */
        assert_false(refusals_track_moved(&table, &(struct moved_series){0}, i * 200));
    for (int i = 1; i < 100; i++) /* a periodic redis-cli -c */
        assert_false(refusals_track_moved(&table, &(struct moved_series){0}, i * 30000));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(an_unlisted_error_is_a_refusal_unless_a_script_may_have_raised_it),
        cmocka_unit_test(a_refusal_is_reported_for_ten_minutes_and_a_redirection_is_not),
        cmocka_unit_test(a_connection_that_keeps_getting_moved_is_detected_but_one_pipeline_is_not),
        cmocka_unit_test(a_client_with_a_connection_for_each_request_is_detected_until_it_stops),
        cmocka_unit_test(cluster_clients_that_follow_one_redirection_each_are_not_reported),
    };
    return cmocka_run_group_tests_name("refusals", tests, NULL, NULL);
}
