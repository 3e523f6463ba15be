/* The sockets on which a server listens.
 *
 * libuv accepts no further connection before the last one was accepted. So if there is no memory for a connection, it
 * is accepted all the same, and closed.
 */
#ifndef KV_RPC_LISTENERS_H
#define KV_RPC_LISTENERS_H

#include "kvcore/rpc/address.h"

#include <uv.h>

struct listener;

struct listeners {
    uv_loop_t *loop;
    /* A connection waits at this socket for uv_accept. Negative: there is no memory for it. */
    int (*on_connection)(struct listeners *listeners, uv_stream_t *listener, bool unix_socket);
    void (*on_closed)(struct listeners *listeners); /* one of them has closed */
    size_t open;                                    /* how many have not */
    struct listener *first;                         /* private */
};

/* Each begins to listen. *ret_port: the port, which the system has chosen if that of the address is 0. Negative with a
 * sentence in `why`. */
int listeners_add_tcp(struct listeners *listeners, const struct address *address, int *ret_port, char *why,
                      size_t why_bytes);
int listeners_add_unix(struct listeners *listeners, const char *path, char *why, size_t why_bytes);

/* Closes all. */
void listeners_close(struct listeners *listeners);

#endif
