/* Reports the end of a daemon's main thread to its keeper, by ending the keeper's input from that daemon. A socket, a
 * pidfd or SIGCHLD would report only the end of the last thread, which may be waiting for a request that the main
 * thread was to serve.
 *
 * After SIGKILL or exit(2), the kernel releases a robust mutex that the main thread holds.
 *
 * After a signal that dumps core, the kernel suspends the main thread until all other threads have left their system
 * calls, even if core dumps are disabled (coredump_wait). The mutex stays locked, so only /proc shows that state. The
 * crash handler starts a process that waits for it. The keeper also polls, because some crashes run no handler.
 *
 * Rejected: a message from the crash handler itself. The other threads still run at that time. They could change the
 * journal while the keeper recovers it, and a successor recognizes their requests only by their pending SIGKILL.
 */
#ifndef KV_FSD_KEEPER_LIVENESS_H
#define KV_FSD_KEEPER_LIVENESS_H

/* Returns a memfd with a mutex that the calling thread holds until it ends, or -errno. */
int liveness_create(void);
/* Opens the calling thread's stat file in /proc, which is then readable from any PID namespace. Returns -1 on
 * failure. */
int liveness_open_stat(void);

/* Starts a thread that ends the input of `socket` when the holder has ended. Borrows the descriptors. `stat_fd` may be
 * -1. */
int liveness_watch(int memfd, int stat_fd, int socket);

/* For the daemon's crash handler. Starts a process that ends the output of `socket` when the main thread has ended. */
void liveness_report_crash(int stat_fd, int socket);

#endif
