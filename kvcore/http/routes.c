/* Dispatches HTTP requests to their routes, after the login where one is needed, and implements the built-in routes. */
#include "kvcore/http/http_internal.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/http/prometheus.h"
#include "kvcore/rpc/fields.h"

/* --- the built-in routes --- */

static void serve_health(struct http_request *request, const struct http_route *route, void *user)
{
    (void)route, (void)user;
    http_reply_text(request, 200, "ok");
}

static void serve_readiness(struct http_request *request, const struct http_route *route, void *user)
{
    const struct http_options *options = user;
    struct errmsg reason;
    (void)route;
    if (options->is_ready(options->owner, &reason))
        http_reply_text(request, 200, "ready");
    else
        http_reply_text(request, 503, "not ready: %s", reason.text);
}

static void hide_keys(struct buf *rows)
{
    struct kv_field *fields = (struct kv_field *)(void *)rows->data;
    for (size_t i = 0; i < rows->len / sizeof *fields; i++)
        if (fields[i].metric.label && strcmp(fields[i].metric.label, "directory") == 0)
            fields[i].metric.type = KV_NO_METRIC;
}

static int render_metrics(const struct http_request *request, struct buf *body, const char *prefix,
                          void (*add)(void *, struct kv_fields *))
{
    struct buf rows = {0}, text = {0};
    struct kv_fields fields = {.rows = &rows, .text = &text};
    struct kv_reply reply = {0};
    if (!add)
        return 0;
    add(request->server->options.owner, &fields);
    if (request->is_anonymous)
        hide_keys(&rows);
    int rc = fields_finish(&fields, &reply);
    if (rc == 0)
        rc = prometheus_render(body, prefix, &reply);
    buf_close(&rows);
    buf_close(&text);
    return rc;
}

static void serve_metrics(struct http_request *request, const struct http_route *route, void *user)
{
    const struct http_options *options = user;
    struct buf body = {0};
    (void)route;
    int rc = render_metrics(request, &body, "kvfs", options->add_info);
    if (rc == 0)
        rc = render_metrics(request, &body, "kvfs_mount", options->add_mount_stats);
    if (rc == 0)
        http_reply(request, &(struct http_response){.content_type = PROMETHEUS_CONTENT_TYPE, .body = buf_bytes(&body)});
    else
        http_reply_text(request, 500, "cannot render the metrics: %s", error_text(rc));
    buf_close(&body);
}

void routes_add_builtin(struct http_server *server)
{
    static const struct http_route routes[] = {
        {"/healthz", HTTP_ANYONE, serve_health},
        {"/readyz", HTTP_ANYONE, serve_readiness},
        {"/metrics", HTTP_LOCAL, serve_metrics},
    };
    for (size_t i = 0; i < sizeof routes / sizeof routes[0]; i++)
        http_server_add_route(server, &routes[i], &server->options);
}

/* --- dispatch --- */

static void call_route(struct http_request *request)
{
    const struct http_binding *binding = request->binding;
    request->is_in_route = true;
    binding->route->on_request(request, binding->route, binding->user);
}

static void reject(struct http_request *request, unsigned status, const char *name, const char *value, const char *line)
{
    const struct http_header headers[] = {{name, value}, {0}};
    request->server->denied += status != 404 && status != 405;
    http_reply(request, &(struct http_response){.status = status, .body = bytes_of(line), .headers = headers});
}

static void request_login(struct http_request *request, const char *line)
{
    reject(request, 401, "WWW-Authenticate", "Basic realm=\"kvfs\", charset=\"UTF-8\"", line);
}

static void on_login(struct auth_conn *client, int rc, const struct user *user)
{
    struct http_request *request = container_of(client, struct http_request, auth);
    if (request->is_anonymous) { /* the login was optional */
        request->is_anonymous = rc < 0 || !observation_is_allowed(user);
        call_route(request);
        return;
    }
    if (rc == KV_NOAUTH)
        request_login(request, "the user or the password is wrong\n");
    else if (rc == -EAGAIN)
        reject(request, 503, "Retry-After", "1", "this server has not fetched the store's users yet\n");
    else if (rc < 0)
        reject(request, 429, "Retry-After", "1", "too many wrong passwords from this address; try again\n");
    else if (!observation_is_allowed(user))
        reject(request, 403, NULL, NULL, "this user may not monitor the store: it lacks the permission `monitor`\n");
    else
        call_route(request);
}

/* Many HTTP clients cannot send an empty user name, so the main password also goes with "default", as in Redis. */
static bool names_main_user(const struct http_options *options, struct bytes name)
{
    if (options->main_user && bytes_equal(name, bytes_of(options->main_user)))
        return true;
    return bytes_equal(name, bytes_of("default")) && !users_find(auth_users(options->auth), name);
}

static void start_login(struct http_request *request)
{
    struct http_credentials given = {0};
    bool has_credentials = http_access_parse_basic(exchange_header(request, "Authorization"), &given);
    if (!has_credentials && request->is_anonymous)
        call_route(request);
    else if (!has_credentials)
        request_login(request, "a login is required: the user `default` with the main password, or a user who may "
                               "monitor the store\n");
    else if (names_main_user(&request->server->options, given.user))
        auth_check_password(&request->auth, bytes_of(""), given.password, on_login);
    else
        auth_check_password(&request->auth, given.user, given.password, on_login);
    explicit_bzero(&given, sizeof given);
}

static void check_access(struct http_request *request)
{
    const struct http_origin origin = {.requirements = auth_requirements_of(&request->auth),
                                       .is_secure = conn_is_secure(&request->conn),
                                       .has_certificate = conn_has_peer_certificate(&request->conn),
                                       .host = exchange_header(request, "Host")};
    switch (http_access_decide(request->binding->route->audience, &origin)) {
    case HTTP_ACCESS_GRANTED:
        request->is_anonymous = origin.requirements.password && request->binding->route->audience == HTTP_LOCAL;
        (request->is_anonymous ? start_login : call_route)(request);
        break;
    case HTTP_ACCESS_NEEDS_LOGIN:
        start_login(request);
        break;
    case HTTP_ACCESS_NEEDS_TLS:
        reject(request, 403, NULL, NULL, "only /healthz and /readyz are served without TLS: use https://\n");
        break;
    case HTTP_ACCESS_NEEDS_CERTIFICATE:
        reject(request, 403, NULL, NULL, "a client certificate is required, as for the store\n");
        break;
    case HTTP_ACCESS_FOREIGN_HOST:
        reject(request, 403, NULL, NULL,
               "without a password, this server replies only to localhost, 127.0.0.1 or [::1] in the Host header\n");
        break;
    }
}

void routes_dispatch(struct http_request *request)
{
    struct http_server *server = request->server;
    server->received++;
    for (uint32_t i = 0; i < server->binding_count; i++)
        if (strcmp(server->bindings[i].route->path, request->path) == 0)
            request->binding = &server->bindings[i];
    if (strcmp(request->method, "GET") != 0 && strcmp(request->method, "HEAD") != 0)
        reject(request, 405, "Allow", "GET, HEAD", "only GET and HEAD are supported\n");
    else if (!request->binding)
        reject(request, 404, NULL, NULL, "not found; try /, /metrics, /healthz or /readyz\n");
    else
        check_access(request);
}
