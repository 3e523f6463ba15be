/* The listening sockets of a server.
 *
 * If there is no memory for a connection, it is closed. If accept(2) fails, as without a free descriptor, connections
 * wait in the backlog, and the call is retried after a delay. Rejected: uv_listen, which cannot be paused. It retries
 * without a delay, and libuv 1.44 does so without returning to the event loop.
 */
#ifndef KV_NET_LISTENERS_H
#define KV_NET_LISTENERS_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/net/socket_address.h"
#include "kvcore/topology/address.h"

#include <uv.h>

struct listener;

struct listeners {
    uv_loop_t *loop;
    /* Takes an accepted socket, unless it returns a negative code because it is out of memory. */
    int (*on_connection)(struct listeners *listeners, int fd, bool unix_socket);
    void (*on_closed)(struct listeners *listeners); /* called after each socket has closed; may be NULL */
    size_t open;                                    /* number of sockets not yet closed */
    struct listener *first;                         /* private */
    /* Set by listeners_add_tcp, for each of its addresses. Port 0 is replaced by the port that the system chose. */
    union socket_address bound[LISTEN_MAX];
    bool is_resolved; /* the caller has filled `bound`, so listeners_add_tcp resolves nothing */
};

/* Listens on all TCP addresses of a server. Call it once, at start-up: it blocks while it resolves host names.
 *
 * [::] accepts IPv4 too, unless the list has an IPv4 address with the same port. An address that another one in the
 * list already covers gets no socket of its own. Each listeners_add_* function returns a negative code with a
 * message in `errmsg`. */
int listeners_add_tcp(struct listeners *listeners, const struct address *addresses, unsigned count,
                      struct errmsg *errmsg);
/* Listens on a Unix socket that only the current user may connect to. Replaces a stale socket file. */
int listeners_add_unix(struct listeners *listeners, const char *path, struct errmsg *errmsg);

/* Listens on a daemon's configured addresses: the TCP ones, and `unix_path` unless it is "". Appends each address to
 * `urls` for the ready line, as " SCHEME://HOST:PORT" or " kv+unix://PATH". */
int listeners_add_all(struct listeners *listeners, const struct address *addresses, unsigned count,
                      const char *unix_path, const char *scheme, struct buf *urls, struct errmsg *errmsg);

/* Closes all listening sockets. */
void listeners_close(struct listeners *listeners);

/* Checks, without listening, that the addresses belong to this host and that a socket can be created at `unix_path`
 * (may be ""). A port or socket that is in use is no error, because a running daemon may have it. */
int listeners_check(const struct address *addresses, unsigned count, const char *unix_path, struct errmsg *errmsg);

#endif
