/* A child process with a temporary directory, neither of which outlives this process.
 *
 * A second child, the cleaner, waits for the end of a pipe. It then kills the child's process group and removes the
 * directory. The kernel closes the pipe however this process ends, so that also works after SIGKILL or a crash. At the
 * usual termination signals, a handler first waits for the cleaner.
 *
 * At most one may exist at a time.
 */
#ifndef KV_CLI_COPY_TEMP_PROCESS_H
#define KV_CLI_COPY_TEMP_PROCESS_H

#include "kvcore/base/errmsg.h"

#include <limits.h>
#include <sys/types.h>

#define TEMP_PROCESS_LOG_NAME "output.log"

struct temp_process {
    char directory[PATH_MAX]; /* in $TMPDIR, and accessible only to this user */
    pid_t child, cleaner;     /* 0 if not started */
    int pipe;                 /* to the cleaner */
};

/* Creates the directory. The struct must not move until temp_process_close. */
int temp_process_init(struct temp_process *process, struct errmsg *errmsg);

/* Runs argv[0], an absolute path, in the directory. Its output goes to TEMP_PROCESS_LOG_NAME there. */
int temp_process_start(struct temp_process *process, const char *const *argv, struct errmsg *errmsg);

/* Returns whether the child has ended. `ret_signal` is then the signal that has killed it, or 0. */
bool temp_process_has_ended(const struct temp_process *process, int *ret_signal);

/* Kills the child and removes the directory. Accepts a zeroed struct. */
void temp_process_close(struct temp_process *process);

#endif
