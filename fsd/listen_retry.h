/* Starts a successor's HTTP server without blocking the loop. Resolves the addresses, and tries again each second until
 * the server listens. */
#ifndef KV_FSD_LISTEN_RETRY_H
#define KV_FSD_LISTEN_RETRY_H

#include "kvcore/http/settings.h"
#include "kvcore/net/resolver.h"

struct listen_retry;

/* Listens on `resolved`. Returns a negative code and a message on failure. */
typedef int listen_retry_attempt(struct listen_retry *retry, struct errmsg *errmsg);

struct listen_retry {
    const struct http_settings *settings; /* NULL before listen_retry_start */
    listen_retry_attempt *attempt;
    union socket_address resolved[HTTP_LISTEN_MAX];
    unsigned resolved_count;
    struct resolver_request *lookup;
    uv_timer_t timer;
    bool has_warned;
};

/* Borrows the settings. If all addresses are numeric, makes the first attempt before it returns. */
void listen_retry_start(struct listen_retry *retry, uv_loop_t *loop, const struct http_settings *settings,
                        listen_retry_attempt *attempt);
/* Accepts a zeroed struct. The loop must run once more afterwards. */
void listen_retry_close(struct listen_retry *retry);

#endif
