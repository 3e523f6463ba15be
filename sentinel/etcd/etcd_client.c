#include "sentinel/etcd/etcd_client.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    /* Time to wait for an endpoint before also trying the next. With four of nine unresponsive, half a second
     * remains. */
    HEDGE_MS = 120,
    BYTES_PER_MS = 16 << 10, /* a large request gets more time */
};

struct etcd_attempt {
    struct etcd_request *request;
    struct http_request *http; /* NULL unless the attempt is in flight */
    char reason[ETCD_MESSAGE_BYTES];
};

struct etcd_request {
    uv_timer_t timer;
    struct etcd_client *client;
    struct etcd_txn txn;
    struct buf body;
    uint64_t deadline_ms;
    unsigned tried;                                  /* one bit per endpoint */
    struct etcd_attempt attempts[SETTINGS_ETCD_MAX]; /* indexed by endpoint */
    etcd_on_result *on_result;
    void *user;
};

int etcd_client_init(struct etcd_client *client, uv_loop_t *loop, const struct settings *settings)
{
    *client = (struct etcd_client){.loop = loop, .count = settings->etcd_count};
    for (unsigned i = 0; i < client->count; i++) {
        char *url = strcpy(client->endpoints[i].url, settings->etcd[i]);
        for (size_t len = strlen(url); len && url[len - 1] == '/';)
            url[--len] = '\0';
    }
    return http_new(loop, &settings->auth.tls, &client->http);
}

void etcd_client_close(struct etcd_client *client) { http_free(client->http); }

int etcd_client_choose(const struct etcd_client *client, unsigned tried)
{
    int best = -1;
    for (unsigned i = 0; i < client->count; i++)
        if (!(tried >> i & 1) && (best < 0 || client->endpoints[i].failed < client->endpoints[best].failed))
            best = (int)i;
    return best;
}

void etcd_client_avoid(struct etcd_client *client, unsigned endpoint)
{
    client->endpoints[endpoint].failed = ++client->failures;
}

int etcd_client_post(struct etcd_client *client, unsigned endpoint, const struct http_post *post,
                     struct http_request **ret_request)
{
    char url[SETTINGS_URL_BYTES + 32];
    snprintf(url, sizeof url, "%s%s", client->endpoints[endpoint].url, post->url);
    struct http_post whole = *post;
    whole.url = url;
    whole.response_bytes_max = ETCD_RESPONSE_BYTES_MAX;
    return http_post(client->http, &whole, ret_request);
}

static void on_closed(uv_handle_t *handle) { free(handle->data); }

void etcd_client_cancel(struct etcd_request *request)
{
    if (!request)
        return;
    for (unsigned i = 0; i < request->client->count; i++)
        http_cancel(request->attempts[i].http);
    buf_close(&request->body);
    uv_close((uv_handle_t *)&request->timer, on_closed);
}

static void finish(struct etcd_request *request, int rc, const struct etcd_result *result, const char *reason)
{
    etcd_client_cancel(request);
    request->on_result(request->user, rc, result, reason);
}

/* Fails the request with a message that lists each endpoint tried and its error. */
static void fail_unreachable(struct etcd_request *request)
{
    char list[190] = "", reason[ERROR_TEXT_BYTES];
    size_t len = 0;
    for (unsigned i = 0; i < request->client->count && len < sizeof list; i++)
        if (request->tried >> i & 1)
            len += (size_t)snprintf(list + len, sizeof list - len, "%s%s (%s)", len ? ", " : "",
                                    request->client->endpoints[i].url, request->attempts[i].reason);
    snprintf(
        reason, sizeof reason,
        "etcd does not reply%s%s%s; start a majority of its members, or correct `etcd` in the sentinel's configuration",
        len ? " at " : " in time", list, len >= sizeof list ? "..." : "");
    finish(request, -ETIMEDOUT, NULL, reason);
}

