/* The listeners and connections of the HTTP server, and the limits on their number and lifetime. */
#include "kvcore/http/http_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/rpc/fields.h"

#include <stdio.h>
#include <stdlib.h>

/* --- closing --- */

static void finish_if_closed(struct http_server *server)
{
    if (!server->closing || server->open_handles || server->listeners.open)
        return;
    conn_group_close(&server->group);
    free(server);
}

static void detach(struct http_request *request, int error)
{
    if (request->is_detached)
        return;
    request->is_detached = true;
    TAILQ_REMOVE(&request->server->requests, request, list);
    request->server->request_count--;
    auth_conn_close(&request->auth, error == KV_TLS ? error : 0);
    exchange_detach(request);
}

void http_request_close(struct http_request *request, int error)
{
    conn_close(&request->conn, error);
    detach(request, 0);
}

static void on_conn_closed(struct conn *conn, int error)
{
    struct http_request *request = conn->owner;
    struct http_server *server = request->server;
    detach(request, error);
    request->is_closed = true;
    if (!request->is_in_route)
        free(request);
    server->open_handles--;
    finish_if_closed(server);
}

static struct http_server *server_of(struct listeners *listeners)
{
    return container_of(listeners, struct http_server, listeners);
}

static void on_listener_closed(struct listeners *listeners) { finish_if_closed(server_of(listeners)); }

static void on_timer_closed(uv_handle_t *handle)
{
    struct http_server *server = handle->data;
    server->open_handles--;
    finish_if_closed(server);
}

void http_server_free(struct http_server *server)
{
    if (!server)
        return;
    server->closing = true;
    listeners_close(&server->listeners);
    while (!TAILQ_EMPTY(&server->requests))
        http_request_close(TAILQ_FIRST(&server->requests), -ECANCELED);
    exchange_stop(server);
    uv_close((uv_handle_t *)&server->timer, on_timer_closed);
}

/* --- limits --- */

static void drop(struct http_request *request, int error)
{
    request->server->dropped += request->state != HTTP_LINGERING;
    http_request_close(request, error);
}

static void on_timer(uv_timer_t *timer)
{
    struct http_server *server = timer->data;
    struct http_request *first;
    uint64_t now_ms = uv_now(timer->loop);
    while ((first = TAILQ_FIRST(&server->requests)) && first->deadline_ms <= now_ms)
        drop(first, -ETIMEDOUT);
    if (first)
        uv_timer_start(timer, on_timer, first->deadline_ms - now_ms, 0);
}

static uint32_t count_from_address(const struct http_server *server, uint64_t address_hash)
{
    const struct http_request *request;
    uint32_t count = 0;
    TAILQ_FOREACH(request, &server->requests, list)
        count += request->auth.address_hash == address_hash;
    return count;
}

/* Returns a connection of the address that has the most: the oldest that has no request in progress, or else the
 * oldest. Never returns the newest connection. */
static struct http_request *choose_victim(const struct http_server *server)
{
    struct http_request *request, *victim = NULL;
    uint32_t highest = 0;
    TAILQ_FOREACH(request, &server->requests, list) {
        bool is_idle = request->state == HTTP_READING || request->state == HTTP_LINGERING;
        uint32_t rank = 2 * count_from_address(server, request->auth.address_hash) + is_idle;
        if (rank > highest && TAILQ_NEXT(request, list)) {
            highest = rank;
            victim = request;
        }
    }
    return victim;
}

/* The last descriptors below RLIMIT_NOFILE are reserved for the disk and for shard members (auth_limit.c), so HTTP uses
 * only enough of them for probes. */
static void apply_limits(struct http_server *server, const struct http_request *newest)
{
    uint32_t total_max = auth_is_near_file_limit(&newest->conn) ? HTTP_CONNECTIONS_MIN : HTTP_CONNECTIONS_MAX;
    while (server->request_count > total_max ||
           count_from_address(server, newest->auth.address_hash) > HTTP_PEER_CONNECTIONS_MAX)
        drop(choose_victim(server), KV_BUSY);
}

