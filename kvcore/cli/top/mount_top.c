#include "kvcore/cli/top/mount_top.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/cli/common/mount_path.h"
#include "kvcore/cli/common/output.h"
#include "kvcore/cli/top/hints.h"
#include "kvcore/cli/top/mount_frame.h"
#include "kvcore/cli/top/profile.h"
#include "kvcore/cli/top/screen.h"
#include "kvcore/status/row.h"

#include <fcntl.h>
#include <stdlib.h>
#include <sys/param.h>
#include <unistd.h>

enum { WINDOW_MS = 10000, PLAIN_WIDTH = 200, READ_BYTES = 1 << 20, CONTROL_FILE_BYTES_MAX = 1 << 20 };

struct mount_top {
    struct cli *cli;
    const char *mountpoint;
    int pipe;         /* the trace, or -1 */
    struct buf input; /* the start of a line */
    struct profile profile;
    json_t *config, *stats, *report;
    uv_poll_t poll;
    uv_timer_t timer;
    struct screen screen;
    uint32_t interval_ms;
    int64_t count, frames;
    bool is_full_screen, has_color;
    bool has_ended; /* the daemon has closed the trace */
};

/* --- control files --- */

static int open_control_file(const struct mount_top *top, const char *name)
{
    char path[PATH_MAX + 16];
    snprintf(path, sizeof path, "%s/.kvfs/%s", top->mountpoint, name);
    int fd = open(path, O_RDONLY | O_NONBLOCK | O_CLOEXEC);
    return fd < 0 ? -errno : fd;
}

/* Returns the file's "name: value" lines as an object, or NULL. An open file would make umount(8) fail. */
static json_t *read_fields(const struct mount_top *top, const char *name)
{
    struct buf text = {0};
    int fd = open_control_file(top, name);
    if (fd < 0)
        return NULL;
    bool is_read = buf_read_all(&text, fd, CONTROL_FILE_BYTES_MAX) == 0 && buf_append(&text, "", 1) == 0;
    json_t *fields = is_read ? json_object() : NULL;
    for (char *rest = text.data, *value; fields && (value = strsep(&rest, "\n"));) {
        const char *field = strsep(&value, ":");
        if (value && value[0])
            row_set_text(fields, field, value + 1);
    }
    close(fd);
    buf_close(&text);
    return fields;
}

static int open_trace(struct mount_top *top)
{
    top->pipe = open_control_file(top, "calls");
    top->profile.has_details = top->pipe != -ENOENT;
    if (!top->profile.has_details)
        top->pipe = open_control_file(top, "trace");
    if (top->pipe >= 0)
        return EXIT_OK;
    cli_error(top->cli, "cannot trace %s: %s", top->mountpoint,
              top->pipe == -EACCES   ? "only root and the user who mounted it may; run kv as one of them"
              : top->pipe == -EXDEV  ? "its kvfs runs in another PID namespace; run kv there"
              : top->pipe == -ENFILE ? "too many programs trace it; end one of them"
              : top->pipe == -ENOENT
                  ? "it has no .kvfs/trace; use the mount point of a kvfs 0.3.0 or later, not a bind mount"
                  : strerror(-top->pipe));
    return EXIT_FAILED;
}

static void read_trace(struct mount_top *top)
{
    struct buf *input = &top->input;
    CHECK(buf_reserve(input, READ_BYTES) == 0);
    ssize_t len = read(top->pipe, input->data + input->len, READ_BYTES);
    top->has_ended = len == 0;
    input->len += (size_t)MAX(len, 0);
    char *line = input->data;
    for (char *end; (end = memchr(line, '\n', input->len - (size_t)(line - input->data))); line = end + 1) {
        *end = '\0';
        profile_add_line(&top->profile, line);
    }
    buf_consume(input, (size_t)(line - input->data));
}

/* --- reports --- */

static json_int_t counter_of(const json_t *stats, const char *name) { return strtoll(row_text(stats, name), NULL, 10); }

