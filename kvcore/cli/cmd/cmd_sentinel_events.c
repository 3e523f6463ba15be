/* kv sentinel events. With --follow, polls for events newer than the last one printed.
 *
 * Event numbers are local to each sentinel. When a different sentinel replies, the command therefore fetches all its
 * events and continues by timestamp. Two sentinels record the same event at slightly different times, so an event that
 * matches a recently printed one is skipped.
 *
 * A failover that a sentinel has copied from another has a later number than its time suggests (event_log.h).
 */
#include "kvcore/base/error.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/cli/common/sentinels.h"
#include "kvcore/status/target.h"

#include <stdio.h>
#include <time.h>

enum {
    POLL_MS = 200,
    REPLY_TIMEOUT_MS = 1000, /* after this timeout, switch to another sentinel */
    RECENT_MAX = 32,
    CHANGES_MAX = 1000, /* as many as a sentinel keeps */
    DUPLICATE_WINDOW_MS = 2000,
};

struct event_tail {
    struct cli *cli;
    struct address_node sentinel; /* the sentinel that replied last */
    uint64_t since;               /* number of that sentinel's last event */
    json_t *recent;               /* the most recently printed events */
    json_t *changes;              /* the printed changes of primary */
    int name_width;               /* length of the longest shard name so far */
};

static int64_t time_ns_of(const json_t *event) { return row_integer(event, "time_ns"); }

static int wider(int width, const char *text) { return (int)strlen(text) > width ? (int)strlen(text) : width; }

static void print_event(const json_t *event, int name_width)
{
    const char *name = row_text(event, "name");
    time_t seconds = (time_t)(time_ns_of(event) / 1000000000);
    struct tm local;
    char when[32] = "";
    if (localtime_r(&seconds, &local))
        strftime(when, sizeof when, "%Y-%m-%d %H:%M:%S", &local);
    output_line("%s.%03d  %-*s  %-11s  %s", when, (int)(time_ns_of(event) / 1000000 % 1000), name_width,
                name[0] ? name : "-", row_text(event, "event"), row_text(event, "text"));
}

/* Returns whether the events printed from another sentinel already cover this event. */
static bool is_duplicate(const json_t *recent, const json_t *event)
{
    for (size_t i = 0; i < json_array_size(recent); i++) {
        const json_t *printed = json_array_get(recent, i);
        int64_t later_ms = (time_ns_of(event) - time_ns_of(printed)) / 1000000;
        bool is_same =
            row_is(event, "name", row_text(printed, "name")) && row_is(event, "text", row_text(printed, "text"));
        if (time_ns_of(event) <= time_ns_of(printed) || (later_ms < DUPLICATE_WINDOW_MS && is_same))
            return true;
    }
    return false;
}

/* A sentinel that has restarted sends the earlier changes of primary again. */
static bool is_repeated_change(struct event_tail *tail, const json_t *event)
{
    struct primary_change change = {row_text(event, "name"), row_text(event, "event"), row_text(event, "text")};
    if (target_has_primary_change(tail->changes, "name", change))
        return true;
    json_array_append(tail->changes, (json_t *)event);
    if (json_array_size(tail->changes) > CHANGES_MAX)
        json_array_remove(tail->changes, 0);
    return false;
}

/* Returns the rows of a reply, oldest first. */
static json_t *sort_by_time(const struct kv_reply *reply)
{
    json_t *rows = rows_json(reply), *sorted = json_array(), *event;
    for (size_t i = 0; (event = json_array_get(rows, i)); i++) {
        size_t at = i;
        while (at && time_ns_of(json_array_get(sorted, at - 1)) > time_ns_of(event))
            at--;
        json_array_insert(sorted, at, event);
    }
    json_decref(rows);
    return sorted;
}

static void print_new_events(struct event_tail *tail, const struct kv_reply *reply)
{
    json_t *events = sort_by_time(reply), *before = tail->since ? NULL : json_copy(tail->recent);
    tail->name_width = wider(tail->name_width, tail->cli->address.monitor);
    for (size_t i = 0; i < json_array_size(events); i++)
        tail->name_width = wider(tail->name_width, row_text(json_array_get(events, i), "name"));
    for (size_t i = 0; i < json_array_size(events); i++) {
        json_t *event = json_array_get(events, i);
        uint64_t number = (uint64_t)row_integer(event, "number");
        tail->since = number > tail->since ? number : tail->since;
        if (primary_change_kind(row_text(event, "event")) ? is_repeated_change(tail, event)
                                                          : is_duplicate(before, event))
            continue;
        if (tail->cli->json)
            output_json(json_incref(event));
        else
            print_event(event, tail->name_width);
        json_array_append(tail->recent, event);
        if (json_array_size(tail->recent) > RECENT_MAX)
            json_array_remove(tail->recent, 0);
    }
    json_decref(before);
    json_decref(events);
    fflush(stdout);
}

/* Records which sentinel replied. Returns whether it differs from the previous one. */
static bool update_sentinel(struct event_tail *tail)
{
    struct address_node before = tail->sentinel;
    client_node(tail->cli->client, &tail->sentinel);
    return before.port != tail->sentinel.port || strcmp(before.host, tail->sentinel.host) != 0;
}

/* Prints the events of the first `reply`, and then polls for more. */
static int follow(struct event_tail *tail, const struct kv_reply *reply)
{
    struct cli *cli = tail->cli;
    bool is_disconnected = false;
    update_sentinel(tail);
    print_new_events(tail, reply);
    cli->timeout_ms = REPLY_TIMEOUT_MS;
    cli_disconnect(cli);
    for (uv_sleep(POLL_MS); !output_failed(); uv_sleep(POLL_MS)) {
        reply = sentinels_call(cli, KV_OP_EVENTS, tail->since);
        if (reply->error && !cli_is_unreachable(reply->error))
            return cli_check(cli, NULL, reply);
        if (reply->error && !is_disconnected)
            cli_error(cli, "%s; retrying", reply->text);
        is_disconnected = reply->error;
        if (is_disconnected)
            cli_disconnect(cli);
        else if (update_sentinel(tail))
            tail->since = 0;
        else
            print_new_events(tail, reply);
    }
    return EXIT_OK; /* output_finish reports the write error */
}

int run_events(struct cli *cli, int argc, char **argv)
{
    struct args args;
    bool follows = args_parse_flag(&args, cli, argc, argv, "f", "follow");
    args_expect(&args, 0, 1);
    int exit_code = sentinels_find_named(&args, SENTINELS_WHOLE_STORE);
    if (exit_code != EXIT_OK)
        return exit_code;
    const struct kv_reply *reply = sentinels_call(cli, KV_OP_EVENTS, 0);
    if (reply->error)
        return cli_check(cli, NULL, reply);
    struct event_tail tail = {.cli = cli, .recent = json_array(), .changes = json_array()};
    if (follows)
        exit_code = follow(&tail, reply);
    else if (cli->json)
        output_json(sort_by_time(reply));
    else
        print_new_events(&tail, reply);
    json_decref(tail.recent);
    json_decref(tail.changes);
    return exit_code;
}
