#include "kvcore/status/buckets.h"

#include <stdio.h>

static double p99_us(const struct sample *info, const char *field)
{
    struct histogram latency = {0};
    sample_add_histogram(info, field, &latency);
    return latency.count ? (double)histogram_percentile_ns(&latency, 99) / 1000 : NAN;
}

void buckets_add_node(json_t *status, const struct sample *info, const json_t *config, const char *node)
{
    static const char *const copied[] = {"location",        "state",       "error",  "size_bytes", "max_size_bytes",
                                         "unmovable_bytes", "never_bytes", "errors", "lost",       "recently_lost"};
    if (!row_text(info->now, "bucket.state")[0])
        return;

    json_t *row = json_pack("{s:s}", "node", node);
    for (size_t i = 0; i < sizeof copied / sizeof copied[0]; i++) {
        char field[32];
        snprintf(field, sizeof field, "bucket.%s", copied[i]);
        json_t *value = json_object_get(info->now, field); /* a replica has only a few */
        json_object_set(row, copied[i], value ? value : json_null());
    }
    row_set_text(row, "error", row_text(info->now, "bucket.error")); /* null instead of "" */
    row_set_text(row, "max_size_source", row_text(row_find(config, "name", "max-size"), "source"));
    row_set_real(row, "used_ratio", row_number(row, "size_bytes") / row_number(row, "max_size_bytes"));

    row_set_real(row, "gets_per_s", sample_rate(info, "bucket.gets"));
    row_set_real(row, "get_p99_us", p99_us(info, "bucket.get_duration"));
    row_set_real(row, "puts_per_s", sample_rate(info, "bucket.puts"));
    row_set_real(row, "put_p99_us", p99_us(info, "bucket.put_duration"));

    if (!json_object_get(status, "buckets"))
        json_object_set_new(status, "buckets", json_array());
    json_array_append_new(json_object_get(status, "buckets"), row);
}
