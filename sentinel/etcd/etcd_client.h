/* Transactions on an etcd with several endpoints, some of which may be dead, stopped or cut off.
 *
 * A transaction goes to the endpoint whose last failure is longest ago. If that one fails, or is silent for a moment,
 * the next gets the transaction too, and the first answer counts. So etcd may see a transaction several times, also
 * after its callback. Its write happens at most once, since it depends on the key's mod_revision; but the answer may
 * be that of a repetition, which says `written` false.
 */
#ifndef KV_SENTINEL_ETCD_ETCD_CLIENT_H
#define KV_SENTINEL_ETCD_ETCD_CLIENT_H

#include "kvcore/base/limits.h"
#include "sentinel/core/settings.h"
#include "sentinel/etcd/etcd_json.h"
#include "sentinel/etcd/http.h"

/* A watch can tell of several values in one line. */
enum { ETCD_ANSWER_BYTES_MAX = 16 * REGISTER_VALUE_BYTES_MAX };

struct etcd_endpoint {
    char url[SETTINGS_URL_BYTES];
    uint64_t failed; /* the number of its last failure; 0: it has answered since */
};

struct etcd_client {
    uv_loop_t *loop;
    struct http *http;
    struct etcd_endpoint endpoints[SETTINGS_ETCD_MAX];
    unsigned count;
    uint64_t failures;
};

struct etcd_request;

/* rc 0: `result` is valid. Else `why` is a sentence that says what to do. Both are borrowed for the call. */
typedef void etcd_on_result(void *user, int rc, const struct etcd_result *result, const char *why);

/* -ENOMEM. */
int etcd_client_init(struct etcd_client *client, uv_loop_t *loop, const struct settings *settings);
/* All requests must be done or cancelled. */
void etcd_client_close(struct etcd_client *client);

/* The callback fires once, never inside this call, and at `deadline_ms` (of uv_now) at the latest. Borrows the keys of
 * `txn` until then. -ENOMEM. */
int etcd_client_submit(struct etcd_client *client, const struct etcd_txn *txn, uint64_t deadline_ms,
                       struct etcd_request **ret_request, etcd_on_result *on_result, void *user);
/* Ends a request without its callback. Accepts NULL. */
void etcd_client_cancel(struct etcd_request *request);

/* The endpoint to try next, among those whose bit is not set in `tried`. -1: none is left. */
int etcd_client_choose(const struct etcd_client *client, unsigned tried);
/* Puts an endpoint behind all others. */
void etcd_client_avoid(struct etcd_client *client, unsigned endpoint);
/* Posts to a path of an endpoint; post->url is the path. -ENOMEM. */
int etcd_client_post(struct etcd_client *client, unsigned endpoint, const struct http_post *post,
                     struct http_request **ret_request);

#endif
