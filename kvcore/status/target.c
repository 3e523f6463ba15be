#include "kvcore/status/target.h"

#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"

#include <stdio.h>
#include <stdlib.h>

struct target *target_new(const char *address, enum target_kind kind, void *owner)
{
    struct target *target = calloc(1, sizeof *target);
    if (!target)
        return NULL;
    snprintf(target->address, sizeof target->address, "%s", address);
    target->kind = kind;
    target->owner = owner;
    for (int i = 0; i < QUERY_COUNT; i++)
        target->samples[i].target = target;
    return target;
}

void target_free(struct target *target)
{
    for (int i = 0; i < QUERY_COUNT; i++) {
        json_decref(target->samples[i].now);
        json_decref(target->samples[i].before);
    }
    free(target);
}

/* --- replies --- */

json_t *target_reply_json(const struct kv_reply *reply)
{
    bool has_rows = reply->kind == KV_REPLY_ROWS;
    json_t *whole = has_rows ? json_array() : json_object(), *row = has_rows ? NULL : whole;
    for (size_t i = 0; (has_rows || reply->kind == KV_REPLY_MAP) && i < reply->count; i++) {
        const struct kv_field *field = &reply->fields[i];
        if (has_rows && field->starts_row && json_array_append_new(whole, row = json_object()) < 0)
            break;
        json_object_set_new(row, field->name,
                            field->text.data ? row_string(field->text) : json_integer((json_int_t)field->number));
    }
    return whole;
}

bool target_has_primary_change(const json_t *events, const char *shard_field, struct primary_change change)
{
    const json_t *row;
    for (size_t i = 0; (row = json_array_get(events, i)); i++) {
        struct primary_change listed = {row_text(row, shard_field), row_text(row, "event"), row_text(row, "text")};
        if (primary_change_equal(listed, change))
            return true;
    }
    return false;
}

void target_drop_minor_events(json_t *events, size_t max, bool is_newest_first)
{
    for (size_t kept = 0; json_array_size(events) > max && kept + 1 < json_array_size(events);) {
        size_t oldest = is_newest_first ? json_array_size(events) - 1 - kept : kept;
        if (primary_change_kind(row_text(json_array_get(events, oldest), "event")))
            kept++;
        else
            json_array_remove(events, oldest);
    }
}

/* A sentinel sends only the events since the last poll, so the earlier ones are kept in front of them. */
static void prepend_events(json_t **events, const json_t *earlier)
{
    json_t *all = earlier ? json_copy((json_t *)earlier) : json_array();
    json_array_extend(all, *events);
    target_drop_minor_events(all, STATUS_EVENTS_MAX, false);
    while (json_array_size(all) > STATUS_EVENTS_MAX)
        json_array_remove(all, 0);
    json_decref(*events);
    *events = all;
}

/* The counters of a daemon that has restarted cannot be compared with the earlier ones. */
static void check_restart(struct target *target)
{
    const struct sample *info = &target->samples[QUERY_INFO];
    if (row_number(info->now, "server.pid") == row_number(info->before, "server.pid") &&
        row_number(info->now, "server.uptime_s") >= row_number(info->before, "server.uptime_s"))
        return;
    json_decref(info->before);
    target->samples[QUERY_INFO].before = NULL;
}

static void identify(struct target *target)
{
    const json_t *info = target_last(target, QUERY_INFO);
    const json_t *self =
        target->kind == TARGET_SENTINEL
            ? row_find(target_last(target, QUERY_SENTINELS), "state", "this")
            : row_find(target_last(target, QUERY_REPLICAS), "node", row_text(info, "persistence.node"));
    if (self && !row_is(self, "address", "-")) /* a replica that is not a member yet does not know its address */
        snprintf(target->listed, sizeof target->listed, "%s", row_text(self, "address"));
}

void target_record(struct target *target, enum query query, const struct kv_reply *reply, int64_t now_ms)
{
    struct sample *sample = &target->samples[query];
    bool follows_error = sample->error;
    sample->is_pending = false;
    sample->error = reply->error;
    if (query == QUERY_INFO && reply->error == -ENOTSUP) /* only a sentinel replies with this error */
        target->kind = TARGET_SENTINEL;
    else if (reply->error && sample == target_probe(target))
        snprintf(target->error_text, sizeof target->error_text, "%s",
                 reply->text[0] ? reply->text : error_text(reply->error));
    if (reply->error)
        return;
    json_t *rows = target_reply_json(reply);
    if (query == QUERY_EVENTS)
        prepend_events(&rows, sample->now);
    json_decref(sample->before);
    if (follows_error)
        json_decref(sample->now);
    sample->before = follows_error ? NULL : sample->now;
    sample->before_ms = sample->now_ms;
    sample->now = rows;
    sample->now_ms = now_ms;
    if (query == QUERY_INFO) {
        check_restart(target);
        target->kind = row_is(rows, "server.mode", "proxy")      ? TARGET_PROXY
                       : row_is(rows, "server.mode", "sentinel") ? TARGET_SENTINEL
                                                                 : TARGET_NODE;
    }
    identify(target);
}

/* --- health --- */

const struct sample *target_probe(const struct target *target)
{
    return &target->samples[target->kind == TARGET_SENTINEL ? QUERY_SENTINELS : QUERY_INFO];
}

bool target_is_down(const struct target *target, int64_t now_ms)
{
    const struct sample *probe = target_probe(target);
    return probe->error || (probe->is_pending && now_ms - probe->sent_ms >= STATUS_OVERDUE_MS);
}

bool target_is_up(const struct target *target, int64_t now_ms)
{
    return target_probe(target)->now && !target_is_down(target, now_ms);
}

bool target_error_is_denial(int error)
{
    return error == KV_NOAUTH || error == KV_TLS || error == -EACCES || error == -EPERM;
}

const struct sample *target_current(const struct target *target, enum query query, int64_t now_ms)
{
    static const struct sample empty;
    return target_is_up(target, now_ms) && !target->samples[query].error ? &target->samples[query] : &empty;
}

/* --- differences --- */

double sample_rate_of(const struct sample *sample, double now, double before)
{
    if (!sample->before || sample->now_ms <= sample->before_ms || now < before)
        return NAN;
    return (now - before) * 1000 / (double)(sample->now_ms - sample->before_ms);
}

double sample_rate(const struct sample *sample, const char *field)
{
    double before = row_number(sample->before, field); /* the counter of an operation appears with its first call */
    return sample_rate_of(sample, row_number(sample->now, field), isnan(before) ? 0 : before);
}

void sample_add_histogram(const struct sample *sample, const char *field, struct histogram *sum)
{
    struct histogram now, before;
    if (!sample->before || !histogram_parse(bytes_of(row_text(sample->now, field)), &now))
        return;
    if (histogram_parse(bytes_of(row_text(sample->before, field)), &before))
        now = histogram_difference(&now, &before);
    histogram_merge(sum, &now);
}
