/* Passes a connection's request to libmicrohttpd, and its response back.
 *
 *    client <──TCP or TLS──> struct conn <──socket pair──> libmicrohttpd
 *
 * libmicrohttpd only parses and formats. It reads from sockets only, hence the socket pair. Rejected: giving it the
 * client's socket. It would need a second TLS configuration, in GnuTLS, without our certificate renewal, and could not
 * serve plaintext probes on the same port.
 *
 * Because this file feeds all its input and takes all its output, libmicrohttpd needs neither a poll handle nor a
 * timer. It runs after each input and each reply, until it has nothing left to do. A parsed request is suspended and
 * dispatched after that run, so no route is ever called from inside the library.
 *
 * The client's socket is not read between the request and the end of the response, so a client that has shut down its
 * sending side still gets all of it. Afterwards input is discarded until the client closes: closing a socket with
 * unread input, such as a pipelined request, would reset the connection and could destroy the response.
 */
#include "kvcore/http/http_internal.h"

#include <microhttpd.h>
#include <poll.h>
#include <unistd.h>

enum {
    READ_BYTES = 65536,
    PARSER_BYTES = 8 * HTTP_REQUEST_BYTES_MAX, /* enough for any request that header_limits_check accepts */
    RUNS_MAX = 256, /* consecutive runs of libmicrohttpd; each reads once, into a buffer that grows in small steps */
};

static const struct http_header default_headers[] = {
    {"Cache-Control", "no-store"},
    {"Connection", "close"},
    {"Content-Security-Policy", "default-src 'none'; frame-ancestors 'none'"},
    {"Cross-Origin-Resource-Policy", "same-origin"},
    {"Referrer-Policy", "no-referrer"},
    {"X-Content-Type-Options", "nosniff"},
    {"X-Frame-Options", "DENY"},
    {0},
};

/* --- callbacks of libmicrohttpd --- */

static void on_parser_event(void *user, struct MHD_Connection *parser, void **context,
                            enum MHD_ConnectionNotificationCode event)
{
    struct http_server *server = user;
    struct http_request *request = *context;
    if (event == MHD_CONNECTION_NOTIFY_CLOSED) {
        if (request)
            request->parser = NULL;
        return;
    }
    int fd = MHD_get_connection_info(parser, MHD_CONNECTION_INFO_CONNECTION_FD)->connect_fd;
    TAILQ_FOREACH(request, &server->requests, list)
        if (request->far_fd == fd) {
            request->far_fd = -1;
            request->parser = parser;
            request->parser_context = context;
            *context = request;
        }
}

/* Called when the headers are complete, and again when the request is resumed. A body is never read. */
static enum MHD_Result on_headers(void *user, struct MHD_Connection *parser, const char *path, const char *method,
                                  const char *version, const char *body, size_t *body_bytes, void **request_context)
{
    struct http_request *request = MHD_get_connection_info(parser, MHD_CONNECTION_INFO_SOCKET_CONTEXT)->socket_context;
    (void)user, (void)version, (void)body, (void)body_bytes, (void)request_context;
    if (request && request->state == HTTP_REPLYING)
        return MHD_queue_response(parser, request->status, request->reply);
    if (!request || request->state != HTTP_READING)
        return MHD_NO;
    request->state = HTTP_RECEIVED;
    request->method = method;
    request->path = path;
    MHD_suspend_connection(parser);
    return MHD_YES;
}

/* Leaves %XX alone: no route needs it, and a decoded %00 would cut the path short. */
static size_t keep_escapes(void *user, struct MHD_Connection *parser, char *text)
{
    (void)user, (void)parser;
    return strlen(text);
}

int exchange_start(struct http_server *server)
{
    server->daemon =
        MHD_start_daemon(MHD_USE_EPOLL | MHD_USE_NO_LISTEN_SOCKET | MHD_ALLOW_SUSPEND_RESUME, 0, NULL, NULL, on_headers,
                         server, MHD_OPTION_NOTIFY_CONNECTION, on_parser_event, server, MHD_OPTION_UNESCAPE_CALLBACK,
                         keep_escapes, NULL, MHD_OPTION_CONNECTION_MEMORY_LIMIT, (size_t)PARSER_BYTES, MHD_OPTION_END);
    return server->daemon ? 0 : -ENOMEM;
}

void exchange_stop(struct http_server *server)
{
    if (server->daemon)
        MHD_stop_daemon(server->daemon);
}

/* The library has work if it asks for a timeout of 0, or if its epoll descriptor has events. */
static bool library_has_work(struct MHD_Daemon *daemon)
{
    MHD_UNSIGNED_LONG_LONG wait_ms;
    struct pollfd query = {.fd = MHD_get_daemon_info(daemon, MHD_DAEMON_INFO_EPOLL_FD)->epoll_fd, .events = POLLIN};
    return (MHD_get_timeout(daemon, &wait_ms) == MHD_YES && wait_ms == 0) || poll(&query, 1, 0) != 0;
}

static void run_library(struct http_server *server)
{
    int runs = 0;
    do
        MHD_run(server->daemon);
    while (++runs < RUNS_MAX && library_has_work(server->daemon));
}