/* The trace has a call only once it has ended. A blocked one has been counted, but has no latency yet. */
static void add_pending_notes(json_t *notes, json_t *stats)
{
    for (void *at = json_object_iter(stats); at; at = json_object_iter_next(stats, at)) {
        const char *name = json_object_iter_key(at);
        char operation[32], counter[48];
        long long ended = 0;
        if (sscanf(name, "latency.%31s", operation) != 1 || sscanf(row_text(stats, name), "count=%lld", &ended) != 1)
            continue;
        snprintf(counter, sizeof counter, "calls.%s", operation);
        long long pending = counter_of(stats, counter) - ended - (strcmp(operation, "lookup") == 0); /* of `stats` */
        if (pending > 0)
            json_array_append_new(
                notes,
                json_sprintf("Still waiting: %lld %s%s.", pending, operation,
                             strcmp(operation, "setlkw") == 0 ? ", for a lock; `kv locks` names its holder" : ""));
    }
}

static json_t *make_notes(const struct mount_top *top, const json_t *totals)
{
    json_t *notes = json_array();
    const char *outage = row_text(top->stats, "outage");
    if (row_is(top->stats, "connected", "no"))
        json_array_append_new(notes,
                              json_sprintf("The store is unavailable: %s.", outage[0] ? outage : "not connected"));
    if (!top->profile.has_details)
        json_array_append_new(notes,
                              json_string("This mount runs kvfs 0.3.0, which does not report which calls waited. "
                                          "Upgrade it to get the column WAITED and hints."));
    if (row_integer(totals, "lost_calls"))
        json_array_append_new(notes, json_sprintf("%lld calls are missing, because kv read the trace too slowly.",
                                                  row_integer(totals, "lost_calls")));
    else if (!row_integer(totals, "calls"))
        json_array_append_new(
            notes, json_string("No call has ended. Calls that the kernel serves from its caches do not appear."));
    add_pending_notes(notes, top->stats);
    return notes;
}

static void add_rows(json_t *report, json_t *window, const char *name)
{
    json_t *rows = json_array(), *table = json_object_get(window, name);
    for (void *at = json_object_iter(table); at; at = json_object_iter_next(table, at))
        json_array_append(rows, json_object_iter_value(at));
    json_object_set_new(report, name, rows);
    row_sort(report, name, "time_us");
}

static void update_report(struct mount_top *top)
{
    json_int_t old_recalls = counter_of(top->stats, "recalls.received");
    json_t *stats = top->has_ended ? NULL : read_fields(top, "stats");
    if (stats) {
        json_decref(top->stats);
        top->stats = stats;
    }
    top->frames++;
    int64_t intervals = MIN(top->frames, MAX(WINDOW_MS / top->interval_ms, 1));
    json_t *window = profile_end_interval(&top->profile, counter_of(top->stats, "recalls.received") - old_recalls,
                                          (size_t)intervals);
    const json_t *totals = json_object_get(json_object_get(window, "mount"), "all");
    json_decref(top->report);
    top->report =
        json_pack("{s:o,s:I,s:I,s:o,s:I,s:I,s:o,s:o}", "mountpoint", row_string(bytes_of(top->mountpoint)), "window_ms",
                  (json_int_t)(intervals * top->interval_ms), "calls", row_integer(totals, "calls"), "waited",
                  top->profile.has_details ? json_integer(row_integer(totals, "waited")) : json_null(), "recalls",
                  row_integer(totals, "recalls"), "lost_calls", row_integer(totals, "lost_calls"), "notes",
                  make_notes(top, totals), "hints", hints_find(window, top->config, top->stats));
    add_rows(top->report, window, "operations");
    add_rows(top->report, window, "paths");
    json_decref(window);
}

/* --- the loop --- */

static void print_frame(const struct mount_top *top, struct frame_size size, void (*print)(struct bytes lines))
{
    struct buf lines = {0};
    if (top->report)
        mount_frame_render(top->report, size, top->has_color, &lines);
    print(buf_bytes(&lines));
    buf_close(&lines);
}

static void on_redraw(struct screen *screen)
{
    print_frame(container_of(screen, struct mount_top, screen), screen_size(), screen_draw);
}

