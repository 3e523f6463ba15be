/* kv watch: prints changes as they happen.
 *
 * Each reply ends with the position from which to resume: an index, or a cursor if the store has several shards. No
 * event is therefore lost or printed twice, either between requests or across a disconnection, after which the client
 * library resends the request.
 */
#include "kvcore/cli/cmd/commands.h"

#include "kvcore/base/check.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/key_ambiguity.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/client/watch/events.h"
#include "kvcore/client/watch/watch_cursor.h"
#include "kvcore/os/signal_state.h"

#include <inttypes.h>
#include <signal.h>
#include <stdlib.h>

struct watch_command {
    struct cli *cli;
    struct kv_request request;
    struct buf cursor;
    bool prints_cursors; /* --places: print the resume position after each page */
    int64_t count;       /* events still to print; 0 means no limit */
    bool raw;            /* print keys without quotes where the line stays unambiguous */
    bool has_printed;    /* at least one event was printed */
    bool is_disconnected;
    uv_signal_t interrupt;
    uv_timer_t timer;
};

/* --- events --- */

static void print_json(const struct event *event)
{
    json_t *object = json_object();
    json_object_set_new(object, "index", json_integer((json_int_t)event->index));
    json_object_set_new(object, "time_ns", json_integer((json_int_t)event->time_ns));
    json_object_set_new(object, "event", output_json_bytes(event->kind));
    json_object_set_new(object, "key", output_json_bytes(event->key));
    if (event->to.data)
        json_object_set_new(object, "to", output_json_bytes(event->to));
    if (event->dir)
        json_object_set_new(object, "dir", json_true());
    CHECK(output_json_dump(object, stdout, JSON_COMPACT) == 0 || output_failed());
    json_decref(object);
    fputc('\n', stdout);
}

/* Returns the --since argument that resumes after the last row of a reply. The caller frees it. */
static char *cursor_text(const struct event *last)
{
    char *text;
    CHECK((last->cursor.len ? asprintf(&text, "%.*s", (int)last->cursor.len, last->cursor.data)
                            : asprintf(&text, "%" PRIu64, last->index)) >= 0);
    return text;
}

static void print_cursor(const struct watch_command *watch, const struct event *last)
{
    char *text = cursor_text(last);
    printf(watch->cli->json ? "{\"event\":\"place\",\"place\":\"%s\"}\n" : "%s place\n", text);
    free(text);
}

/* Prints the events of a page and advances the request past them. Returns true once --count events have been
 * printed. */
static bool print_page(struct watch_command *watch, const struct kv_reply *reply)
{
    struct event event;
    bool enough = false;
    for (size_t at = 0; events_next(reply, &at, &event) && !(enough && event.kind.data);) {
        if (!event.kind.data) {
            event_continue(&watch->request, &event, &watch->cursor);
            if (watch->prints_cursors)
                print_cursor(watch, &event);
            continue;
        }
        if (watch->cli->json)
            print_json(&event);
        else
            event_print(stdout, &event, watch->raw);
        watch->has_printed = true;
        enough = watch->count && --watch->count == 0;
    }
    fflush(stdout);
    return enough;
}

/* --- the connection --- */

/* These three callbacks fire only while waiting for a reply, so they never interrupt a line of output. */

static void on_interrupt(uv_signal_t *signal, int number)
{
    (void)signal;
    (void)number;
    exit(output_finish(EXIT_OK));
}

static void on_timer(uv_timer_t *timer)
{
    const struct watch_command *watch = timer->data;
    exit(output_finish(watch->has_printed && !watch->count ? EXIT_OK : EXIT_NO));
}

static void on_state(void *user, bool is_connected, const struct errmsg *reason)
{
    struct watch_command *watch = user;
    bool has_cursor = watch->request.options & (KV_OPT_SINCE | KV_OPT_CURSOR);
    if (is_connected && watch->is_disconnected && watch->request.options & KV_OPT_CURSOR)
        cli_error(watch->cli, "reconnected, resuming from the last position");
    else if (is_connected && watch->is_disconnected)
        cli_error(watch->cli, "reconnected, resuming after index %" PRIu64, watch->request.offset);
    else if (!is_connected && has_cursor && !watch->is_disconnected)
        cli_error(watch->cli, "%s; will resume when the server is back", reason->text);
    watch->is_disconnected = !is_connected && has_cursor;
}

