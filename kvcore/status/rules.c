#include "kvcore/status/rules.h"

#include <stdarg.h>
#include <stdio.h>

void rule_report(const struct rule_input *input, const char *format, ...)
{
    va_list args;
    va_start(args, format);
    json_t *both = json_vsprintf(format, args);
    va_end(args);
    const char *text = both ? json_string_value(both) : "";
    size_t len = strcspn(text, "\n");
    json_array_append_new(input->matches,
                          json_pack("{s:i,s:s,s:s,s:s,s:f,s:s%,s:s,s:s,s:s}", "rule", input->rule, "kind", input->kind,
                                    "subject", input->subject, "shard", row_text(input->shard, "name"), "age_ms",
                                    input->age_ms, "text", text, len, "remedy", text + len + (text[len] == '\n'),
                                    "unreachable", row_text(input->row, "unreachable"), "lagging",
                                    row_text(input->row, "lagging")));
    json_decref(both);
}

bool rule_has_match(const json_t *matches, const char *kind, const char *subject)
{
    for (size_t i = 0; i < json_array_size(matches); i++)
        if (row_is(json_array_get(matches, i), "kind", kind) && row_is(json_array_get(matches, i), "subject", subject))
            return true;
    return false;
}

const json_t *rule_primary(const json_t *shard)
{
    return row_find(json_object_get(shard, "members"), "role", "primary");
}

bool rule_is_suspended(const json_t *shard)
{
    return row_flag(rule_primary(shard), "suspended") && !row_flag(shard, "monitored");
}

/* The client gives every failure to connect the code ECONNREFUSED, so only libuv's text tells a missing route. */
bool rule_is_cut_off(const json_t *daemon)
{
    return row_is(daemon, "error_code", "ETIMEDOUT") || strstr(row_text(daemon, "error"), "is unreachable");
}

bool rule_lacks_sentinel_majority(const json_t *status)
{
    const json_t *sentinels = json_object_get(status, "sentinels");
    size_t down = 0;
    for (size_t i = 0; i < json_array_size(sentinels); i++)
        down += row_is(json_array_get(sentinels, i), "state", "down");
    return down > 0 && 2 * down >= json_array_size(sentinels);
}

struct size_text rule_size(const json_t *row, const char *field)
{
    return progress_size((uint64_t)row_integer(row, field));
}

struct title rule_title(const json_t *shard, const json_t *daemon)
{
    struct title title;
    const char *name = row_is(shard, "name", row_text(daemon, "address")) ? "" : row_text(shard, "name");
    bool is_alone = shard && !json_is_boolean(json_object_get(daemon, "in_sync"));
    snprintf(title.text, sizeof title.text, "The %s %s%s%s", is_alone ? "node" : row_text(daemon, "role"),
             row_text(daemon, "address"), name[0] ? " of " : "", name);
    return title;
}
