/* Reports the end of a daemon's main thread to its keeper, through a robust mutex. A socket, a pidfd or SIGCHLD would
 * report only the end of the last thread, which may be waiting for a request that the main thread was to serve.
 */
#ifndef KV_FSD_KEEPER_LIVENESS_H
#define KV_FSD_KEEPER_LIVENESS_H

/* Returns a memfd with a mutex that the calling thread holds until it ends, or -errno. */
int liveness_create(void);

/* Starts a thread that ends the input of `socket` when the holder has ended. Borrows both descriptors. */
int liveness_watch(int memfd, int socket);

#endif
