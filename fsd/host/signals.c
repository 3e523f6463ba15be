#include "fsd/host/signals.h"

#include "fsd/host/proc.h"
#include "fsd/host/proc_status.h"

#include <errno.h>
#include <signal.h>

static uint64_t bit(int signal) { return UINT64_C(1) << (signal - 1); }

static bool has_fatal(struct proc_status status, bool include_handled)
{
    /* In a traced process (strace(1), gdb(1)), ignored signals also show as pending. */
    uint64_t ignored = status.ignored | bit(SIGCHLD) | bit(SIGCONT) | bit(SIGURG) | bit(SIGWINCH);
    uint64_t stops = bit(SIGSTOP) | bit(SIGTSTP) | bit(SIGTTIN) | bit(SIGTTOU);
    uint64_t terminating = include_handled ? bit(SIGINT) | bit(SIGTERM) | bit(SIGHUP) | bit(SIGQUIT) : 0;
    return status.pending & ~status.blocked & ~ignored & ~stops & (~status.caught | terminating);
}

/* A signal that dumps core, or that was blocked when it arrived, is no longer pending during the exit (get_signal). */
static bool has_taken_fatal(pid_t thread, struct proc_status status)
{
    return !status.has_memory && status.state != 'Z' && proc_stat_is_signaled(thread);
}

int signals_check_fatal(pid_t thread, bool include_handled)
{
    struct proc_status status;
    int rc = proc_status_read(thread, &status, NULL);
    return rc < 0 ? rc : has_fatal(status, include_handled) || has_taken_fatal(thread, status);
}

bool signals_is_killed(pid_t thread) { return signals_check_fatal(thread, false) > 0; }

bool signals_is_exiting(pid_t thread)
{
    int rc = signals_check_fatal(thread, false);
    return rc > 0 || (rc < 0 && rc != -ENOENT && kill(thread, 0) == 0);
}
