/* The HTTP server of kvcored, kvsentinel, kvproxy and kvfs. It serves /healthz, /readyz and /metrics, and the routes
 * that its owner adds. It runs on the owner's loop, without threads, and accepts only GET and HEAD.
 *
 * It shares the owner's `struct auth`, and with it the passwords, users, login throttling and certificate. access.h has
 * the rules. One port serves both TLS and plaintext.
 *
 * A connection carries one request and is closed HTTP_TIMEOUT_MS after it was accepted, whatever its state. At a
 * connection limit, a new connection evicts an old one, so that idle peers cannot lock a probe out.
 */
#ifndef KV_HTTP_HTTP_H
#define KV_HTTP_HTTP_H

#include "kvcore/http/access.h"
#include "kvcore/http/settings.h"
#include "kvcore/net/socket_address.h"

struct http_request;
struct http_server;

struct http_route {
    const char *path; /* matched exactly, without the query */
    enum http_audience audience;
    /* Must call http_reply exactly once, now or later. `user` is the argument of http_server_add_route. */
    void (*on_request)(struct http_request *request, const struct http_route *route, void *user);
};

struct http_header {
    const char *name, *value;
};

struct http_response {
    unsigned status;          /* 0 means 200 */
    const char *content_type; /* NULL means plain text */
    struct bytes body;
    /* Further headers, ending with a NULL name; may be NULL. They replace defaults of the same name, which forbid
     * caching, framing and all active content. */
    const struct http_header *headers;
};

struct http_options {
    const struct http_settings *settings;
    /* The resolved addresses of the settings. If NULL, http_server_new blocks while it resolves them. */
    const union socket_address *resolved;
    struct auth *auth;     /* borrowed until http_server_free */
    const char *main_user; /* a further user name that goes with the main password, or NULL; borrowed likewise */
    /* These add the fields from which /metrics is rendered: those of `info`, and a mount's own. Each may be NULL. */
    void (*add_info)(void *owner, struct kv_fields *fields);
    void (*add_mount_stats)(void *owner, struct kv_fields *fields);
    /* Returns whether the program can do its job now. If not, sets `reason`, which must not contain keys. */
    bool (*is_ready)(void *owner, struct errmsg *reason);
    void *owner;
};

/* Starts listening and logs the addresses. Sets *ret_server to NULL if the settings name no address. On failure,
 * returns a negative code and fills `errmsg`; the loop must then run to free the partial state. */
int http_server_new(uv_loop_t *loop, const struct http_options *options, struct http_server **ret_server,
                    struct errmsg *errmsg);

/* Closes the listeners and connections. No callback fires after this call, and the loop frees the memory later. A route
 * that holds a request must still call http_reply. Accepts NULL. */
void http_server_free(struct http_server *server);

/* Adds one of at most HTTP_ROUTES_MAX routes. Borrows `route` until the server is freed. */
void http_server_add_route(struct http_server *server, const struct http_route *route, void *user);

/* Returns the URL of the first listener, such as "http://127.0.0.1:9400". */
const char *http_server_url(const struct http_server *server);
/* Returns the port that is bound for settings->listen[index]. */
int http_server_port(const struct http_server *server, unsigned index);

/* Adds the section `http` of `info`. Does nothing if `server` is NULL. */
void http_server_add_info(const struct http_server *server, struct kv_fields *fields);

/* Sends the response, which is copied, and releases the request. If the connection or the server has closed in the
 * meantime, only releases the request. */
void http_reply(struct http_request *request, const struct http_response *response);

/* Like http_reply, with one line of plain text. */
void http_reply_text(struct http_request *request, unsigned status, const char *format, ...)
    __attribute__((format(printf, 3, 4)));

#endif
