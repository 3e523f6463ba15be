#include "fsd/control/trace.h"

#include "fsd/control/trace_line.h"

#include <errno.h>
#include <fcntl.h>
#include <inttypes.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <unistd.h>

enum { POLL_MS = 100 };

static void remove_pipe(struct trace *trace, size_t at)
{
    close(trace->pipes[at].fd);
    trace->reader_count -= trace->pipes[at].is_open;
    memmove(trace->pipes + at, trace->pipes + at + 1, (--trace->pipe_count - at) * sizeof *trace->pipes);
    if (!trace->pipe_count)
        uv_timer_stop(&trace->timer);
}

/* The write end of a pipe reports POLLERR while the pipe has no reader. */
bool trace_poll(struct trace *trace)
{
    struct pollfd fds[TRACE_READERS_MAX];
    for (size_t i = 0; i < trace->pipe_count; i++)
        fds[i] = (struct pollfd){.fd = trace->pipes[i].fd};
    if (poll(fds, trace->pipe_count, 0) < 0)
        return trace->reader_count;
    for (size_t i = trace->pipe_count; i-- > 0;) {
        struct trace_pipe *pipe = &trace->pipes[i];
        if (!(fds[i].revents & POLLERR)) {
            trace->reader_count += !pipe->is_open;
            pipe->is_open = true;
        } else if (pipe->is_open || uv_now(trace->timer.loop) - pipe->offered_ms > TRACE_OFFER_MS) {
            remove_pipe(trace, i);
        }
    }
    return trace->reader_count;
}

/* Returns false if lost lines remain unreported. */
static bool report_loss(struct trace_pipe *pipe)
{
    char line[80];
    if (!pipe->lost_lines)
        return true;
    int len = snprintf(line, sizeof line, "# %" PRIu64 " lines lost: the reader is too slow\n", pipe->lost_lines);
    if (write(pipe->fd, line, (size_t)len) == len)
        pipe->lost_lines = 0;
    return !pipe->lost_lines;
}

static void on_timer(uv_timer_t *timer)
{
    struct trace *trace = timer->data;
    trace_poll(trace);
    for (size_t i = 0; i < trace->pipe_count; i++)
        report_loss(&trace->pipes[i]);
}

/* A write of at most PIPE_BUF bytes is atomic, so a reader never gets part of a line. */
void trace_write(struct trace *trace, const struct call_result *result)
{
    char text[TRACE_LINE_BYTES];
    struct trace_lines lines = trace_line_format(result, text);
    free(result->trace);
    for (size_t i = 0; i < trace->pipe_count; i++) {
        struct trace_pipe *pipe = &trace->pipes[i];
        struct bytes line = pipe->has_details ? lines.detailed : lines.plain;
        if (pipe->is_open && !(report_loss(pipe) && write(pipe->fd, line.data, line.len) >= 0))
            pipe->lost_lines++;
    }
}

/* In another PID namespace, the daemon's pid would name another process or none. The kernel reports the thread 0 for a
 * caller outside the mount's namespace. */
static bool shares_pid_namespace(pid_t thread)
{
    char path[64];
    struct stat own, other;
    snprintf(path, sizeof path, "/proc/%d/ns/pid", (int)thread);
    if (stat("/proc/self/ns/pid", &own) < 0 || stat(path, &other) < 0)
        return thread != 0; /* root's namespace is hidden from the daemon of another user */
    return own.st_ino == other.st_ino;
}

/* Frees an entry if all are in use, by withdrawing the oldest offer. Returns false if every pipe has a reader. */
static bool make_room(struct trace *trace)
{
    trace_poll(trace);
    for (size_t i = 0; trace->pipe_count == TRACE_READERS_MAX && i < trace->pipe_count; i++)
        if (!trace->pipes[i].is_open)
            remove_pipe(trace, i);
    return trace->pipe_count < TRACE_READERS_MAX;
}

int trace_offer(struct trace *trace, uid_t uid, pid_t thread, bool has_details, char ret_path[TRACE_LINK_BYTES])
{
    int ends[2];
    char pid[16] = ""; /* as /proc has it, which may belong to an outer PID namespace */
    if (uid != 0 && uid != geteuid())
        return -EACCES;
    if (!shares_pid_namespace(thread) || readlink("/proc/self", pid, sizeof pid - 1) < 0)
        return -EXDEV;
    if (!make_room(trace))
        return -ENFILE;
    if (pipe2(ends, O_NONBLOCK | O_CLOEXEC) < 0)
        return -errno;
    close(ends[0]);
    (void)fcntl(ends[1], F_SETPIPE_SZ, TRACE_PIPE_BYTES); /* with the default size, lines are only lost sooner */
    trace->pipes[trace->pipe_count++] =
        (struct trace_pipe){.fd = ends[1], .has_details = has_details, .offered_ms = uv_now(trace->timer.loop)};
    if (trace->pipe_count == 1)
        uv_timer_start(&trace->timer, on_timer, POLL_MS, POLL_MS);
    snprintf(ret_path, TRACE_LINK_BYTES, "/proc/%s/fd/%d", pid, ends[1]);
    return 0;
}

void trace_init(struct trace *trace, uv_loop_t *loop)
{
    *trace = (struct trace){0};
    uv_timer_init(loop, &trace->timer);
    trace->timer.data = trace;
}

void trace_close(struct trace *trace)
{
    while (trace->pipe_count) {
        report_loss(&trace->pipes[0]);
        remove_pipe(trace, 0);
    }
    uv_close((uv_handle_t *)&trace->timer, NULL);
}
