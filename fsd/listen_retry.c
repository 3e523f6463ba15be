#include "fsd/listen_retry.h"

#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

enum { RETRY_MS = 1000 };

static void on_timer(uv_timer_t *timer);
static void on_resolved(void *user, const struct resolver_result *result);

static void back_off(struct listen_retry *retry, const struct errmsg *reason)
{
    if (!retry->has_warned)
        log_warning("%s; the mount serves no HTTP until a retry succeeds", reason->text);
    retry->has_warned = true;
    retry->resolved_count = 0;
    uv_timer_start(&retry->timer, on_timer, RETRY_MS, 0);
}

static void resolve_and_listen(struct listen_retry *retry)
{
    struct errmsg errmsg = {.text = "http: out of memory"};
    struct resolver_result result;
    while (retry->resolved_count < retry->settings->listen_count) {
        const struct address *address = &retry->settings->listen[retry->resolved_count];
        if (!resolver_parse_numeric(address->host, address->port, &result)) {
            if (resolver_start(retry->timer.loop, address->host, address->port, on_resolved, retry, &retry->lookup) < 0)
                back_off(retry, &errmsg);
            return;
        }
        retry->resolved[retry->resolved_count++] = result.addresses[0];
    }
    if (retry->attempt(retry, &errmsg) < 0)
        back_off(retry, &errmsg);
}

static void on_timer(uv_timer_t *timer) { resolve_and_listen(timer->data); }

static void on_resolved(void *user, const struct resolver_result *result)
{
    struct listen_retry *retry = user;
    struct errmsg errmsg;
    retry->lookup = NULL;
    if (result->error) {
        errmsg_set(&errmsg, -EINVAL, "http: cannot listen on '%s': %s",
                   retry->settings->listen[retry->resolved_count].host, result->error);
        back_off(retry, &errmsg);
        return;
    }
    retry->resolved[retry->resolved_count++] = result->addresses[0];
    resolve_and_listen(retry);
}

void listen_retry_start(struct listen_retry *retry, uv_loop_t *loop, const struct http_settings *settings,
                        listen_retry_attempt *attempt)
{
    *retry = (struct listen_retry){.settings = settings, .attempt = attempt, .timer.data = retry};
    uv_timer_init(loop, &retry->timer);
    resolve_and_listen(retry);
}

void listen_retry_close(struct listen_retry *retry)
{
    if (!retry->settings)
        return;
    resolver_cancel(retry->lookup);
    uv_close((uv_handle_t *)&retry->timer, NULL);
}
