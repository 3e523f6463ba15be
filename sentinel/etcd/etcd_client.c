#include "sentinel/etcd/etcd_client.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>

enum {
    /* Time to wait for an endpoint before also trying the next. With four of nine unresponsive, half a second
     * remains. */
    HEDGE_MS = 120,
    BYTES_PER_MS = 16 << 10, /* a large request gets more time */
    LOGIN_MS = 3000,         /* timeout of a login, for which etcd computes a slow password hash */
    LOGIN_RETRY_MS = 2000,   /* delay after etcd has rejected a login */
    TOKENS_MAX = 2,          /* tokens that one transaction tries */
};

struct etcd_attempt {
    struct etcd_request *request;
    struct http_request *http; /* NULL unless the attempt is in flight */
    char reason[ETCD_MESSAGE_BYTES];
    bool lacks_gateway;
};

struct etcd_request {
    uv_timer_t timer;
    struct etcd_client *client;
    LIST_ENTRY(etcd_request) list;
    bool is_login, awaits_login;
    uint64_t login_count; /* client->login_count when the first attempt was sent */
    unsigned rejected_tokens;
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
    *client = (struct etcd_client){.loop = loop, .count = settings->etcd_count, .settings = settings};
    for (unsigned i = 0; i < client->count; i++)
        strcpy(client->endpoints[i].url, settings->etcd[i]);
    return http_new(loop, &settings->auth.tls, &client->http);
}

void etcd_client_close(struct etcd_client *client)
{
    etcd_client_cancel(client->login);
    buf_close(&client->authorization);
    http_free(client->http);
}

bool etcd_client_needs_login(const struct etcd_client *client)
{
    return client->settings->etcd_user[0] && !client->is_logged_in;
}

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
    /* With this header, a member without a leader fails a request at once, with that reason, and cancels a watch. */
    whole.headers[0] = "Grpc-Metadata-Hasleader: true";
    whole.headers[1] = client->authorization.len ? client->authorization.data : NULL;
    whole.response_bytes_max = ETCD_RESPONSE_BYTES_MAX;
    return http_post(client->http, &whole, ret_request);
}

static void on_closed(uv_handle_t *handle) { free(handle->data); }

static void cancel_attempts(struct etcd_request *request)
{
    for (unsigned i = 0; i < request->client->count; i++) {
        http_cancel(request->attempts[i].http);
        request->attempts[i].http = NULL;
    }
    request->tried = 0;
}

void etcd_client_cancel(struct etcd_request *request)
{
    if (!request)
        return;
    cancel_attempts(request);
    LIST_REMOVE(request, list);
    buf_close(&request->body);
    uv_close((uv_handle_t *)&request->timer, on_closed);
}

static void finish(struct etcd_request *request, int rc, const struct etcd_result *result, const char *reason)
{
    etcd_client_cancel(request);
    request->on_result(request->user, rc, result, reason);
}

static void log_out(struct etcd_client *client)
{
    client->is_logged_in = false;
    client->authorization.len = 0;
}

/* Discards the token that the request was sent with, unless it has been replaced since. */
static void discard_token(const struct etcd_request *request)
{
    if (request->login_count == request->client->login_count)
        log_out(request->client);
}

/* Fails the request with a message that lists each endpoint tried and its error. */
static void fail_unreachable(struct etcd_request *request)
{
    const struct etcd_client *client = request->client;

    /* A request that still waits for the login has no errors of its own to show, so the login's are listed. */
    const struct etcd_request *sent = request->awaits_login && client->login ? client->login : request;
    char list[190] = "", reason[ERROR_TEXT_BYTES];
    size_t len = 0;
    for (unsigned i = 0; i < client->count && len < sizeof list; i++)
        if (sent->tried >> i & 1)
            len += (size_t)snprintf(list + len, sizeof list - len, "%s%s (%s)", len ? ", " : "",
                                    client->endpoints[i].url, sent->attempts[i].reason);
    snprintf(
        reason, sizeof reason,
        "etcd does not reply%s%s%s; start a majority of its members, or correct `etcd` in the sentinel's configuration",
        len ? " at " : " in time", list, len >= sizeof list ? "..." : "");

    /* An endpoint without the gateway does reply, and needs another remedy. */
    for (unsigned i = 0; i < client->count; i++)
        if (sent->attempts[i].lacks_gateway)
            snprintf(reason, sizeof reason,
                     "etcd at %.90s has no JSON gateway (HTTP 404): write `enable-grpc-gateway: true` in etcd's "
                     "configuration file and restart it, or correct `etcd` if that is not etcd's client port",
                     client->endpoints[i].url);

    /* An etcd that was restored from a backup does not reject a token from before: it lets the request hang. */
    if (request->tried)
        discard_token(request);
    finish(request, -ETIMEDOUT, NULL, reason);
}

