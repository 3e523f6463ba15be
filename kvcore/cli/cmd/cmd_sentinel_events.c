/* kv sentinel events. With --follow it asks again and again for what is newer than the last event.
 *
 * Each sentinel numbers its own events. So when another one answers, that is asked for all it has, and the output goes
 * on by time. Two sentinels note one happening a moment apart: what was printed just before is not printed again.
 */
#include "kvcore/base/error.h"
#include "kvcore/cli/cmd/commands.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/rows.h"
#include "kvcore/cli/common/sentinels.h"

#include <stdio.h>
#include <time.h>

enum {
    ASK_EACH_MS = 200,
    ANSWER_MS = 1000, /* a sentinel that is silent for so long is left for another */
    RECENT_MAX = 32,
    SAME_WITHIN_MS = 2000,
};

struct follower {
    struct tool *tool;
    struct address_node sentinel; /* the one that has answered last */
    uint64_t since;               /* the number of its last event */
    json_t *recent;               /* the last events that were printed */
    int name_width;               /* of the longest name of a shard so far */
};

static int64_t time_ns_of(const json_t *event) { return json_integer_value(json_object_get(event, "time_ns")); }

static int wider(int width, const char *text) { return (int)strlen(text) > width ? (int)strlen(text) : width; }

static void print_event(const json_t *event, int name_width)
{
    const char *name = sentinels_text(event, "name");
    time_t seconds = (time_t)(time_ns_of(event) / 1000000000);
    struct tm local;
    char when[32] = "";
    if (localtime_r(&seconds, &local))
        strftime(when, sizeof when, "%Y-%m-%d %H:%M:%S", &local);
    printf("%s.%03d  %-*s  %-11s  %s\n", when, (int)(time_ns_of(event) / 1000000 % 1000), name_width,
           name[0] ? name : "-", sentinels_text(event, "event"), sentinels_text(event, "text"));
}

static bool is_equal(const json_t *a, const json_t *b, const char *field)
{
    return strcmp(sentinels_text(a, field), sentinels_text(b, field)) == 0;
}

/* Has another sentinel's account covered this event? */
static bool is_covered(const json_t *recent, const json_t *event)
{
    for (size_t i = 0; i < json_array_size(recent); i++) {
        const json_t *printed = json_array_get(recent, i);
        int64_t later_ms = (time_ns_of(event) - time_ns_of(printed)) / 1000000;
        if (time_ns_of(event) <= time_ns_of(printed) ||
            (later_ms < SAME_WITHIN_MS && is_equal(event, printed, "name") && is_equal(event, printed, "text")))
            return true;
    }
    return false;
}

static void take_events(struct follower *follower, const struct kv_reply *reply)
{
    json_t *events = rows_json(reply), *before = follower->since ? NULL : json_copy(follower->recent);
    follower->name_width = wider(follower->name_width, follower->tool->address.monitor);
    for (size_t i = 0; i < json_array_size(events); i++)
        follower->name_width = wider(follower->name_width, sentinels_text(json_array_get(events, i), "name"));
    for (size_t i = 0; i < json_array_size(events); i++) {
        json_t *event = json_array_get(events, i);
        follower->since = (uint64_t)json_integer_value(json_object_get(event, "number"));
        if (is_covered(before, event))
            continue;
        if (follower->tool->json)
            output_json(json_incref(event));
        else
            print_event(event, follower->name_width);
        json_array_append(follower->recent, event);
        if (json_array_size(follower->recent) > RECENT_MAX)
            json_array_remove(follower->recent, 0);
    }
    json_decref(before);
    json_decref(events);
    fflush(stdout);
}

/* Notes who has answered. True: another sentinel than before. */
static bool has_changed(struct follower *follower)
{
    struct address_node before = follower->sentinel;
    client_node(follower->tool->client, &follower->sentinel);
    return before.port != follower->sentinel.port || strcmp(before.host, follower->sentinel.host) != 0;
}

static bool is_absence(int error) { return error == -ETIMEDOUT || error == -ECONNREFUSED || error == -ECONNRESET; }

/* `reply`: the first answer. */
static int follow(struct follower *follower, const struct kv_reply *reply)
{
    struct tool *tool = follower->tool;
    bool is_away = false;
    has_changed(follower);
    take_events(follower, reply);
    tool->timeout_ms = ANSWER_MS;
    tool_disconnect(tool);
    for (uv_sleep(ASK_EACH_MS); !output_failed(); uv_sleep(ASK_EACH_MS)) {
        reply = sentinels_call(tool, KV_OP_EVENTS, follower->since);
        if (reply->error && !is_absence(reply->error))
            return tool_check(tool, NULL, reply);
        if (reply->error && !is_away)
            tool_complain(tool, "%s; trying on", reply->text);
        is_away = reply->error;
        if (is_away)
            tool_disconnect(tool);
        else if (has_changed(follower))
            follower->since = 0;
        else
            take_events(follower, reply);
    }
    return EXIT_OK; /* output_finish tells of the failure */
}

int run_events(struct tool *tool, int argc, char **argv)
{
    static const struct option longs[] = {{"follow", no_argument, NULL, 'f'}, ARGS_COMMON};
    struct args args;
    bool follows = false;
    args_begin(&args, tool, argc, argv, "f", longs);
    while (args_next(&args) != ARGS_END)
        follows = true;
    args_expect(&args, 0, 1);
    int exit_code = sentinels_find_named(&args, SENTINELS_WHOLE_STORE);
    if (exit_code != EXIT_OK)
        return exit_code;
    const struct kv_reply *reply = sentinels_call(tool, KV_OP_EVENTS, 0);
    if (reply->error)
        return tool_check(tool, NULL, reply);
    struct follower follower = {.tool = tool, .recent = json_array()};
    if (follows)
        exit_code = follow(&follower, reply);
    else if (tool->json)
        output_json(rows_json(reply));
    else
        take_events(&follower, reply);
    json_decref(follower.recent);
    return exit_code;
}
