/* Going to the background: the command ends when the mount is usable, or with an error if it never becomes so
 * (daemon(7), the traditional kind).
 *
 *   parent: daemonize_begin ... waits ................................ exits: 0, or with the child's code
 *   child:  daemonize_begin -> opens the store, mounts, serves INIT -> daemonize_ready
 *
 * Nothing that a fork would break (a loop, threads) may exist before daemonize_begin. Until daemonize_ready the child
 * keeps the terminal, so the user sees its errors, and stays in the caller's process group. Where an automount (autofs)
 * has started the command, the kernel lets only that group reach the mount point before the mount is up; all others
 * wait.
 */
#ifndef KV_FSD_HOST_DAEMONIZE_H
#define KV_FSD_HOST_DAEMONIZE_H

struct daemonize_state {
    int ready_fd; /* the child's end of the pipe; -1: none */
};

/* Forks, and returns in the child only: the parent exits from here. -errno: there is no child, the caller is still in
 * the foreground. */
int daemonize_begin(struct daemonize_state *state);

/* Begins a session of the child's own, gives up the terminal, and lets the parent exit with 0. */
void daemonize_ready(struct daemonize_state *state);

#endif