static const char *advice_for(const struct etcd_client *client, int rc)
{
    switch (rc) {
    case -ENOSPC:
        return "run etcdctl compact, defrag and alarm disarm, and give etcd --auto-compaction-retention";
    case -EIO:
        return "replace the member that `etcdctl alarm list` names, and run etcdctl alarm disarm";
    case -EFBIG:
        return "give etcd a --max-request-bytes of at least 1572864";
    case -EPERM:
        return "with authentication, etcd's gateway needs a tls-client-cert-file without a common name (CN)";
    case -EKEYREJECTED:
        return "correct etcd-user and etcd-password-file in the sentinel's configuration";
    case -EACCES:
        return "give the role of etcd-user the permission readwrite on all keys under etcd-prefix";
    default:
        return client->settings->etcd_user[0]
                   ? "check that all members of etcd have the same --auth-token"
                   : "etcd requires a login: set etcd-user and etcd-password-file in the sentinel's configuration";
    }
}

/* Fails the request without trying other endpoints, because they would return the same error. */
static void fail_rejected(struct etcd_request *request, unsigned endpoint, int rc, const char *message)
{
    char reason[ERROR_TEXT_BYTES];
    snprintf(reason, sizeof reason, "etcd at %.90s rejects %s (%.90s); %s", request->client->endpoints[endpoint].url,
             request->is_login    ? "the login"
             : request->txn.write ? "writes"
                                  : "requests",
             message, advice_for(request->client, rc));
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

static int store_token(struct etcd_client *client, struct bytes response)
{
    struct buf *header = &client->authorization;
    header->len = 0;
    int rc = buf_printf(header, "Authorization: ");
    if (rc == 0)
        rc = etcd_json_decode_login(response, header);
    if (rc == 0)
        rc = buf_append(header, "", 1);
    if (rc < 0)
        header->len = 0;
    return rc;
}

/* Handles one endpoint's response. `status` is 0 if there was none. The first success completes the request. */
static void on_response(void *user, int status, struct bytes response, const char *reason)
{
    struct etcd_attempt *attempt = user;
    struct etcd_request *request = attempt->request;
    struct etcd_client *client = request->client;
    unsigned endpoint = (unsigned)(attempt - request->attempts);
    struct etcd_result result = {0};
    attempt->http = NULL;

    if (status == 200 && (request->is_login ? store_token(client, response)
                                            : etcd_json_decode_txn(response, &request->txn, &result)) == 0) {
        client->endpoints[endpoint].failed = 0;
        finish(request, 0, &result, "");
        etcd_json_close_result(&result);
        return;
    }

    int rc = -EAGAIN;
    if (status)
        rc = etcd_json_decode_error(response, attempt->reason);
    else
        snprintf(attempt->reason, sizeof attempt->reason, "%s", reason);
    attempt->lacks_gateway = status == 404;

    /* A token expires, and etcd forgets it at a restart, so a new login may help. Another endpoint helps only if this
     * one is unavailable or is not etcd. */
    if (rc == -ENOKEY && !request->is_login && client->settings->etcd_user[0] &&
        ++request->rejected_tokens <= TOKENS_MAX) {
        discard_token(request);
        cancel_attempts(request);
    } else if (rc == -EAGAIN || rc == -EPROTO) {
        etcd_client_avoid(client, endpoint);
    } else {
        fail_rejected(request, endpoint, rc, attempt->reason);
        return;
    }
    uv_timer_start(&request->timer, on_timer, 0, 0);
}

static void try_endpoint(struct etcd_request *request, unsigned endpoint)
{
    struct etcd_attempt *attempt = &request->attempts[endpoint];
    struct http_post post = {.url = request->is_login ? "/v3/auth/authenticate" : "/v3/kv/txn",
                             .body = buf_bytes(&request->body),
                             .on_done = on_response,
                             .user = attempt};
    /* Any endpoint whose attempt is still in flight has been too slow. */
    for (unsigned i = 0; i < request->client->count; i++)
        if (request->attempts[i].http)
            etcd_client_avoid(request->client, i);
    if (!request->tried)
        request->login_count = request->client->login_count;
    request->tried |= 1u << endpoint;
    attempt->request = request;
    int rc = etcd_client_post(request->client, endpoint, &post, &attempt->http);
    strcpy(attempt->reason, rc < 0 ? "out of memory" : "timed out");
}

/* Takes ownership of `body`, also on failure. Returns NULL if out of memory. */
static struct etcd_request *start_request(struct etcd_client *client, struct buf *body, uint64_t deadline_ms,
                                          etcd_on_result *on_result, void *user)
{
    struct etcd_request *request = malloc(sizeof *request);
    if (!request) {
        buf_close(body);
        return NULL;
    }
    *request = (struct etcd_request){
        .client = client, .body = *body, .deadline_ms = deadline_ms, .on_result = on_result, .user = user};
    LIST_INSERT_HEAD(&client->requests, request, list);
    uv_timer_init(client->loop, &request->timer);
    request->timer.data = request;
    uv_timer_start(&request->timer, on_timer, 0, 0);
    return request;
}

/* --- login --- */

/* Resumes the transactions that wait for the login. */
static void on_login(void *user, int rc, const struct etcd_result *result, const char *reason)
{
    struct etcd_client *client = user;
    struct etcd_request *request;
    (void)result;
    client->login = NULL;
    client->login_rc = rc == -ENOTSUP ? 0 : rc;
    client->is_logged_in = client->login_rc == 0;
    client->login_count += client->is_logged_in;
    client->login_retry_ms = rc == -EKEYREJECTED ? uv_now(client->loop) + LOGIN_RETRY_MS : 0;
    snprintf(client->login_error, sizeof client->login_error, "%s", reason);
    LIST_FOREACH(request, &client->requests, list)
        if (request->awaits_login)
            uv_timer_start(&request->timer, on_timer, 0, 0);
}

static void start_login(struct etcd_client *client, uint64_t now_ms)
{
    struct buf body = {0};
    strcpy(client->login_user, client->settings->etcd_user);
    int rc = etcd_json_encode_login(&body, client->settings->etcd_user, client->settings->etcd_password);
    if (rc == 0 && (client->login = start_request(client, &body, now_ms + LOGIN_MS, on_login, client)))
        client->login->is_login = true;
    else
        on_login(client, -EKEYREJECTED, NULL,
                 rc == -EINVAL ? "etcd-user and its password must be UTF-8; correct the sentinel's configuration"
                               : "cannot log in to etcd: the sentinel is out of memory");
}

/* Makes a transaction wait for a login, or fails it with the error of the last one. */
static void await_login(struct etcd_request *request, uint64_t now_ms)
{
    struct etcd_client *client = request->client;
    if (!client->login && client->login_rc < 0 && (request->awaits_login || now_ms < client->login_retry_ms)) {
        finish(request, client->login_rc, NULL, client->login_error);
        return;
    }
    request->awaits_login = true;
    uv_timer_start(&request->timer, on_timer, request->deadline_ms - now_ms, 0);
    if (!client->login)
        start_login(client, now_ms);
}

/* --- requests --- */

/* Waits for a login, tries one more endpoint, waits for the attempts in flight, or fails the request. */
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
    if (!request->is_login && !request->tried && etcd_client_needs_login(request->client)) {
        await_login(request, now_ms);
        return;
    }
    request->awaits_login = false;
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
    struct buf body = {0};
    if (strcmp(client->login_user, client->settings->etcd_user) != 0) /* changed by a reload */
        log_out(client);
    if (etcd_json_encode_txn(&body, txn) < 0) {
        buf_close(&body);
        return -ENOMEM;
    }
    struct etcd_request *request = start_request(client, &body, deadline_ms, on_result, user);
    if (!request)
        return -ENOMEM;
    request->txn = *txn;
    *ret_request = request;
    return 0;
}
