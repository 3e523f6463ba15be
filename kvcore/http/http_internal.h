/* State shared by http.c (listeners and limits), exchange.c (libmicrohttpd) and routes.c (dispatch and login). */
#ifndef KV_HTTP_HTTP_INTERNAL_H
#define KV_HTTP_HTTP_INTERNAL_H

#include "kvcore/http/header_limits.h"
#include "kvcore/http/http.h"
#include "kvcore/net/listeners.h"

enum { HTTP_ROUTES_MAX = 24, HTTP_URL_BYTES = 280 };

/*    READING ──headers complete──> RECEIVED ──dispatch──> HANDLING ──http_reply──> REPLYING
 *       └───────────────────the request is malformed or too large──────────────────────┴──> SENDING ──> LINGERING
 */
enum http_state { HTTP_READING, HTTP_RECEIVED, HTTP_HANDLING, HTTP_REPLYING, HTTP_SENDING, HTTP_LINGERING };

/* An accepted connection and its one request. */
struct http_request {
    struct conn conn;
    struct auth_conn auth;
    struct http_server *server;
    TAILQ_ENTRY(http_request) list;
    uint64_t deadline_ms;
    enum http_state state;
    bool is_detached;  /* the connection is closing, and no longer in the server's list */
    bool is_closed;    /* the loop no longer uses `conn` */
    bool is_in_route;  /* a route has yet to call http_reply */
    bool is_anonymous; /* admitted only because it comes from loopback, so the reply must name no keys */
    const struct http_binding *binding;
    /* Used by exchange.c: */
    int near_fd, far_fd; /* our end of the socket pair and libmicrohttpd's, or -1 */
    size_t input_bytes;
    struct header_limits limits;
    struct MHD_Connection *parser;
    void **parser_context;      /* where libmicrohttpd stores its pointer to this struct */
    const char *method, *path;  /* valid until the reply is sent or the request is detached */
    struct MHD_Response *reply; /* NULL until http_reply */
    unsigned status;
};

struct http_binding {
    const struct http_route *route;
    void *user;
};

struct http_server {
    struct http_options options;
    struct listeners listeners;
    struct conn_group group;
    struct MHD_Daemon *daemon;
    TAILQ_HEAD(, http_request) requests; /* oldest first */
    uint32_t request_count;
    uint32_t open_handles; /* the timer and the connections, until they have closed */
    uv_timer_t timer;
    struct http_binding bindings[HTTP_ROUTES_MAX];
    uint32_t binding_count;
    char url[HTTP_URL_BYTES];
    uint64_t received, denied, dropped; /* counters for `info` */
    bool closing;
};

/* --- http.c --- */

/* Closes the connection. The request stays valid until the loop continues. */
void http_request_close(struct http_request *request, int error);

/* --- exchange.c --- */

/* Starts and stops libmicrohttpd. Stop it only after all requests are detached. */
int exchange_start(struct http_server *server);
void exchange_stop(struct http_server *server);

/* The handlers of a connection's input, and of its output having been sent. */
void exchange_on_bytes(struct conn *conn, struct bytes bytes);
void exchange_on_drained(struct conn *conn);

/* Returns a header of a request in HTTP_HANDLING, or NULL. */
const char *exchange_header(const struct http_request *request, const char *name);

/* Sends the response to a request in HTTP_HANDLING. */
void exchange_reply(struct http_request *request, const struct http_response *response);

/* Makes libmicrohttpd drop the request. */
void exchange_detach(struct http_request *request);

/* --- routes.c --- */

void routes_add_builtin(struct http_server *server);

/* Finds the route of a received request, checks the client's access, and calls the route or rejects the request. */
void routes_dispatch(struct http_request *request);

#endif
