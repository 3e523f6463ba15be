/* Runs transactions on an etcd cluster, some of whose endpoints may be down, stopped or partitioned.
 *
 * A transaction goes to the endpoint that failed least recently. If that endpoint fails or is slow to respond, the
 * transaction is also sent to the next one, and the first response wins. etcd may therefore receive a transaction
 * several times, even after its callback has fired. The write is applied at most once, because it is conditional on the
 * key's mod_revision. The response may come from a duplicate, however, and then has `written` false.
 *
 * Login: with etcd-user, transactions wait until a login has returned a token, which all endpoints accept. A token
 * expires, and etcd forgets it when it restarts, so a transaction whose token is rejected logs in again and is
 * repeated. If etcd has authentication disabled, no token is sent until etcd demands one.
 */
#ifndef KV_SENTINEL_ETCD_ETCD_CLIENT_H
#define KV_SENTINEL_ETCD_ETCD_CLIENT_H

#include "kvcore/base/limits.h"
#include "sentinel/core/settings.h"
#include "sentinel/etcd/etcd_json.h"
#include "sentinel/etcd/http.h"

#include <sys/queue.h>

/* One line of a watch stream can contain several values. */
enum { ETCD_RESPONSE_BYTES_MAX = 16 * REGISTER_VALUE_BYTES_MAX };

struct etcd_request;

struct etcd_endpoint {
    char url[SETTINGS_URL_BYTES];
    uint64_t failed; /* value of etcd_client.failures at its last failure; 0 if it has responded since */
};

struct etcd_client {
    uv_loop_t *loop;
    struct http *http;
    struct etcd_endpoint endpoints[SETTINGS_ETCD_MAX];
    unsigned count;
    uint64_t failures;
    const struct settings *settings;
    LIST_HEAD(, etcd_request) requests;
    struct etcd_request *login;                               /* NULL unless a login is in flight */
    char login_user[sizeof((struct settings *)0)->etcd_user]; /* the user of the last login */
    bool is_logged_in;
    uint64_t login_count;     /* successful logins; identifies the current token */
    struct buf authorization; /* the header with the token, NUL-terminated; empty if there is no token */
    int login_rc;             /* result of the last login, which is not repeated before login_retry_ms */
    uint64_t login_retry_ms;
    char login_error[ERROR_TEXT_BYTES];
};

/* If rc is 0, `result` is valid. Otherwise `reason` is an error message with advice. Both are borrowed for the call. */
typedef void etcd_on_result(void *user, int rc, const struct etcd_result *result, const char *reason);

/* Borrows the settings. Returns -ENOMEM on failure. */
int etcd_client_init(struct etcd_client *client, uv_loop_t *loop, const struct settings *settings);
/* All requests must have completed or been cancelled. */
void etcd_client_close(struct etcd_client *client);

/* Submits a transaction. The callback fires once, never inside this call, and no later than `deadline_ms` (in uv_now
 * time). The keys of `txn` are borrowed until then. Returns -ENOMEM on failure. */
int etcd_client_submit(struct etcd_client *client, const struct etcd_txn *txn, uint64_t deadline_ms,
                       struct etcd_request **ret_request, etcd_on_result *on_result, void *user);
/* Cancels a request without calling its callback. Accepts NULL. */
void etcd_client_cancel(struct etcd_request *request);

/* Returns the endpoint to try next among those whose bit is clear in `tried`, or -1 if none is left. */
int etcd_client_choose(const struct etcd_client *client, unsigned tried);
/* Records a failure, so that the endpoint is tried after all others. */
void etcd_client_avoid(struct etcd_client *client, unsigned endpoint);
/* Returns whether a request needs a token that the client does not have yet. */
bool etcd_client_needs_login(const struct etcd_client *client);
/* Sends a POST to an endpoint, with the token. post->url holds only the path. Returns -ENOMEM on failure. */
int etcd_client_post(struct etcd_client *client, unsigned endpoint, const struct http_post *post,
                     struct http_request **ret_request);

#endif