static int on_connection(struct listeners *listeners, int fd, bool unix_socket)
{
    static const struct conn_handler handler = {
        .on_bytes = exchange_on_bytes, .on_drained = exchange_on_drained, .on_close = on_conn_closed};
    struct http_server *server = server_of(listeners);
    struct http_request *request = calloc(1, sizeof *request);
    if (!request || conn_init(&request->conn, &server->group, unix_socket, &handler, request) < 0) {
        free(request);
        return -ENOMEM;
    }
    request->server = server;
    request->near_fd = request->far_fd = -1;
    request->deadline_ms = uv_now(listeners->loop) + HTTP_TIMEOUT_MS;
    TAILQ_INSERT_TAIL(&server->requests, request, list);
    server->request_count++;
    server->open_handles++;
    if (!uv_is_active((uv_handle_t *)&server->timer))
        uv_timer_start(&server->timer, on_timer, HTTP_TIMEOUT_MS, 0);
    int rc = conn_open(&request->conn, fd);
    if (rc == 0) {
        auth_conn_init_external(server->options.auth, &request->auth, &request->conn);
        apply_limits(server, request);
        rc = conn_start(&request->conn);
    }
    if (rc < 0)
        http_request_close(request, rc);
    return 0;
}

/* --- replies --- */

void http_reply(struct http_request *request, const struct http_response *response)
{
    request->is_in_route = false;
    if (request->is_closed)
        free(request);
    else if (!request->is_detached)
        exchange_reply(request, response);
}

void http_reply_text(struct http_request *request, unsigned status, const char *format, ...)
{
    struct errmsg line = {0};
    va_list args;
    va_start(args, format);
    errmsg_vappend(&line, format, args);
    va_end(args);
    errmsg_append(&line, "\n");
    http_reply(request, &(struct http_response){.status = status, .body = bytes_of(line.text)});
}

/* --- startup --- */

void http_server_add_route(struct http_server *server, const struct http_route *route, void *user)
{
    CHECK(server->binding_count < HTTP_ROUTES_MAX);
    server->bindings[server->binding_count++] = (struct http_binding){route, user};
}

const char *http_server_url(const struct http_server *server) { return server->url; }

int http_server_port(const struct http_server *server, unsigned index)
{
    return socket_address_port(&server->listeners.bound[index]);
}

void http_server_add_info(const struct http_server *server, struct kv_fields *fields)
{
    if (!server)
        return;
    fields_text(fields, "http.url", "%s", server->url);
    fields_gauge(fields, "http.connections", server->request_count, "Open HTTP connections.");
    fields_counter(fields, "http.requests", server->received, "Well-formed HTTP requests received.");
    fields_counter(fields, "http.denied", server->denied, "HTTP requests rejected for their login, TLS or Host.");
    fields_counter(fields, "http.dropped", server->dropped, "HTTP connections closed at a limit or timeout.");
}

static int start_listeners(struct http_server *server, struct errmsg *errmsg)
{
    const struct http_settings *settings = server->options.settings;
    const char *scheme = auth_has_tls(server->options.auth) ? "https" : "http";
    struct buf urls = {0};
    for (unsigned i = 0; server->options.resolved && i < settings->listen_count; i++)
        server->listeners.bound[i] = server->options.resolved[i];
    server->listeners.is_resolved = server->options.resolved;
    int rc = listeners_add_all(&server->listeners, settings->listen, settings->listen_count, "", scheme, &urls, errmsg);
    if (rc == 0) {
        log_info("serving HTTP at%s", urls.data);
        snprintf(server->url, sizeof server->url, "%.*s", (int)strcspn(urls.data + 1, " "), urls.data + 1);
    }
    buf_close(&urls);
    return rc;
}

int http_server_new(uv_loop_t *loop, const struct http_options *options, struct http_server **ret_server,
                    struct errmsg *errmsg)
{
    *ret_server = NULL;
    if (!options->settings->listen_count)
        return 0;
    struct http_server *server = calloc(1, sizeof *server);
    if (!server || conn_group_init(&server->group, loop) < 0) {
        free(server);
        return errmsg_set(errmsg, -ENOMEM, "http: %s", error_text(-ENOMEM));
    }
    server->options = *options;
    server->group.output_bytes_max = HTTP_OUTPUT_BYTES_MAX;
    server->listeners =
        (struct listeners){.loop = loop, .on_connection = on_connection, .on_closed = on_listener_closed};
    TAILQ_INIT(&server->requests);
    uv_timer_init(loop, &server->timer);
    server->timer.data = server;
    server->open_handles = 1;
    routes_add_builtin(server);
    struct errmsg reason = {.text = "cannot start libmicrohttpd: out of memory or file descriptors"};
    int rc = exchange_start(server);
    if (rc == 0)
        rc = start_listeners(server, &reason);
    if (rc < 0) {
        http_server_free(server);
        return errmsg_set(errmsg, rc, "http: %s", reason.text);
    }
    *ret_server = server;
    return 0;
}
