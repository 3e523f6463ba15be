/* Histograms, and the way from fields to the Prometheus text format. */
#include "kvcore/http/prometheus.h"
#include "kvcore/rpc/fields.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct buf rows, text, out;

static struct kv_fields begin(const char *section)
{
    rows.len = text.len = out.len = 0;
    return (struct kv_fields){.rows = &rows, .text = &text, .section = bytes_of(section)};
}

static const char *render(struct kv_fields *fields, struct kv_reply *reply)
{
    assert_int_equal(fields_finish(fields, reply), 0);
    assert_int_equal(prometheus_render(&out, "kvfs", reply), 0);
    assert_int_equal(buf_append(&out, "", 1), 0);
    return out.data;
}

static void names_get_base_units_and_suffixes(void **state)
{
    (void)state;
    struct kv_fields fields = begin("");
    struct kv_reply reply = {0};
    fields_counter(&fields, "a.hits", UINT64_MAX, "Hits.");
    fields_gauge(&fields, "a.lag_ms", 1050, "Lag.");
    fields_gauge(&fields, "a.done_percent", 7, "Done.");
    fields_gauge(&fields, "a.count", 2, "Count.");
    fields_export_as(&fields, "a.size_bytes");
    fields_number(&fields, "a.pid", 1);
    fields_text(&fields, "a.error", "none");
    fields_state(&fields, "a.role", "replica", "primary replica", "Role.");
    fields_identity(&fields, "a.version", "1.0", "Version.");
    assert_string_equal(render(&fields, &reply),
                        "# HELP kvfs_a_hits_total Hits.\n# TYPE kvfs_a_hits_total counter\n"
                        "kvfs_a_hits_total 18446744073709551615\n"
                        "# HELP kvfs_a_lag_seconds Lag.\n# TYPE kvfs_a_lag_seconds gauge\nkvfs_a_lag_seconds 1.05\n"
                        "# HELP kvfs_a_done_ratio Done.\n# TYPE kvfs_a_done_ratio gauge\nkvfs_a_done_ratio 0.07\n"
                        "# HELP kvfs_a_size_bytes Count.\n# TYPE kvfs_a_size_bytes gauge\nkvfs_a_size_bytes 2\n"
                        "# HELP kvfs_a_role Role.\n# TYPE kvfs_a_role gauge\n"
                        "kvfs_a_role{role=\"primary\"} 0\nkvfs_a_role{role=\"replica\"} 1\n"
                        "# HELP kvfs_a_version_info Version.\n# TYPE kvfs_a_version_info gauge\n"
                        "kvfs_a_version_info{version=\"1.0\"} 1\n");
    assert_int_equal(kv_reply_number(&reply, "a.count"), 2);
}

static void labelled_fields_form_families_and_stay_text(void **state)
{
    (void)state;
    static const char *const names[] = {"a.b", "\"\\\n\xff\xc3\xa9"};
    struct kv_fields fields = begin("shards");
    struct kv_reply reply = {0};
    for (size_t i = 0; i < 2; i++) {
        fields_label(&fields, "shard", bytes_of(names[i]));
        fields_gauge(&fields, "shards.up", i, "Up.");
        fields_counter(&fields, "shards", 5 + i, "All.");
        fields_counter(&fields, "calls", 1, "Not requested.");
        fields_export_as(&fields, "other");
    }
    assert_string_equal(render(&fields, &reply),
                        "# HELP kvfs_shards_up Up.\n# TYPE kvfs_shards_up gauge\nkvfs_shards_up{shard=\"a.b\"} 0\n"
                        "kvfs_shards_up{shard=\"\\\"\\\\\\\\x0a\\\\xff\xc3\xa9\"} 1\n"
                        "# HELP kvfs_shards_total All.\n# TYPE kvfs_shards_total counter\n"
                        "kvfs_shards_total{shard=\"a.b\"} 5\n"
                        "kvfs_shards_total{shard=\"\\\"\\\\\\\\x0a\\\\xff\xc3\xa9\"} 6\n");
    assert_string_equal(reply.fields[0].name, "shards.a.b.up");
    assert_string_equal(reply.fields[1].name, "shards.a.b");
}

