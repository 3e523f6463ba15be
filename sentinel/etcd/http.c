/* libcurl registers the sockets and the timeout that it waits for, and the loop calls libcurl when they are ready.
 * libcurl's callbacks only buffer incoming data. The caller's callbacks run afterwards, when it is safe to start and
 * cancel requests.
 *
 * libcurl would start a thread for each request that needs a name lookup, and could block on that thread during
 * cancellation. A request that finds no connection to reuse is therefore aborted, and restarted with the addresses from
 * resolver.h.
 */
#include "sentinel/etcd/http.h"

#include "kvcore/base/buf.h"
#include "kvcore/base/check.h"
#include "kvcore/config/credential.h"
#include "kvcore/net/resolver.h"

#include <curl/curl.h>
#include <errno.h>
#include <stdlib.h>
#include <string.h>
#include <sys/queue.h>

struct http_request {
    struct http *http;
    LIST_ENTRY(http_request) list;
    struct http_post post;
    CURL *easy;
    struct curl_slist *headers;
    char *host, *port;               /* parts of the URL, allocated by libcurl */
    struct curl_slist *cache_update; /* for CURLOPT_RESOLVE */
    struct resolver_request *lookup; /* NULL if no lookup is in flight */
    bool needs_lookup;
    struct buf response;
    size_t searched; /* length of the response prefix known to contain no newline */
};

struct http_socket {
    uv_poll_t poll;
    struct http *http;
    struct http_socket *next;
    curl_socket_t fd;
};

struct http {
    uv_timer_t timer;
    CURLM *multi; /* NULL after http_free */
    const struct tls_settings *tls;
    LIST_HEAD(, http_request) requests;
    struct http_socket *sockets;
};

static void on_handle_closed(uv_handle_t *handle) { free(handle->data); }

/* Unlinks a request and releases its libcurl resources. */
static void detach(struct http_request *request)
{
    LIST_REMOVE(request, list);
    curl_multi_remove_handle(request->http->multi, request->easy);
    curl_easy_cleanup(request->easy);
    curl_slist_free_all(request->headers);
    curl_slist_free_all(request->cache_update);
    curl_free(request->host);
    curl_free(request->port);
    resolver_cancel(request->lookup);
}

void http_cancel(struct http_request *request)
{
    if (!request)
        return;
    detach(request);
    buf_close(&request->response);
    free(request);
}

/* Passes one complete line to its request's on_line. Returns false if no request has one. */
static bool deliver_line(struct http *http)
{
    for (struct http_request *request = LIST_FIRST(&http->requests); request; request = LIST_NEXT(request, list)) {
        struct buf all = request->response, rest = {0};
        if (!request->post.on_line || request->searched == all.len)
            continue;
        const char *end = memchr(all.data + request->searched, '\n', all.len - request->searched);
        request->searched = all.len;
        if (!end)
            continue;
        size_t len = (size_t)(end - all.data);
        if (len + 1 < all.len && buf_append(&rest, end + 1, all.len - len - 1) < 0)
            continue;
        /* The line must outlive a request that its callback cancels. */
        request->response = rest;
        request->searched = 0;
        request->post.on_line(request->post.user, bytes_make(all.data, len));
        buf_close(&all);
        return true;
    }
    return false;
}

static void finish(struct http_request *request, int status, const char *errmsg)
{
    detach(request);
    request->post.on_done(request->post.user, status, buf_bytes(&request->response), errmsg);
    buf_close(&request->response);
    free(request);
}

/* Sets the addresses that libcurl's DNS cache gets for the host when the request starts. If `found` is NULL, the cache
 * entry is removed instead, so that a new connection needs a new lookup. */
static bool set_addresses(struct http_request *request, const struct resolver_result *found)
{
    struct buf entry = {0};
    char host[INET6_ADDRSTRLEN];
    int rc = buf_printf(&entry, "%s%s:%s", found ? "" : "-", request->host, request->port);
    for (unsigned i = 0; rc == 0 && found && i < found->count; i++) {
        socket_address_host(&found->addresses[i], host);
        rc = buf_printf(&entry, strchr(host, ':') ? "%c[%s]" : "%c%s", i ? ',' : ':', host);
    }
    curl_slist_free_all(request->cache_update);
    request->cache_update = rc == 0 && buf_append(&entry, "", 1) == 0 ? curl_slist_append(NULL, entry.data) : NULL;
    buf_close(&entry);
    return curl_easy_setopt(request->easy, CURLOPT_RESOLVE, request->cache_update) == CURLE_OK && request->cache_update;
}

static void on_resolved(void *user, const struct resolver_result *found)
{
    struct http_request *request = user;
    request->lookup = NULL;
    if (found->error)
        finish(request, 0, curl_easy_strerror(CURLE_COULDNT_RESOLVE_HOST));
    else if (!set_addresses(request, found) || curl_multi_add_handle(request->http->multi, request->easy) != CURLM_OK)
        finish(request, 0, curl_easy_strerror(CURLE_OUT_OF_MEMORY));
}

