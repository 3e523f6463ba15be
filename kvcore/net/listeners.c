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

enum { LISTEN_BACKLOG = 1024 };

union stream {
    uv_handle_t handle;
    uv_stream_t stream;
    uv_tcp_t tcp;
    uv_pipe_t pipe;
};

struct listener {
    union stream socket;
    union stream spare; /* accepts a connection for which there is no memory */
    struct listeners *listeners;
    struct listener *next;
    struct socket_path path; /* path of a Unix socket, which libuv unlinks on close */
    bool unix_socket;
    bool spare_open;
    bool has_next; /* another connection arrived while `spare` was still closing */
    bool closed;   /* `socket` has closed; the listener is freed when `spare` has closed too */
};

static int stream_init(uv_loop_t *loop, union stream *stream, bool unix_socket)
{
    return unix_socket ? uv_pipe_init(loop, &stream->pipe, 0) : uv_tcp_init(loop, &stream->tcp);
}

/* --- closing --- */

static void free_if_closed(struct listener *listener)
{
    struct listeners *listeners = listener->listeners;
    if (!listener->closed || listener->spare_open)
        return;
    free(listener);
    listeners->open--;
    if (listeners->on_closed)
        listeners->on_closed(listeners);
}

static void on_socket_closed(uv_handle_t *handle)
{
    struct listener *listener = handle->data;
    socket_path_close(&listener->path);
    listener->closed = true;
    free_if_closed(listener);
}

void listeners_close(struct listeners *listeners)
{
    for (struct listener *listener = listeners->first; listener; listener = listener->next)
        uv_close(&listener->socket.handle, on_socket_closed);
    listeners->first = NULL;
}

/* --- connections --- */

static void drop_connection(struct listener *listener);

static void on_spare_closed(uv_handle_t *handle)
{
    struct listener *listener = handle->data;
    bool has_next = listener->has_next && !uv_is_closing(&listener->socket.handle);
    listener->spare_open = listener->has_next = false;
    if (has_next)
        drop_connection(listener);
    else
        free_if_closed(listener);
}

/* Accepts the pending connection and closes it. */
static void drop_connection(struct listener *listener)
{
    listener->has_next = listener->spare_open;
    if (listener->spare_open || stream_init(listener->listeners->loop, &listener->spare, listener->unix_socket) < 0)
        return;
    listener->spare_open = true;
    listener->spare.handle.data = listener;
    uv_accept(&listener->socket.stream, &listener->spare.stream);
    uv_close(&listener->spare.handle, on_spare_closed);
}

static void on_connection(uv_stream_t *stream, int status)
{
    struct listener *listener = stream->data;
    struct listeners *listeners = listener->listeners;
    if (status < 0) {
        log_warning("cannot accept a connection: %s", uv_strerror(status));
        return;
    }
    if (listeners->on_connection(listeners, stream, listener->unix_socket) == 0)
        return;
    log_error("cannot accept a connection: out of memory");
    drop_connection(listener);
}

/* --- listening --- */

static struct listener *listener_new(struct listeners *listeners, bool unix_socket)
{
    struct listener *listener = calloc(1, sizeof *listener);
    if (!listener)
        return NULL;
    int rc = stream_init(listeners->loop, &listener->socket, unix_socket);
    if (rc < 0) {
        free(listener);
        return NULL;
    }
    listener->socket.handle.data = listener;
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
        rc = uv_listen(&listener->socket.stream, LISTEN_BACKLOG, on_connection);
    if (rc < 0) {
        uv_close(&listener->socket.handle, on_socket_closed);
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
    int rc = listener_start(listener, uv_tcp_bind(&listener->socket.tcp, &address->any, flags));
    return rc < 0 ? rc : socket_address_of_local(&listener->socket.handle, ret_bound);
}

int listeners_add_tcp(struct listeners *listeners, const struct address *addresses, unsigned count,
                      struct errmsg *errmsg)
{
    union socket_address all[LISTEN_MAX];
    struct resolver_result found;
    CHECK(count <= LISTEN_MAX);
    for (unsigned i = 0; i < count; i++) {
        resolver_resolve_blocking(addresses[i].host, addresses[i].port, &found);
        if (found.error)
            return errmsg_set(errmsg, -EINVAL, "cannot listen on '%s': %s", addresses[i].host, found.error);
        all[i] = listeners->bound[i] = found.addresses[0];
    }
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
        socklen_t len = local->any.sa_family == AF_INET ? sizeof(struct sockaddr_in) : sizeof(struct sockaddr_in6);
        int fd = socket(local->any.sa_family, SOCK_STREAM | SOCK_CLOEXEC, 0);
        int rc = fd < 0 || bind(fd, &local->any, len) < 0 ? -errno : 0;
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
