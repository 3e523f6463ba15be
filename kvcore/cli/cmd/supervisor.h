/* A child process of `kv lock` that runs the command, and stops it with all its descendants before the lock can expire.
 * It is a separate process so that this also happens if kv is stopped or killed.
 *
 * The command stays in kv's process group, so it can use the terminal. The supervisor leaves that group, so a kill of
 * the job misses it. It is a subreaper (prctl(2)), so it also finds descendants whose parents have exited.
 *
 * A signal to the group reaches the command directly, but kv cannot distinguish it from a signal to kv alone. A second
 * child, the relay, therefore stays in the group, and passes on only those signals that it has not received itself.
 */
#ifndef KV_CLI_CMD_SUPERVISOR_H
#define KV_CLI_CMD_SUPERVISOR_H

#include <stdint.h>
#include <sys/types.h>

struct supervisor {
    pid_t pid, relay_pid;
    int fd; /* becomes readable when the supervisor has finished */
};

/* Either a signal or new deadlines on clock_now_ms. The first deadlines start the command. */
struct supervisor_message {
    int64_t term_ms, kill_ms; /* when to send SIGTERM and SIGKILL */
    int signal;               /* kv has received it; before the command has started, it ends the supervisor */
};

enum { SUPERVISOR_STOPPED = -1, SUPERVISOR_DIED = -2 };

/* The signals that the command can receive through kv. Ends with 0. */
extern const int supervisor_signals[];

/* Call this before creating threads or connections. Returns 0 or -errno. */
int supervisor_start(struct supervisor *supervisor, char **command);

/* Never blocks, and is safe in a signal handler. */
void supervisor_send(const struct supervisor *supervisor, struct supervisor_message message);

/* Passes on a signal that kv has received. Safe in a signal handler. */
void supervisor_signal(const struct supervisor *supervisor, int number);

/* Makes the supervisor keep a copy of `fd` until it exits. Call it before the command starts. Returns 0 or -errno. */
int supervisor_share_fd(const struct supervisor *supervisor, int fd);

/* Stops the command if it still runs. Returns its wait(2) status, SUPERVISOR_STOPPED or SUPERVISOR_DIED. */
int supervisor_finish(struct supervisor *supervisor);

#endif