/* Called before libcurl resolves the host. A nonzero result aborts the transfer. */
static int on_lookup_wanted(void *resolver, void *reserved, void *user)
{
    struct http_request *request = user;
    (void)resolver, (void)reserved;
    request->needs_lookup = true;
    return 1;
}

static void start_lookup(struct http_request *request)
{
    request->needs_lookup = false;
    curl_multi_remove_handle(request->http->multi, request->easy);
    uv_loop_t *loop = request->http->timer.loop;
    if (resolver_start_or_reuse(loop, request->host, 0, on_resolved, request, &request->lookup) < 0)
        finish(request, 0, curl_easy_strerror(CURLE_OUT_OF_MEMORY));
}

/* Completes one request that libcurl has finished. Returns false if there is none. */
static bool deliver_completion(struct http *http)
{
    int left;
    const CURLMsg *message = curl_multi_info_read(http->multi, &left);
    if (!message)
        return false;
    struct http_request *request = LIST_FIRST(&http->requests);
    while (request->easy != message->easy_handle)
        request = LIST_NEXT(request, list);
    if (request->needs_lookup) {
        start_lookup(request);
        return true;
    }
    CURLcode result = message->data.result;
    long status = 0, os_error = 0;
    if (result == CURLE_OK)
        curl_easy_getinfo(request->easy, CURLINFO_RESPONSE_CODE, &status);
    if (result == CURLE_COULDNT_CONNECT)
        curl_easy_getinfo(request->easy, CURLINFO_OS_ERRNO, &os_error);
    const char *reason = os_error                      ? uv_strerror(-(int)os_error)
                         : result == CURLE_WRITE_ERROR ? "the response is too long"
                                                       : curl_easy_strerror(result);
    finish(request, (int)status, reason);
    return true;
}

static void run_curl(struct http *http, curl_socket_t fd, int events)
{
    int running;
    curl_multi_socket_action(http->multi, fd, events, &running);
    while (http->multi && (deliver_line(http) || deliver_completion(http))) {}
}

static void on_timer(uv_timer_t *timer) { run_curl(timer->data, CURL_SOCKET_TIMEOUT, 0); }

static void on_poll(uv_poll_t *poll, int status, int events)
{
    const struct http_socket *socket = poll->data;
    if (status < 0) /* libcurl learns the socket's error by using it */
        events = UV_READABLE | UV_WRITABLE;
    run_curl(socket->http, socket->fd,
             (events & UV_READABLE ? CURL_CSELECT_IN : 0) | (events & UV_WRITABLE ? CURL_CSELECT_OUT : 0));
}

static int on_timeout_wanted(CURLM *multi, long timeout_ms, void *user)
{
    struct http *http = user;
    (void)multi;
    if (timeout_ms < 0)
        uv_timer_stop(&http->timer);
    else
        uv_timer_start(&http->timer, on_timer, (uint64_t)timeout_ms, 0);
    return 0;
}

static void remove_socket(struct http_socket **link)
{
    struct http_socket *socket = *link;
    *link = socket->next;
    uv_close((uv_handle_t *)&socket->poll, on_handle_closed);
}

/* If a socket cannot be polled, its request stalls until the caller's timeout cancels it. Returning an error here would
 * abort all other requests too. */
static int on_socket_wanted(CURL *easy, curl_socket_t fd, int what, void *user, void *unused)
{
    struct http *http = user;
    struct http_socket **link = &http->sockets;
    (void)easy, (void)unused;
    while (*link && (*link)->fd != fd)
        link = &(*link)->next;
    if (what == CURL_POLL_REMOVE) {
        if (*link)
            remove_socket(link);
        return 0;
    }
    if (!*link) {
        struct http_socket *socket = calloc(1, sizeof *socket);
        if (!socket || uv_poll_init_socket(http->timer.loop, &socket->poll, fd) < 0) {
            free(socket);
            return 0;
        }
        socket->poll.data = socket;
        socket->http = http;
        socket->fd = fd;
        *link = socket;
    }
    uv_poll_start(&(*link)->poll, (what & CURL_POLL_IN ? UV_READABLE : 0) | (what & CURL_POLL_OUT ? UV_WRITABLE : 0),
                  on_poll);
    return 0;
}

static size_t on_data(char *data, size_t size, size_t count, void *user)
{
    struct http_request *request = user;
    size_t len = size * count;
    if (request->response.len + len > request->post.response_bytes_max)
        return 0;
    return buf_append(&request->response, data, len) < 0 ? 0 : len;
}

static bool add_header(struct http_request *request, const char *header)
{
    struct curl_slist *longer = curl_slist_append(request->headers, header);
    if (longer)
        request->headers = longer;
    return longer != NULL;
}

static bool set_file(CURL *easy, CURLoption option, const char *path)
{
    char passed[PATH_MAX];
    return !path[0] || curl_easy_setopt(easy, option, credential_path(path, passed)) == CURLE_OK;
}

