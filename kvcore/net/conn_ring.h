/* Sends the short replies of one event-loop iteration to all their connections with one system call, through io_uring.
 *
 * A client without a pipeline costs the server a read and a write for each request, which take much longer than the
 * request itself. In a group with a ring, a connection holds short plaintext output until the loop has read from every
 * ready socket.
 *
 * The sends do not block and have completed when the system call returns, so the kernel never keeps a buffer. Output
 * that a socket does not accept takes the ordinary path in conn.c.
 */
#ifndef KV_NET_CONN_RING_H
#define KV_NET_CONN_RING_H

#include "kvcore/net/conn.h"

/* Gives the group a ring. Returns -errno if the kernel has no usable io_uring or forbids it, as most container runtimes
 * do. The group then sends to each connection separately. */
int conn_ring_open(struct conn_group *group);

/* Frees the group's ring, if it has one. Call this before conn_group_close. */
void conn_ring_close(struct conn_group *group);

#endif