static void stop(struct mount_top *top)
{
    uv_close((uv_handle_t *)&top->poll, NULL);
    uv_close((uv_handle_t *)&top->timer, NULL);
    if (!top->is_full_screen)
        return;
    screen_close(&top->screen);
    print_frame(top, screen_size(), output_bytes); /* so that a hint can be copied */
}

static void on_quit(struct screen *screen) { stop(container_of(screen, struct mount_top, screen)); }

static void on_timer(uv_timer_t *timer)
{
    struct mount_top *top = timer->data;
    read_trace(top);
    update_report(top);
    if (top->is_full_screen) {
        on_redraw(&top->screen);
    } else if (top->cli->json) {
        output_json(json_incref(top->report));
    } else {
        output_bytes(bytes_of(top->frames > 1 ? "\n" : ""));
        print_frame(top, (struct frame_size){PLAIN_WIDTH, 0}, output_bytes);
    }
    if (output_failed() || top->has_ended || top->frames == top->count)
        stop(top);
}

static void on_readable(uv_poll_t *poll, int status, int events)
{
    struct mount_top *top = poll->data;
    (void)status, (void)events;
    read_trace(top);
    if (top->has_ended)
        on_timer(&top->timer);
}

static int watch(struct mount_top *top)
{
    top->config = read_fields(top, "config");
    top->stats = read_fields(top, "stats");
    if (!top->config || !top->stats) {
        cli_error(top->cli, "cannot read %s/.kvfs: %s", top->mountpoint, strerror(errno));
        return EXIT_FAILED;
    }
    const char *flags = row_text(top->config, "mount"); /* missing if another program has mounted the device */
    top->profile.is_shared = !flags[0] || strstr(flags, "allow_other");
    top->profile.sees_closes = !row_is(top->config, "nolock", "yes") || row_is(top->config, "direct_io", "yes");
    CHECK(uv_poll_init(top->cli->loop, &top->poll, top->pipe) == 0);
    uv_timer_init(top->cli->loop, &top->timer);
    top->poll.data = top->timer.data = top;
    uv_poll_start(&top->poll, UV_READABLE, on_readable);
    uv_update_time(top->cli->loop);
    uv_timer_start(&top->timer, on_timer, top->interval_ms, top->interval_ms);
    if (top->is_full_screen)
        screen_open(&top->screen, top->cli->loop);
    uv_run(top->cli->loop, UV_RUN_DEFAULT);
    if (top->has_ended)
        cli_error(top->cli, "%s was unmounted, or its kvfs has restarted", top->mountpoint);
    return top->has_ended ? EXIT_UNREACHABLE : EXIT_OK;
}

int mount_top_run(struct cli *cli, const char *path, uint32_t interval_ms, int64_t count)
{
    struct mount_path mount;
    struct errmsg errmsg;
    if (mount_path_find(path, &mount, &errmsg) < 0) {
        cli_error(cli, "%s", errmsg.text);
        return EXIT_USAGE;
    }
    if (mount.is_redis) {
        cli_error(cli, "cannot trace %s: a mount of Redis has no trace; use redis-cli monitor", mount.mountpoint);
        return EXIT_FAILED;
    }
    const char *no_color = getenv("NO_COLOR");
    struct mount_top top = {.cli = cli,
                            .mountpoint = mount.mountpoint,
                            .profile = {.viewer = geteuid(), .own_pid = getpid()},
                            .screen = {.on_redraw = on_redraw, .on_quit = on_quit},
                            .interval_ms = interval_ms,
                            .count = count,
                            .is_full_screen = !cli->json && screen_is_available()};
    top.has_color = top.is_full_screen && !(no_color && no_color[0]);
    if (open_trace(&top) != EXIT_OK)
        return EXIT_FAILED;
    int exit_code = watch(&top);
    close(top.pipe);
    buf_close(&top.input);
    profile_close(&top.profile);
    json_decref(top.config);
    json_decref(top.stats);
    json_decref(top.report);
    return exit_code;
}
