/* Starts the children of a keeper: its daemons, and kvguard.
 *
 * A daemon is killed when its keeper dies. One of its threads may then be waiting in the kernel for a request, while it
 * keeps the device open, so that neither it nor the mount's users could ever exit. kvguard sleeps in a session of its
 * own until the keeper dies. It then expires the kernel's caches, and fails requests until all daemons have exited.
 */
#ifndef KV_FSD_KEEPER_KEEPER_PROCESS_H
#define KV_FSD_KEEPER_KEEPER_PROCESS_H

#include "fsd/keeper/keeper_message.h"

#include <limits.h>
#include <signal.h>

#define KEEPER_GUARD_NAME     "kvguard"      /* the argv[0] by which main recognizes it */
#define KEEPER_SUCCESSOR_FLAG "--successor=" /* a successor's last argument, with the descriptor of its socket */

struct keeper_process {
    char **argv;
    char path[PATH_MAX];
    int executable;  /* of the last daemon that has served, or -1 */
    bool is_upgrade; /* the newest child is for `kvfs --restart` */
    sigset_t mask;   /* the signal mask with which kvfs was started */
    pid_t guard;     /* 0 if kvguard is not running */
    int guard_fd;    /* takes the KEEPER_MOUNTED */
};

/* Finds the program's path and starts kvguard. Borrows `argv`. */
void keeper_process_init(struct keeper_process *process, char **argv);
void keeper_process_stop_guard(struct keeper_process *process);

/* Like fork(2), but returns -errno. Each process gets its end of a socket pair. */
pid_t keeper_process_fork(const struct keeper_process *process, int *ret_fd);
/* Executes the last executable that has served, which needs no path. For an upgrade, executes the program at the
 * path. Repeated failures alternate between the two, because a library of the old program may have been removed. */
[[noreturn]] void keeper_process_exec(const struct keeper_process *process, int fd, const struct keeper_message *mount,
                                      uint64_t failed_starts);
/* Allows core dumps again, which keeper_process_exec disables after a few failed starts. */
void keeper_process_on_ready(pid_t daemon, uint64_t failed_starts);

/* Ends this process in the same way as the child with this status of wait(2). */
[[noreturn]] void keeper_process_exit(int status);

int keeper_process_guard_main(void);

#endif
