/* .kvfs/trace: a line for each FUSE call, for as long as a program reads it. trace_line.h has the format.
 * .kvfs/calls works in the same way, and has more columns.
 *
 * The name is a symlink. Each time the kernel follows it, the daemon creates a pipe and returns /proc/PID/fd/N, so each
 * reader opens a pipe of its own. The daemon keeps only the write end, and never blocks on it. If the pipe is full, the
 * line is dropped and counted, and the count is written as soon as there is space.
 *
 *   readlink ──> offered ──the reader opens──> open ──the reader closes──> free
 *                   └──── not opened within TRACE_OFFER_MS, as after `ls -l` ──┘
 *
 * Rejected: a regular file like those in .kvfs/watch. Opens send no request on some mounts, so the daemon could not
 * tell readers apart or bypass the page cache, and an open trace would make umount(8) fail with EBUSY. The price of the
 * symlink is that a reader must be in the daemon's PID namespace.
 */
#ifndef KV_FSD_CONTROL_TRACE_H
#define KV_FSD_CONTROL_TRACE_H

#include "fsd/control/call_meter.h"

#include <uv.h>

enum {
    TRACE_READERS_MAX = 16,
    TRACE_OFFER_MS = 5000,
    TRACE_PIPE_BYTES = 1 << 20, /* about 10,000 lines */
    TRACE_LINK_BYTES = 64,
};

struct trace_pipe {
    int fd; /* the write end */
    bool is_open;
    bool has_details; /* the reader has opened .kvfs/calls */
    uint64_t offered_ms;
    uint64_t lost_lines; /* dropped since the last report to the reader */
};

struct trace {
    struct trace_pipe pipes[TRACE_READERS_MAX]; /* oldest first */
    size_t pipe_count;
    size_t reader_count; /* pipes that are open */
    uv_timer_t timer;    /* runs while there are pipes */
};

void trace_init(struct trace *trace, uv_loop_t *loop);
/* The readers get the end of the file. The loop must run once more afterwards. */
void trace_close(struct trace *trace);

/* Creates a pipe for the calling thread, and writes the path that opens it. Returns -EACCES unless the caller is root
 * or the mount's owner, -EXDEV if it is in another PID namespace, and -ENFILE if there are too many readers. */
int trace_offer(struct trace *trace, uid_t uid, pid_t thread, bool has_details, char ret_path[TRACE_LINK_BYTES]);

/* Checks which pipes have a reader. Returns whether any has. */
bool trace_poll(struct trace *trace);

/* Returns whether calls must be traced. Makes a system call only while a pipe is on offer. */
static inline bool trace_is_active(struct trace *trace)
{
    return trace->pipe_count && (trace->pipe_count == trace->reader_count || trace_poll(trace));
}

/* Sends the line for a call that has ended to all readers, and frees result->trace. */
void trace_write(struct trace *trace, const struct call_result *result);

#endif