/* --- output --- */

void exchange_detach(struct http_request *request)
{
    if (request->parser)
        *request->parser_context = NULL;
    if (request->parser && (request->state == HTTP_RECEIVED || request->state == HTTP_HANDLING))
        MHD_resume_connection(request->parser);
    request->parser = NULL;
    request->far_fd = -1;
    if (request->reply)
        MHD_destroy_response(request->reply);
    request->reply = NULL;
    if (request->near_fd < 0)
        return;
    close(request->near_fd);
    request->near_fd = -1;
    run_library(request->server);
}

void exchange_on_drained(struct conn *conn)
{
    struct http_request *request = conn->owner;
    if (request->state != HTTP_SENDING || conn->closing || conn_has_output(conn))
        return;
    request->state = HTTP_LINGERING;
    conn_shutdown(conn);
    conn_pause(conn, false);
}

static void send_output(struct http_request *request)
{
    struct conn *conn = &request->conn;
    exchange_detach(request);
    request->state = HTTP_SENDING;
    conn_pause(conn, true);
    conn_flush(conn);
    exchange_on_drained(conn);
}

/* Runs libmicrohttpd and collects its output. It ends every response by closing its socket. */
static void collect_output(struct http_request *request)
{
    struct conn *conn = &request->conn;
    ssize_t count;
    do {
        run_library(request->server);
        if (buf_reserve(&conn->out, READ_BYTES) < 0) {
            http_request_close(request, -ENOMEM);
            return;
        }
        count = read(request->near_fd, conn->out.data + conn->out.len, READ_BYTES);
        conn->out.len += count > 0 ? (size_t)count : 0;
    } while (count > 0);
    if (count < 0 && errno == EAGAIN)
        return;
    send_output(request);
}

static bool add_headers(struct MHD_Response *reply, const struct http_header *headers)
{
    for (; headers && headers->name; headers++)
        if (!MHD_get_response_header(reply, headers->name) &&
            MHD_add_response_header(reply, headers->name, headers->value) != MHD_YES)
            return false;
    return true;
}

void exchange_reply(struct http_request *request, const struct http_response *response)
{
    const struct http_header type[] = {
        {"Content-Type", response->content_type ? response->content_type : "text/plain; charset=utf-8"}, {0}};
    struct MHD_Response *reply = request->reply =
        MHD_create_response_from_buffer(response->body.len, (void *)response->body.data, MHD_RESPMEM_MUST_COPY);
    if (!reply || !request->parser || !add_headers(reply, type) || !add_headers(reply, response->headers) ||
        !add_headers(reply, default_headers)) {
        http_request_close(request, -ENOMEM);
        return;
    }
    request->status = response->status ? response->status : MHD_HTTP_OK;
    request->state = HTTP_REPLYING;
    MHD_resume_connection(request->parser);
    collect_output(request);
}

/* --- input --- */

const char *exchange_header(const struct http_request *request, const char *name)
{
    return MHD_lookup_connection_value(request->parser, MHD_HEADER_KIND, name);
}

static int open_parser(struct http_request *request)
{
    const struct sockaddr_in unused = {.sin_family = AF_INET};
    int fds[2];
    if (socketpair(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0, fds) < 0)
        return -errno;
    request->near_fd = fds[0];
    request->far_fd = fds[1]; /* libmicrohttpd closes it, also on failure */
    bool is_added =
        MHD_add_connection(request->server->daemon, fds[1], (const struct sockaddr *)&unused, sizeof unused);
    return is_added ? 0 : -ENOMEM;
}

static void reject_oversized(struct http_request *request, unsigned status)
{
    if (buf_printf(&request->conn.out, "HTTP/1.1 %u %s\r\nConnection: close\r\nContent-Length: 0\r\n\r\n", status,
                   MHD_get_reason_phrase_for(status)) < 0)
        http_request_close(request, -ENOMEM);
    else
        send_output(request);
}

void exchange_on_bytes(struct conn *conn, struct bytes bytes)
{
    struct http_request *request = conn->owner;
    request->input_bytes += bytes.len;
    int rc = request->input_bytes > HTTP_INPUT_BYTES_MAX ? -E2BIG : 0;
    if (rc == 0 && request->state != HTTP_READING)
        return;
    unsigned status = rc == 0 ? header_limits_check(&request->limits, bytes) : 0;
    if (status) {
        reject_oversized(request, status);
        return;
    }
    if (rc == 0 && request->near_fd < 0)
        rc = open_parser(request);
    if (rc == 0 && send(request->near_fd, bytes.data, bytes.len, MSG_NOSIGNAL) != (ssize_t)bytes.len)
        rc = -ENOBUFS;
    if (rc < 0) {
        request->server->dropped++;
        http_request_close(request, rc);
        return;
    }
    collect_output(request);
    if (request->state != HTTP_RECEIVED || request->is_detached)
        return;
    request->state = HTTP_HANDLING;
    conn_pause(conn, true);
    routes_dispatch(request);
}
