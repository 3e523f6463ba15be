/* An HTTP POST client on a libuv loop, built on libcurl's multi interface. Connections are reused. Host names are
 * resolved again for each new connection. Proxy environment variables are ignored. Requests have no timeout, so the
 * caller must cancel them.
 */
#ifndef KV_SENTINEL_ETCD_HTTP_H
#define KV_SENTINEL_ETCD_HTTP_H

#include "kvcore/base/bytes.h"
#include "kvcore/tls/settings.h"

#include <uv.h>

struct http;
struct http_request;

struct http_post {
    const char *url;
    struct bytes body;         /* JSON; borrowed until the request completes or is cancelled */
    const char *headers[2];    /* extra headers as "Name: value", up to the first NULL */
    size_t response_bytes_max; /* the request fails if more than this is buffered */
    /* Optional. Receives each complete line of the response as it arrives; on_done then receives the remainder. */
    void (*on_line)(void *user, struct bytes line);
    /* Called on completion, when the request is no longer valid. If there was no complete response, `status` is 0 and
     * `reason` is a short description. */
    void (*on_done)(void *user, int status, struct bytes response, const char *reason);
    void *user;
};

/* Uses the CA and the certificate in `tls`, which is borrowed, for https:// URLs. Returns -ENOMEM on failure. */
int http_new(uv_loop_t *loop, const struct tls_settings *tls, struct http **ret_http);
/* All requests must have completed or been cancelled. The memory is freed in the next loop iteration. */
void http_free(struct http *http);

/* Starts a request. No callback fires inside this call. Callbacks may call any function in this header. Returns -ENOMEM
 * on failure. */
int http_post(struct http *http, const struct http_post *post, struct http_request **ret_request);
/* Cancels a pending request without a callback. The server may still execute it. Accepts NULL. */
void http_cancel(struct http_request *request);

#endif
