/* Runs kvfs as a traditional daemon (daemon(7)). The command exits once the mount is usable, or with an error if
 * mounting fails.
 *
 *   parent: daemonize_begin ... waits ................................ exits: 0, or with the child's status
 *   child:  daemonize_begin -> opens the store, mounts, serves INIT -> daemonize_ready
 *
 * Call daemonize_begin before creating anything that a fork would break, such as an event loop or threads. Until
 * daemonize_ready the child keeps the terminal, so that the user sees its errors. It also stays in the caller's process
 * group: if autofs started the command, only that group may access the mount point before the mount is up, and all
 * other processes block.
 */
#ifndef KV_FSD_HOST_DAEMONIZE_H
#define KV_FSD_HOST_DAEMONIZE_H

struct daemonize_state {
    int ready_fd; /* the child's end of the pipe, or -1 */
};

/* Forks and returns only in the child; the parent exits inside this call. Returns -errno if no child could be created,
 * and the caller then remains in the foreground. */
int daemonize_begin(struct daemonize_state *state);

/* Starts a new session, detaches from the terminal, and switches to syslog. */
void daemonize_detach(void);

/* Detaches, and lets the parent exit with status 0. Does nothing if no parent waits for this process. */
void daemonize_ready(struct daemonize_state *state);
/* After a further fork, leaves daemonize_ready to the other process. */
void daemonize_close(struct daemonize_state *state);

#endif
