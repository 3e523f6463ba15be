/* HTTP POST requests on a libuv loop, through libcurl's multi interface. Connections are kept for later requests. Names
 * are looked up anew for each connection. No proxy is used, whatever the environment says. A request has no time limit:
 * its owner cancels it. */
#ifndef KV_SENTINEL_ETCD_HTTP_H
#define KV_SENTINEL_ETCD_HTTP_H

#include "kvcore/base/bytes.h"
#include "kvcore/tls/settings.h"

#include <uv.h>

struct http;
struct http_request;

struct http_post {
    const char *url;
    struct bytes body;       /* JSON; borrowed until the request is done or cancelled */
    const char *header;      /* one more, as "Name: value"; NULL: none */
    size_t answer_bytes_max; /* with more waiting, the request fails */
    /* If set, it gets each complete line of the answer as it comes, and on_done gets what is left. */
    void (*on_line)(void *user, struct bytes line);
    /* The request is gone by then. `status` 0: there was no complete answer, and `why` says why in a few words. */
    void (*on_done)(void *user, int status, struct bytes answer, const char *why);
    void *user;
};

/* For https:// it takes the authority and the certificate from `tls`, which is borrowed. -ENOMEM. */
int http_new(uv_loop_t *loop, const struct tls_settings *tls, struct http **ret_http);
/* All requests must be done or cancelled. The memory goes in the loop's next turn. */
void http_free(struct http *http);

/* No callback fires inside this call. Callbacks may call any function of this file. -ENOMEM. */
int http_post(struct http *http, const struct http_post *post, struct http_request **ret_request);
/* Ends a request that is not done, without a callback. The server may carry it out all the same. Accepts NULL. */
void http_cancel(struct http_request *request);

#endif
