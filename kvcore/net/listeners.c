#include "kvcore/net/listeners.h"

#include "kvcore/base/check.h"
#include "kvcore/base/log.h"
#include "kvcore/net/endpoint.h"
#include "kvcore/net/resolver.h"
#include "kvcore/os/socket_path.h"

#include <errno.h>
#include <libgen.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <unistd.h>

enum {
    LISTEN_BACKLOG = 4096, /* the default of net.core.somaxconn; a client beyond it waits a second to retransmit */
    ACCEPTS_MAX = 64,      /* per socket and event-loop iteration */
    RETRY_MS = 100,        /* delay after accept(2) has failed */
};

struct listener {
    union {
        uv_handle_t handle;
        uv_tcp_t tcp;
        uv_pipe_t pipe;
    } socket; /* only binds and closes the descriptor */
    int fd;
    uv_poll_t poll;
    uv_timer_t retry_timer;
    unsigned open_handles;
    struct listeners *listeners;
    struct listener *next;
    struct socket_path path; /* path of a Unix socket, which libuv unlinks on close */
    bool unix_socket;
    bool is_failing; /* the last accept(2) failed, which has been logged */
};

/* --- closing --- */

static void on_handle_closed(uv_handle_t *handle)
{
    struct listener *listener = handle->data;
    struct listeners *listeners = listener->listeners;
    if (--listener->open_handles)
        return;
    socket_path_close(&listener->path);
    free(listener);
    listeners->open--;
    if (listeners->on_closed)
        listeners->on_closed(listeners);
}

static void listener_close(struct listener *listener)
{
    if (listener->poll.data) {
        uv_close((uv_handle_t *)&listener->poll, on_handle_closed);
        uv_close((uv_handle_t *)&listener->retry_timer, on_handle_closed);
    }
    uv_close(&listener->socket.handle, on_handle_closed);
}

void listeners_close(struct listeners *listeners)
{
    for (struct listener *listener = listeners->first; listener; listener = listener->next)
        listener_close(listener);
    listeners->first = NULL;
}

/* --- connections --- */

static void on_readable(uv_poll_t *poll, int status, int events);

static void on_retry(uv_timer_t *timer)
{
    struct listener *listener = timer->data;
    uv_poll_start(&listener->poll, UV_READABLE, on_readable);
}

/* The socket stays readable, so polling it again at once would spin. */
static void back_off(struct listener *listener, int error)
{
    if (!listener->is_failing)
        log_warning("cannot accept a connection: %s; new clients wait until that changes", uv_strerror(error));
    listener->is_failing = true;
    uv_poll_stop(&listener->poll);
    uv_timer_start(&listener->retry_timer, on_retry, RETRY_MS, 0);
}

static void on_readable(uv_poll_t *poll, int status, int events)
{
    struct listener *listener = poll->data;
    struct listeners *listeners = listener->listeners;
    (void)events;
    for (int i = 0; status == 0 && i < ACCEPTS_MAX && !uv_is_closing((uv_handle_t *)poll); i++) {
        int fd = accept4(listener->fd, NULL, NULL, SOCK_NONBLOCK | SOCK_CLOEXEC);
        if (fd < 0) {
            status = errno == ECONNABORTED || errno == EINTR ? 0 : -errno;
            continue;
        }
        listener->is_failing = false;
        if (listeners->on_connection(listeners, fd, listener->unix_socket) < 0) {
            log_error("cannot accept a connection: out of memory");
            close(fd);
        }
    }
    if (status < 0 && status != -EAGAIN)
        back_off(listener, status);
}

/* --- listening --- */

static struct listener *listener_new(struct listeners *listeners, bool unix_socket)
{
    struct listener *listener = calloc(1, sizeof *listener);
    if (!listener)
        return NULL;
    int rc = unix_socket ? uv_pipe_init(listeners->loop, &listener->socket.pipe, 0)
                         : uv_tcp_init(listeners->loop, &listener->socket.tcp);
    if (rc < 0) {
        free(listener);
        return NULL;
    }
    listener->socket.handle.data = listener;
    listener->open_handles = 1;
    listener->listeners = listeners;
    listener->path.directory = -1;
    listener->unix_socket = unix_socket;
    listeners->open++;
    return listener;
}

/* Starts listening. `rc` is the result of binding the socket. */
static int listener_start(struct listener *listener, int rc)
{
    struct listeners *listeners = listener->listeners;
    if (rc == 0)
        rc = uv_fileno(&listener->socket.handle, &listener->fd);
    if (rc == 0 && listen(listener->fd, LISTEN_BACKLOG) < 0)
        rc = -errno;
    if (rc == 0)
        rc = uv_poll_init(listeners->loop, &listener->poll, listener->fd);
    if (rc == 0) {
        uv_timer_init(listeners->loop, &listener->retry_timer);
        listener->poll.data = listener->retry_timer.data = listener;
        listener->open_handles += 2;
        rc = uv_poll_start(&listener->poll, UV_READABLE, on_readable);
    }
    if (rc < 0) {
        listener_close(listener);
        return rc;
    }
    listener->next = listeners->first;
    listeners->first = listener;
    return 0;
}

static bool share_port(const union socket_address *a, const union socket_address *b)
{
    return socket_address_port(a) && socket_address_port(a) == socket_address_port(b);
}

/* Returns whether the socket of another address already accepts connections to this one, in which case bind(2) would
 * fail. */
