#include "sentinel/etcd/etcd_watch.h"

#include <errno.h>
#include <stdlib.h>

enum {
    CREATE_MS = 1000, /* timeout for etcd to confirm a watch */
    IDLE_MS = 5000,   /* a watch is replaced after being idle this long */
    RETRY_MS = 100,   /* delay after a failure; doubles with each further failure */
    RETRY_MS_MAX = 1000,
};

struct etcd_watch {
    uv_timer_t timer;
    struct etcd_client *client;
    struct buf body;
    struct http_request *stream; /* NULL between two watches */
    unsigned endpoint;
    bool created;
    uint64_t revision; /* the caller has been notified of all changes up to this revision; 0 if unknown */
    uint64_t retry_ms;
    void (*on_change)(void *user, const char *key);
    void (*on_broken)(void *user);
    void *user;
};

static void on_timer(uv_timer_t *timer);

static void stop(struct etcd_watch *watch, uint64_t pause_ms)
{
    http_cancel(watch->stream);
    watch->stream = NULL;
    watch->created = false;
    uv_timer_start(&watch->timer, on_timer, pause_ms, 0);
}

static void fail(struct etcd_watch *watch)
{
    etcd_client_avoid(watch->client, watch->endpoint);
    stop(watch, watch->retry_ms);
    watch->retry_ms = watch->retry_ms * 2 < RETRY_MS_MAX ? watch->retry_ms * 2 : RETRY_MS_MAX;
    watch->revision = 0; /* a rebuilt etcd could have the same revision by coincidence */
    watch->on_broken(watch->user);
}

static void on_line(void *user, struct bytes line)
{
    struct etcd_watch *watch = user;
    struct etcd_watch_response update;
    if (etcd_json_decode_watch(line, &update) < 0) {
        fail(watch);
        return;
    }
    bool missed = update.created && update.revision != watch->revision;
    watch->created = true;
    watch->revision = update.revision;
    watch->retry_ms = RETRY_MS;
    uv_timer_start(&watch->timer, on_timer, IDLE_MS, 0);
    if (missed)
        watch->on_change(watch->user, NULL);
    for (size_t at = 0; at < update.keys.len && watch->stream; at += strlen(update.keys.data + at) + 1)
        watch->on_change(watch->user, update.keys.data + at);
    buf_close(&update.keys);
}

static void on_done(void *user, int status, struct bytes response, const char *reason)
{
    struct etcd_watch *watch = user;
    (void)status, (void)response, (void)reason;
    watch->stream = NULL;
    fail(watch);
}

static void on_timer(uv_timer_t *timer)
{
    struct etcd_watch *watch = timer->data;
    if (watch->stream && !watch->created) {
        fail(watch);
        return;
    }
    if (etcd_client_needs_login(watch->client)) { /* the next transaction logs in */
        stop(watch, RETRY_MS);
        return;
    }
    struct http_post post = {
        .url = "/v3/watch", .body = buf_bytes(&watch->body), .on_line = on_line, .on_done = on_done, .user = watch};
    stop(watch, CREATE_MS);
    watch->endpoint = (unsigned)etcd_client_choose(watch->client, 0);
    if (etcd_client_post(watch->client, watch->endpoint, &post, &watch->stream) < 0)
        fail(watch);
}

void etcd_watch_check_endpoint(struct etcd_watch *watch)
{
    const struct etcd_endpoint *endpoints = watch->client->endpoints;
    if (watch->stream && endpoints[watch->endpoint].failed && !endpoints[etcd_client_choose(watch->client, 0)].failed)
        stop(watch, 0);
}

int etcd_watch_new(struct etcd_client *client, const char *prefix, struct etcd_watch **ret_watch,
                   void (*on_change)(void *user, const char *key), void (*on_broken)(void *user), void *user)
{
    struct etcd_watch *watch = malloc(sizeof *watch);
    if (!watch)
        return -ENOMEM;
    *watch = (struct etcd_watch){
        .client = client, .retry_ms = RETRY_MS, .on_change = on_change, .on_broken = on_broken, .user = user};
    if (etcd_json_encode_watch(&watch->body, prefix) < 0) {
        buf_close(&watch->body);
        free(watch);
        return -ENOMEM;
    }
    uv_timer_init(client->loop, &watch->timer);
    watch->timer.data = watch;
    stop(watch, 0);
    *ret_watch = watch;
    return 0;
}

static void on_closed(uv_handle_t *handle) { free(handle->data); }

void etcd_watch_free(struct etcd_watch *watch)
{
    stop(watch, 0);
    buf_close(&watch->body);
    uv_close((uv_handle_t *)&watch->timer, on_closed);
}
