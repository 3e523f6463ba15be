#include "kvcore/cli/top/cmd_top.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/cli/common/args.h"
#include "kvcore/cli/common/key_args.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/top/mount_top.h"
#include "kvcore/cli/top/screen.h"
#include "kvcore/status/collector.h"
#include "kvcore/status/row.h"

#include <locale.h>
#include <stdlib.h>

enum { INTERVAL_MS_DEFAULT = 1000, INTERVAL_MS_MIN = 100, INTERVAL_MS_MAX = 3600000 };

struct top {
    struct cli *cli;
    struct collector *collector; /* NULL once the command is ending */
    struct screen screen;        /* its content is the last status */
    int64_t count, frames;       /* a count of 0 means no limit */
    bool is_full_screen;
};

static void stop(struct top *top)
{
    collector_free(top->collector);
    top->collector = NULL;
    if (top->is_full_screen)
        screen_close(&top->screen);
}

static void on_quit(struct screen *screen) { stop(container_of(screen, struct top, screen)); }

static int error_of(const json_t *status)
{
    const char *name = row_text(status, "error_code");
    return name[0] ? error_from_name(name, strlen(name)) : 0;
}

/* The first status has no rates, so it does not count as a frame. If it shows that the address or the login is wrong,
 * the command ends. A store that fails later, or does not reply at all, is what the operator wants to watch. */
static void on_status(void *user, json_t *status)
{
    struct top *top = user;
    bool is_first = !top->screen.content;
    json_decref(top->screen.content);
    top->screen.content = json_incref(status);
    if (is_first && error_of(status) && error_of(status) != -ETIMEDOUT) {
        stop(top);
        return;
    }
    if (top->is_full_screen) {
        screen_print(&top->screen, SCREEN_REDRAW);
    } else if (!is_first && top->cli->json) {
        output_json(json_incref(status));
    } else if (!is_first) {
        output_bytes(bytes_of(top->frames ? "\n" : ""));
        screen_print(&top->screen, SCREEN_PLAIN);
    }
    top->frames += !is_first;
    bool is_last = top->count && top->frames == top->count;
    if (is_last || output_failed())
        stop(top);
    if (is_last && top->is_full_screen) /* the frame has vanished with the alternate screen */
        screen_print(&top->screen, SCREEN_KEEP);
}

/* Returns the mount point, or NULL. */
static const char *read_options(struct top *top, int argc, char **argv, struct collector_options *options)
{
    static const struct option longs[] = {{"node", no_argument, NULL, 'N'},
                                          {"interval", required_argument, NULL, 'i'},
                                          {"count", required_argument, NULL, 'n'},
                                          ARGS_COMMON};
    const struct address *address = &top->cli->address;
    int64_t interval_ms = INTERVAL_MS_DEFAULT;
    struct args args;
    args_begin(&args, top->cli, argc, argv, "i:n:", longs);
    for (int option; (option = args_next(&args)) != ARGS_END;)
        if (option == 'N')
            options->this_node = true;
        else if (option == 'i')
            interval_ms = args_duration_ms(&args, optarg);
        else
            top->count = args_integer(&args, "COUNT", optarg, 1, INT64_MAX);
    args_expect(&args, 0, 1);
    if (args.count && options->this_node)
        args_fail(&args, "--node shows a node, not a mount: omit it or the mount point");
    if (interval_ms < INTERVAL_MS_MIN || interval_ms > INTERVAL_MS_MAX)
        args_fail(&args, "the interval must be between 100ms and 1h");
    if (!args.count)
        key_args_resolve(top->cli, NULL, 0, 1); /* selects the store; a mount needs no address and no login */
    else if (top->cli->has_store_option)
        cli_error(top->cli, "-s has no effect with a mount point");
    if (options->this_node && (address->by_sentinels || address->other_count))
        args_fail(&args, "--node shows one node, but %s names %s: name the node with -s kv://HOST:PORT", address->text,
                  address->by_sentinels ? "sentinels" : "several");
    options->interval_ms = (uint32_t)interval_ms;
    return args.count ? args.operands[0] : NULL;
}

/* Reports the error of the last status, if any, like that of a request. */
static int check_status(const struct top *top)
{
    struct kv_reply reply = {0};
    if (error_of(top->screen.content))
        kv_reply_fail(&reply, error_of(top->screen.content), "%s: %s", top->cli->address.text,
                      row_text(top->screen.content, "error"));
    top->cli->last_op = KV_OP_INFO;
    return cli_check(top->cli, NULL, &reply);
}

int run_top(struct cli *cli, int argc, char **argv)
{
    struct top top = {.cli = cli, .screen = {.render = frame_render, .on_quit = on_quit}};
    struct collector_options options = {.name = "kv top", .on_status = on_status, .user = &top};
    const char *mountpoint = read_options(&top, argc, argv, &options);
    if (!setlocale(LC_CTYPE, "C.UTF-8"))
        setlocale(LC_CTYPE, "");
    if (mountpoint)
        return mount_top_run(cli, mountpoint, options.interval_ms, top.count);
    top.is_full_screen = !cli->json && screen_is_available();
    if (!options.this_node)
        cli_use_cached_node(cli);
    int rc = collector_new(cli->loop, &cli->address, &options, &top.collector);
    if (rc < 0) {
        cli_error(cli, "cannot start polling: %s", error_text(rc));
        return EXIT_FAILED;
    }
    if (top.is_full_screen)
        screen_open(&top.screen, cli->loop);
    uv_run(cli->loop, UV_RUN_DEFAULT);
    int exit_code = check_status(&top);
    json_decref(top.screen.content);
    return exit_code;
}