static void histogram_buckets_are_cumulative_and_in_seconds(void **state)
{
    (void)state;
    struct kv_fields fields = begin("");
    struct kv_reply reply = {0};
    struct histogram histogram = {0};
    histogram_add(&histogram, 1000);
    histogram_add_many(&histogram, 2100, 2);
    histogram_add(&histogram, 200000000000);
    fields_label(&fields, "op", bytes_of("get"));
    fields_histogram(&fields, "latency", &histogram, "Latency.");
    const char *rendered = render(&fields, &reply);
    assert_true(bytes_equal(reply.fields[0].text, bytes_of("count=4,sum_ns=200000005200,1000=1,2500=2,inf=1")));
    assert_non_null(strstr(rendered, "histogram\nkvfs_latency_seconds_bucket{op=\"get\",le=\"0.000001\"} 1\n"
                                     "kvfs_latency_seconds_bucket{op=\"get\",le=\"0.0000025\"} 3\n"));
    assert_non_null(strstr(rendered, "le=\"100\"} 3\nkvfs_latency_seconds_bucket{op=\"get\",le=\"+Inf\"} 4\n"
                                     "kvfs_latency_seconds_sum{op=\"get\"} 200.0000052\n"
                                     "kvfs_latency_seconds_count{op=\"get\"} 4\n"));
}

static void percentiles_and_differences(void **state)
{
    (void)state;
    struct histogram earlier = {0};
    assert_int_equal(histogram_percentile_ns(&earlier, 50), 0);
    histogram_add_many(&earlier, 700, 90);
    struct histogram later = earlier;
    histogram_add_many(&later, 7000, 10);
    assert_int_equal(histogram_percentile_ns(&later, 45), 500);
    assert_int_equal(histogram_percentile_ns(&later, 95), 7500);
    struct histogram between = histogram_difference(&later, &earlier);
    assert_int_equal(between.sum_ns, 70000);
    assert_int_equal(histogram_percentile_ns(&between, 50), 7500);
    assert_int_equal(histogram_difference(&earlier, &later).count, 90);
    histogram_merge(&between, &earlier);
    assert_memory_equal(&between, &later, sizeof later);
    histogram_add(&later, 500000000000);
    assert_int_equal(histogram_percentile_ns(&later, 100), 100000000000);
}

static void text_form_is_read_back_and_damage_is_rejected(void **state)
{
    (void)state;
    struct histogram histogram = {0}, parsed;
    char form[HISTOGRAM_TEXT_BYTES];
    for (size_t i = 0; i < HISTOGRAM_BUCKETS; i++)
        histogram_add_many(&histogram, histogram_bounds_ns[i], UINT64_MAX / 32);
    struct bytes whole = histogram_format(&histogram, form);
    assert_true(histogram_parse(whole, &parsed));
    assert_memory_equal(&parsed, &histogram, sizeof parsed);
    for (size_t len = 0; len < whole.len; len++)
        assert_false(histogram_parse(bytes_make(whole.data, len), &parsed));
    assert_false(histogram_parse(bytes_of("count=18446744073709551616,sum_ns=0"), &parsed));
    assert_false(histogram_parse(bytes_of("count=0,sum_ns=0,1=18446744073709551615,2=1"), &parsed));
    assert_false(histogram_parse((struct bytes){0}, &parsed));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(names_get_base_units_and_suffixes),
        cmocka_unit_test(labelled_fields_form_families_and_stay_text),
        cmocka_unit_test(histogram_buckets_are_cumulative_and_in_seconds),
        cmocka_unit_test(percentiles_and_differences),
        cmocka_unit_test(text_form_is_read_back_and_damage_is_rejected),
    };
    int failed = cmocka_run_group_tests(tests, NULL, NULL);
    buf_close(&rows);
    buf_close(&text);
    buf_close(&out);
    return failed;
}
