/* The sockets are plain descriptors until one has connected, because libuv cannot move a socket between handles. */
#include "kvcore/net/dialer.h"

#include "kvcore/base/error.h"
#include "kvcore/os/socket_path.h"

#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>
#include <unistd.h>

/* A socket whose connect(2) is in progress. */
struct dial_socket {
    uv_poll_t poll;
    struct dial *dial;
    LIST_ENTRY(dial_socket) list;
    int fd;
};

struct dial {
    struct dialer *dialer;
    struct conn *conn;
    struct tls *tls;
    dialer_on_done *on_done;
    struct resolver_request *lookup; /* NULL unless resolving */
    LIST_HEAD(, dial_socket) sockets;
    char host[];
};

/* --- completion --- */

static void on_poll_closed(uv_handle_t *handle) { free(handle->data); }

/* Stops polling the socket and returns its descriptor, which stays open. */
static int detach_socket(struct dial_socket *socket)
{
    LIST_REMOVE(socket, list);
    uv_close((uv_handle_t *)&socket->poll, on_poll_closed);
    return socket->fd;
}

void dialer_cancel(struct dialer *dialer)
{
    struct dial *dial = dialer->dial;
    if (!dial)
        return;
    resolver_cancel(dial->lookup);
    while (!LIST_EMPTY(&dial->sockets))
        close(detach_socket(LIST_FIRST(&dial->sockets)));
    free(dial);
    dialer->dial = NULL;
}

static void finish(struct dial *dial, int status, const char *errmsg)
{
    struct conn *conn = dial->conn;
    dialer_on_done *on_done = dial->on_done;
    if (status < 0 && !errmsg)
        errmsg = status == KV_TLS ? error_text(status) : uv_strerror(status);
    dialer_cancel(dial->dialer);
    on_done(conn, status, errmsg);
}

/* --- connecting --------------------------------------------------------------------------------------------------- */

/* Takes ownership of `fd`. */
static int start_conn(const struct dial *dial, int fd)
{
    struct conn *conn = dial->conn;
    int rc = conn_open(conn, fd);
    if (rc == 0)
        rc = conn_use_tls(conn, dial->tls, dial->host);
    return rc < 0 ? rc : conn_start(conn);
}

/* libuv reports every socket error as UV_EBADF, so the result of connect(2) is read from the socket. */
static void on_writable(uv_poll_t *poll, int status, int events)
{
    struct dial_socket *socket = poll->data;
    struct dial *dial = socket->dial;
    int fd = detach_socket(socket), error;
    (void)status, (void)events;
    if (getsockopt(fd, SOL_SOCKET, SO_ERROR, &error, &(socklen_t){sizeof error}) < 0)
        error = errno;
    if (!error) {
        finish(dial, start_conn(dial, fd), NULL);
        return;
    }
    close(fd);
    if (LIST_EMPTY(&dial->sockets))
        finish(dial, -error, NULL);
}

static int connect_socket(struct dial *dial, const struct sockaddr *address, socklen_t address_bytes)
{
    int fd = socket(address->sa_family, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0);
    if (fd < 0)
        return -errno;
    struct dial_socket *socket = NULL;
    int rc = connect(fd, address, address_bytes) == 0 || errno == EINPROGRESS ? 0 : -errno;
    if (rc == 0)
        rc = (socket = malloc(sizeof *socket)) ? uv_poll_init(dial->conn->group->loop, &socket->poll, fd) : -ENOMEM;
    if (rc < 0) {
        free(socket);
        close(fd);
        return rc;
    }
    socket->poll.data = socket;
    socket->dial = dial;
    socket->fd = fd;
    LIST_INSERT_HEAD(&dial->sockets, socket, list);
    uv_poll_start(&socket->poll, UV_WRITABLE, on_writable);
    return 0;
}

/* Succeeds if at least one connection is in progress. */
static int connect_tcp(struct dial *dial, const union socket_address *addresses, unsigned count)
{
    int rc = 0;
    for (unsigned i = 0; i < count; i++)
        rc = connect_socket(dial, &addresses[i].any, socket_address_bytes(&addresses[i]));
    return LIST_EMPTY(&dial->sockets) ? rc : 0;
}

static int connect_unix(struct dial *dial, const char *text)
{
    struct sockaddr_un address = {.sun_family = AF_UNIX};
    struct socket_path path;
    int rc = socket_path_open(&path, text);
    if (rc < 0)
        return rc;
    strcpy(address.sun_path, path.text);
    rc = connect_socket(dial, (struct sockaddr *)&address, sizeof address);
    socket_path_close(&path);
    return rc;
}

/* --- resolving ---------------------------------------------------------------------------------------------------- */

static void on_resolved(void *user, const struct resolver_result *result)
{
    struct dial *dial = user;
    char errmsg[ERROR_TEXT_BYTES];
    dial->lookup = NULL;
    if (result->error) {
        snprintf(errmsg, sizeof errmsg, DIALER_UNRESOLVED_FORMAT, result->error);
        finish(dial, -EHOSTUNREACH, errmsg);
        return;
    }
    int rc = connect_tcp(dial, result->addresses, result->count);
    if (rc < 0)
        finish(dial, rc, NULL);
}

static int start_dial(struct dial *dial, const struct dial_target *target)
{
    struct resolver_result numeric;
    if (target->path)
        return connect_unix(dial, target->path);
    if (target->address)
        return connect_tcp(dial, target->address, 1);
    if (resolver_parse_numeric(target->host, target->port, &numeric))
        return connect_tcp(dial, numeric.addresses, numeric.count);
    uv_loop_t *loop = dial->conn->group->loop;
    if (target->reuses_addresses)
        return resolver_start_or_reuse(loop, target->host, target->port, on_resolved, dial, &dial->lookup);
    return resolver_start(loop, target->host, target->port, on_resolved, dial, &dial->lookup);
}

int dialer_start(struct dialer *dialer, struct conn *conn, const struct dial_target *target, dialer_on_done *on_done)
{
    const char *host = target->path ? "" : target->host;
    struct dial *dial = malloc(sizeof *dial + strlen(host) + 1);
    if (!dial)
        return -ENOMEM;
    *dial = (struct dial){.dialer = dialer, .conn = conn, .tls = target->path ? NULL : target->tls, .on_done = on_done};
    strcpy(dial->host, host);
    int rc = start_dial(dial, target);
    if (rc < 0)
        free(dial);
    else
        dialer->dial = dial;
    return rc;
}

bool dialer_is_resolving(const struct dialer *dialer) { return dialer->dial && dialer->dial->lookup; }