/* libcurl reads the files for each new connection. */
static bool configure_tls(CURL *easy, const struct tls_settings *tls)
{
    bool has_client_cert = tls->client_cert[0];
    if (tls->ca[0])
        curl_easy_setopt(easy, CURLOPT_CAPATH, NULL);
#if LIBCURL_VERSION_NUM >= 0x075700
    if (tls->ca[0])
        curl_easy_setopt(easy, CURLOPT_CA_CACHE_TIMEOUT, 0L);
#endif
    return set_file(easy, CURLOPT_CAINFO, tls->ca) &&
           set_file(easy, CURLOPT_SSLCERT, has_client_cert ? tls->client_cert : tls->cert) &&
           set_file(easy, CURLOPT_SSLKEY, has_client_cert ? tls->client_key : tls->key);
}

/* Numeric hosts are left to libcurl, which converts them without a thread, and so are URLs that it will reject. */
static bool configure_lookup(struct http_request *request)
{
    struct resolver_result numeric;
    CURLU *url = curl_url();
    if (!url)
        return false;
    bool is_valid = curl_url_set(url, CURLUPART_URL, request->post.url, 0) == CURLUE_OK &&
                    curl_url_get(url, CURLUPART_HOST, &request->host, 0) == CURLUE_OK &&
                    curl_url_get(url, CURLUPART_PORT, &request->port, CURLU_DEFAULT_PORT) == CURLUE_OK;
    curl_url_cleanup(url);
    if (!is_valid || request->host[0] == '[' || resolver_parse_numeric(request->host, 0, &numeric))
        return true;
    curl_easy_setopt(request->easy, CURLOPT_RESOLVER_START_FUNCTION, on_lookup_wanted);
    curl_easy_setopt(request->easy, CURLOPT_RESOLVER_START_DATA, request);
    return set_addresses(request, NULL);
}

static bool configure(struct http_request *request)
{
    CURL *easy = request->easy;
    const struct http_post *post = &request->post;
    /* An empty Expect header saves a round trip before a large body. */
    if (!add_header(request, "Content-Type: application/json") || !add_header(request, "Expect:"))
        return false;
    for (size_t i = 0; i < sizeof post->headers / sizeof post->headers[0] && post->headers[i]; i++)
        if (!add_header(request, post->headers[i]))
            return false;
    curl_easy_setopt(easy, CURLOPT_HTTPHEADER, request->headers);
    curl_easy_setopt(easy, CURLOPT_POSTFIELDSIZE, (long)post->body.len);
    curl_easy_setopt(easy, CURLOPT_POSTFIELDS, post->body.data);
    curl_easy_setopt(easy, CURLOPT_WRITEFUNCTION, on_data);
    curl_easy_setopt(easy, CURLOPT_WRITEDATA, request);
    curl_easy_setopt(easy, CURLOPT_NOSIGNAL, 1L);
    curl_easy_setopt(easy, CURLOPT_DNS_CACHE_TIMEOUT, 0L);
    /* With HTTP/2, the next request would reuse the dead connection of a cancelled one. */
    curl_easy_setopt(easy, CURLOPT_HTTP_VERSION, (long)CURL_HTTP_VERSION_1_1);
    return configure_lookup(request) && configure_tls(easy, request->http->tls) &&
           curl_easy_setopt(easy, CURLOPT_PROXY, "") == CURLE_OK &&
           curl_easy_setopt(easy, CURLOPT_URL, post->url) == CURLE_OK;
}

int http_post(struct http *http, const struct http_post *post, struct http_request **ret_request)
{
    struct http_request *request = calloc(1, sizeof *request);
    if (!request)
        return -ENOMEM;
    *request = (struct http_request){.http = http, .post = *post, .easy = curl_easy_init()};
    LIST_INSERT_HEAD(&http->requests, request, list);
    if (!request->easy || !configure(request) || curl_multi_add_handle(http->multi, request->easy) != CURLM_OK) {
        http_cancel(request);
        return -ENOMEM;
    }
    *ret_request = request;
    return 0;
}

int http_new(uv_loop_t *loop, const struct tls_settings *tls, struct http **ret_http)
{
    if (curl_global_init(CURL_GLOBAL_DEFAULT) != CURLE_OK)
        return -ENOMEM;
    struct http *http = calloc(1, sizeof *http);
    if (!http || !(http->multi = curl_multi_init())) {
        free(http);
        curl_global_cleanup();
        return -ENOMEM;
    }
    uv_timer_init(loop, &http->timer);
    http->timer.data = http;
    http->tls = tls;
    curl_multi_setopt(http->multi, CURLMOPT_SOCKETFUNCTION, on_socket_wanted);
    curl_multi_setopt(http->multi, CURLMOPT_SOCKETDATA, http);
    curl_multi_setopt(http->multi, CURLMOPT_TIMERFUNCTION, on_timeout_wanted);
    curl_multi_setopt(http->multi, CURLMOPT_TIMERDATA, http);
    curl_multi_setopt(http->multi, CURLMOPT_MAXCONNECTS, 32L);
    *ret_http = http;
    return 0;
}

void http_free(struct http *http)
{
    CHECK(LIST_EMPTY(&http->requests));
    curl_multi_cleanup(http->multi);
    http->multi = NULL;
    while (http->sockets)
        remove_socket(&http->sockets);
    uv_close((uv_handle_t *)&http->timer, on_handle_closed);
    curl_global_cleanup();
}