static int connect_to(struct watch_command *watch, int64_t timeout_ms)
{
    struct cli *cli = watch->cli;
    struct client_options options = cli_client_options(cli, KV_OP_WATCH);
    options.name = "kv watch";
    options.on_state = on_state;
    options.user = watch;
    int rc = client_new(cli->loop, &cli->address, &options, &cli->client);
    if (rc < 0) {
        cli_error(cli, "cannot connect: %s", uv_strerror(rc));
        return EXIT_FAILED;
    }
    key_ambiguity_start(cli);
    uv_signal_init(cli->loop, &watch->interrupt);
    uv_timer_init(cli->loop, &watch->timer);
    watch->timer.data = watch;
    if (!signal_is_ignored(SIGINT))
        uv_signal_start(&watch->interrupt, on_interrupt, SIGINT);
    if (timeout_ms)
        uv_timer_start(&watch->timer, on_timer, (uint64_t)timeout_ms, 0);
    return EXIT_OK;
}

static int follow(struct watch_command *watch)
{
    while (!output_failed()) {
        const struct kv_reply *reply = cli_call(watch->cli, &watch->request);
        if (reply->error == -ETIMEDOUT && watch->is_disconnected)
            continue; /* the outage may last longer than the request timeout */
        int exit_code = cli_check(watch->cli, NULL, reply);
        if (exit_code)
            return exit_code;
        if (print_page(watch, reply))
            return EXIT_OK;
    }
    return EXIT_OK;
}

/* --- the command --- */

/* Prints the store's current position, for a later --since. */
static int print_index(struct watch_command *watch)
{
    const struct kv_reply *reply = cli_call(watch->cli, &(struct kv_request){.op = KV_OP_WATCH});
    int exit_code = cli_check(watch->cli, NULL, reply);
    struct event last;
    size_t at = 0;
    if (exit_code != EXIT_OK || !events_next(reply, &at, &last))
        return exit_code;
    char *text = cursor_text(&last);
    printf(watch->cli->json && last.cursor.len ? "\"%s\"\n" : "%s\n", text);
    free(text);
    return EXIT_OK;
}

/* Parses the argument of --since, which is an index or a cursor. */
static void parse_since(const struct args *args, const char *text, struct kv_request *request)
{
    struct watch_cursor cursor = {0};
    request->after = bytes_of(text);
    request->options = watch_cursor_decode(&cursor, request->after) == 0 ? KV_OPT_CURSOR : KV_OPT_SINCE;
    watch_cursor_close(&cursor);
    if (request->options == KV_OPT_SINCE)
        request->offset = (uint64_t)args_integer(args, "--since", text, 0, INT64_MAX);
}

int run_watch(struct cli *cli, int argc, char **argv)
{
    enum { OPTION_TIMEOUT = 256, OPTION_INDEX, OPTION_RAW, OPTION_PLACES };
    static const struct option options[] = {{"since", required_argument, NULL, 's'},
                                            {"count", required_argument, NULL, 'c'},
                                            {"timeout", required_argument, NULL, OPTION_TIMEOUT},
                                            {"index", no_argument, NULL, OPTION_INDEX},
                                            {"raw", no_argument, NULL, OPTION_RAW},
                                            {"places", no_argument, NULL, OPTION_PLACES},
                                            ARGS_COMMON};
    struct args args;
    struct watch_command watch = {.cli = cli, .request = {.op = KV_OP_WATCH}};
    int64_t timeout_ms = 0;
    bool only_index = false;
    args_begin(&args, cli, argc, argv, "s:c:", options);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        switch (option) {
        case 's':
            parse_since(&args, optarg, &watch.request);
            break;
        case 'c':
            watch.count = args_integer(&args, "--count", optarg, 1, INT64_MAX);
            break;
        case OPTION_TIMEOUT:
            timeout_ms = args_duration_ms(&args, optarg);
            break;
        case OPTION_RAW:
            watch.raw = true;
            break;
        case OPTION_PLACES:
            watch.prints_cursors = true;
            break;
        case OPTION_INDEX:
            only_index = true;
            break;
        }
    args_expect(&args, 0, -1);
    if (only_index && (watch.count || timeout_ms || watch.request.options))
        cli_error(cli, "--since, --count and --timeout have no effect with --index");
    if (only_index)
        return print_index(&watch);
    for (int i = 0; i < args.count; i++)
        args_directory(args.operands[i]);
    struct kv_ref *prefixes = args.count ? cli_refs_new(args.operands, args.count, 1) : NULL;
    watch.request.inodes = prefixes;
    watch.request.inode_count = (size_t)args.count;
    int exit_code = connect_to(&watch, timeout_ms);
    if (exit_code == EXIT_OK) {
        exit_code = follow(&watch);
        uv_close((uv_handle_t *)&watch.interrupt, NULL);
        uv_close((uv_handle_t *)&watch.timer, NULL);
        cli_disconnect(cli); /* also stops further on_state messages */
        uv_run(cli->loop, UV_RUN_DEFAULT);
    }
    buf_close(&watch.cursor);
    free(prefixes);
    return exit_code;
}