/* Fails the request without trying other endpoints, because they would return the same error. */
static void fail_rejected(struct etcd_request *request, unsigned endpoint, int rc, const char *message)
{
    char reason[ERROR_TEXT_BYTES];
    const char *advice = rc == -ENOSPC  ? "run etcdctl compact, defrag and alarm disarm, and give etcd "
                                          "--auto-compaction-retention"
                         : rc == -EFBIG ? "give etcd a --max-request-bytes of at least 1572864"
                                        : "sentinels do not log in to etcd, so use an etcd without authentication";
    snprintf(reason, sizeof reason, "etcd at %.90s failed (%.100s); %s", request->client->endpoints[endpoint].url,
             message, advice);
    finish(request, rc, NULL, reason);
}

static bool is_waiting(const struct etcd_request *request)
{
    for (unsigned i = 0; i < request->client->count; i++)
        if (request->attempts[i].http)
            return true;
    return false;
}

static void on_timer(uv_timer_t *timer);

static void on_response(void *user, int status, struct bytes response, const char *reason)
{
    struct etcd_attempt *attempt = user;
    struct etcd_request *request = attempt->request;
    unsigned endpoint = (unsigned)(attempt - request->attempts);
    struct etcd_result result;
    attempt->http = NULL;
    if (status == 200 && etcd_json_decode_txn(response, &request->txn, &result) == 0) {
        request->client->endpoints[endpoint].failed = 0;
        finish(request, 0, &result, "");
        etcd_json_close_result(&result);
        return;
    }
    int rc = -EAGAIN;
    if (status)
        rc = etcd_json_decode_error(response, attempt->reason);
    else
        snprintf(attempt->reason, sizeof attempt->reason, "%s", reason);
    if (rc != -EAGAIN && rc != -EPROTO) {
        fail_rejected(request, endpoint, rc, attempt->reason);
        return;
    }
    etcd_client_avoid(request->client, endpoint);
    uv_timer_start(&request->timer, on_timer, 0, 0);
}

static void try_endpoint(struct etcd_request *request, unsigned endpoint)
{
    struct etcd_attempt *attempt = &request->attempts[endpoint];
    struct http_post post = {
        .url = "/v3/kv/txn", .body = buf_bytes(&request->body), .on_done = on_response, .user = attempt};
    /* Any endpoint whose attempt is still in flight has been too slow. */
    for (unsigned i = 0; i < request->client->count; i++)
        if (request->attempts[i].http)
            etcd_client_avoid(request->client, i);
    request->tried |= 1u << endpoint;
    attempt->request = request;
    int rc = etcd_client_post(request->client, endpoint, &post, &attempt->http);
    strcpy(attempt->reason, rc < 0 ? "out of memory" : "timed out");
}

/* Tries one more endpoint, waits for the attempts in flight, or fails the request. */
static void on_timer(uv_timer_t *timer)
{
    struct etcd_request *request = timer->data;
    uv_update_time(timer->loop);
    uint64_t now_ms = uv_now(timer->loop);
    int next = etcd_client_choose(request->client, request->tried);
    if (now_ms >= request->deadline_ms || (next < 0 && !is_waiting(request))) {
        fail_unreachable(request);
        return;
    }
    uint64_t wait_ms = request->deadline_ms - now_ms, hedge_ms = HEDGE_MS + request->body.len / BYTES_PER_MS;
    if (next >= 0) {
        try_endpoint(request, (unsigned)next);
        wait_ms = hedge_ms < wait_ms ? hedge_ms : wait_ms;
    }
    uv_timer_start(timer, on_timer, wait_ms, 0);
}

int etcd_client_submit(struct etcd_client *client, const struct etcd_txn *txn, uint64_t deadline_ms,
                       struct etcd_request **ret_request, etcd_on_result *on_result, void *user)
{
    struct etcd_request *request = malloc(sizeof *request);
    if (!request)
        return -ENOMEM;
    *request = (struct etcd_request){
        .client = client, .txn = *txn, .deadline_ms = deadline_ms, .on_result = on_result, .user = user};
    if (etcd_json_encode_txn(&request->body, txn) < 0) {
        buf_close(&request->body);
        free(request);
        return -ENOMEM;
    }
    uv_timer_init(client->loop, &request->timer);
    request->timer.data = request;
    uv_timer_start(&request->timer, on_timer, 0, 0);
    *ret_request = request;
    return 0;
}
