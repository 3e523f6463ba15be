/* A child process of `kv lock` that runs the command, and stops it with all its descendants before the lock can expire.
 * It is a separate process so that this also happens if kv is stopped or killed.
 *
 * The command stays in kv's process group, so it can use the terminal. The supervisor is a subreaper (prctl(2)), so it
 * also finds descendants whose parents have exited.
 */
#ifndef KV_CLI_CMD_SUPERVISOR_H
#define KV_CLI_CMD_SUPERVISOR_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

struct supervisor {
    pid_t pid;
    int fd; /* becomes readable when the supervisor has finished */
};

/* Either a signal or new deadlines on clock_now_ms. The first deadlines start the command. */
struct supervisor_message {
    int64_t term_ms, kill_ms; /* when to send SIGTERM and SIGKILL */
    int signal;               /* to pass on; before the command has started, it ends the supervisor */
    int is_from_terminal;     /* a running command has received the signal too */
};

enum { SUPERVISOR_STOPPED = -1, SUPERVISOR_DIED = -2 };

/* Call this before creating threads or connections. Returns 0 or -errno. */
int supervisor_start(struct supervisor *supervisor, char **command);

/* Never blocks, and is safe in a signal handler. */
void supervisor_send(const struct supervisor *supervisor, struct supervisor_message message);

/* Stops the command if it still runs. Returns its wait(2) status, SUPERVISOR_STOPPED or SUPERVISOR_DIED. */
int supervisor_finish(struct supervisor *supervisor);

#endif