static bool is_covered(const union socket_address *all, unsigned count, unsigned index)
{
    for (unsigned i = 0; i < count; i++)
        if (share_port(&all[i], &all[index]) && all[i].any.sa_family == all[index].any.sa_family &&
            (socket_address_equal(&all[i], &all[index]) ? i < index : socket_address_is_wildcard(&all[i])))
            return true;
    return false;
}

/* A dual-stack socket would conflict with an IPv4 socket on the same port. */
static unsigned bind_flags(const union socket_address *all, unsigned count, unsigned index)
{
    for (unsigned i = 0; i < count; i++)
        if (share_port(&all[i], &all[index]) && all[i].any.sa_family == AF_INET && all[index].any.sa_family == AF_INET6)
            return UV_TCP_IPV6ONLY;
    return 0;
}

static int listen_tcp(struct listeners *listeners, const union socket_address *address, unsigned flags,
                      union socket_address *ret_bound)
{
    struct listener *listener = listener_new(listeners, false);
    if (!listener)
        return -ENOMEM;
    int rc = uv_tcp_bind(&listener->socket.tcp, &address->any, flags);
    int len = sizeof *ret_bound;
    if (rc == 0) /* also returns EADDRINUSE, which uv_tcp_bind defers */
        rc = uv_tcp_getsockname(&listener->socket.tcp, &ret_bound->any, &len);
    return listener_start(listener, rc);
}

int listeners_add_tcp(struct listeners *listeners, const struct address *addresses, unsigned count,
                      struct errmsg *errmsg)
{
    union socket_address all[LISTEN_MAX];
    struct resolver_result found;
    CHECK(count <= LISTEN_MAX);
    for (unsigned i = 0; !listeners->is_resolved && i < count; i++) {
        resolver_resolve_blocking(addresses[i].host, addresses[i].port, &found);
        if (found.error)
            return errmsg_set(errmsg, -EINVAL, "cannot listen on '%s': %s", addresses[i].host, found.error);
        listeners->bound[i] = found.addresses[0];
    }
    memcpy(all, listeners->bound, count * sizeof *all);
    for (unsigned i = 0; i < count; i++) {
        if (is_covered(all, count, i))
            continue;
        int rc = listen_tcp(listeners, &all[i], bind_flags(all, count, i), &listeners->bound[i]);
        if (rc < 0)
            return errmsg_set(
                errmsg, rc, "cannot listen on %s:%d: %s%s", addresses[i].host, addresses[i].port, uv_strerror(rc),
                rc == UV_EADDRINUSE ? "; another node may be running there: stop it, or choose another port" : "");
    }
    return 0;
}

int listeners_check(const struct address *addresses, unsigned count, const char *unix_path, struct errmsg *errmsg)
{
    for (unsigned i = 0; i < count; i++) {
        struct resolver_result found;
        resolver_resolve_blocking(addresses[i].host, 0, &found);
        if (found.error)
            return errmsg_set(errmsg, -EINVAL, "cannot listen on '%s': %s", addresses[i].host, found.error);
        const union socket_address *local = &found.addresses[0];
        int fd = socket(local->any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
        int rc = fd < 0 || bind(fd, &local->any, socket_address_bytes(local)) < 0 ? -errno : 0;
        if (fd >= 0)
            close(fd);
        if (rc < 0)
            return errmsg_set(errmsg, rc, "cannot listen on %s:%d: %s", addresses[i].host, addresses[i].port,
                              uv_strerror(rc));
    }
    char parent[PATH_MAX];
    snprintf(parent, sizeof parent, "%s", unix_path);
    struct stat file;
    if (unix_path[0] && lstat(unix_path, &file) == 0 && !S_ISSOCK(file.st_mode))
        return errmsg_set(errmsg, -EEXIST, "cannot listen on '%s': it exists and is not a socket", unix_path);
    int rc = unix_path[0] && access(dirname(parent), W_OK | X_OK) < 0 ? -errno : 0;
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot listen on '%s': %s", unix_path, uv_strerror(rc)) : 0;
}

int listeners_add_unix(struct listeners *listeners, const char *path, struct errmsg *errmsg)
{
    int rc = endpoint_prepare_path(path, errmsg);
    if (rc < 0)
        return rc;
    struct listener *listener = listener_new(listeners, true);
    if (!listener)
        return -ENOMEM;
    mode_t mask = umask(0177); /* only this user may connect, since there may be no password */
    rc = socket_path_open(&listener->path, path);
    if (rc == 0)
        rc = uv_pipe_bind(&listener->socket.pipe, listener->path.text);
    umask(mask);
    rc = listener_start(listener, rc);
    return rc < 0 ? errmsg_set(errmsg, rc, "cannot listen on '%s': %s", path, uv_strerror(rc)) : rc;
}

int listeners_add_all(struct listeners *listeners, const struct address *addresses, unsigned count,
                      const char *unix_path, const char *scheme, struct buf *urls, struct errmsg *errmsg)
{
    char absolute[PATH_MAX];
    int rc = listeners_add_tcp(listeners, addresses, count, errmsg);
    for (unsigned i = 0; rc == 0 && i < count; i++)
        rc = buf_printf(urls, strchr(addresses[i].host, ':') ? " %s://[%s]:%d" : " %s://%s:%d", scheme,
                        addresses[i].host, socket_address_port(&listeners->bound[i]));
    if (rc < 0 || !unix_path[0])
        return rc;
    rc = listeners_add_unix(listeners, unix_path, errmsg);
    if (rc == 0)
        rc = endpoint_absolute(unix_path, absolute, sizeof absolute);
    return rc < 0 ? rc : buf_printf(urls, " kv+unix://%s", absolute);
}
