#include "kvcore/proxy/proxy.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/proxy/downstream.h"

enum { STOP_MS = 2000, STOP_LOOK_MS = 5 };

static int on_connection(struct listeners *listeners, uv_stream_t *listener, bool unix_socket)
{
    struct proxy *proxy = container_of(listeners, struct proxy, listeners);
    struct guest *guest = guest_new(proxy, unix_socket);
    if (!guest)
        return -ENOMEM;
    if (door_accept(proxy->door, &guest->visitor, &guest->conn, listener, proxy->connections + proxy->tunnels.count,
                    proxy->settings->connections_max))
        guest->number = ++proxy->accepted;
    return 0;
}

static void on_state(void *user, bool connected, const char *why)
{
    (void)user;
    log_line(connected ? LOG_LEVEL_INFO : LOG_LEVEL_WARNING, "%s", why);
}

static void on_news(struct scouts *scouts) { seekers_review(container_of(scouts, struct proxy, scouts)); }

static void on_lost(struct scouts *scouts, uint32_t shard, const char *why)
{
    unsigned count = tunnels_close(&container_of(scouts, struct proxy, scouts)->tunnels, shard);
    if (count)
        log_info("closed %u tunnel%s to shard %u: %s", count, count == 1 ? "" : "s", shard, why);
}

void proxy_leave_out(const struct proxy *proxy, struct client *client)
{
    int rc = probes_apply(&proxy->probes, client);
    if (rc < 0)
        log_error("the keys of a node that is down, or back, cannot be dealt anew: %s", error_text(rc));
}

static void on_change(struct probes *probes)
{
    struct proxy *proxy = container_of(probes, struct proxy, probes);
    const struct guest *guest;
    const struct pool *pool;
    proxy_leave_out(proxy, proxy->pool);
    LIST_FOREACH(pool, &proxy->pools, list)
        if (pool->client)
            proxy_leave_out(proxy, pool->client);
    LIST_FOREACH(guest, &proxy->guests, list)
        if (guest->own)
            proxy_leave_out(proxy, guest->own);
}

/* In a lasting session a change without an answer waits for its node, and its key with it. With --eject it ends as
 * uncertain instead, unless the node has replicas. */
struct client_options proxy_client_options(const struct proxy *proxy)
{
    return (struct client_options){.name = "kvproxy",
                                   .timeout_ms = proxy->settings->timeout_ms,
                                   .resumable = !proxy->settings->ejects,
                                   .resumable_in_shard = true,
                                   .parent = proxy->pool};
}

static void on_users(void *owner, const struct users *users)
{
    struct proxy *proxy = owner;
    tunnels_review(&proxy->tunnels, users);
    pools_retire(proxy);
}

int proxy_start(struct proxy *proxy, uv_loop_t *loop, const struct proxy_settings *settings, struct errmsg *errmsg)
{
    static const struct door_events door_events = {.on_admit = guest_on_admit, .on_users = on_users, .what = "proxy"};
    proxy->loop = loop;
    proxy->settings = settings;
    struct client_options options = proxy_client_options(proxy);
    options.on_state = on_state;
    int rc = conn_hub_init(&proxy->hub, loop);
    if (rc == 0)
        rc = tunnels_init(&proxy->tunnels, loop, settings->store.login.tls);
    if (rc == 0)
        rc = door_new(loop, &door_events, proxy, &proxy->door);
    if (rc == 0)
        rc = door_guard(proxy->door, &settings->auth, errmsg);
    if (rc == 0)
        rc = client_new(loop, &settings->store, &options, &proxy->pool);
    if (rc < 0) {
        door_free(proxy->door);
        tunnels_end(&proxy->tunnels);
        conn_hub_close(&proxy->hub);
        return rc;
    }
    proxy->listeners = (struct listeners){.loop = loop, .on_connection = on_connection};
    TAILQ_INIT(&proxy->seekers);
    uv_timer_init(loop, &proxy->seek_timer);
    uv_timer_init(loop, &proxy->stop_timer);
    proxy->seek_timer.data = proxy->stop_timer.data = proxy;
    proxy->started_ms = uv_now(loop);
    proxy->scouts =
        (struct scouts){.store = &settings->store, .client = proxy->pool, .on_news = on_news, .on_lost = on_lost};
    scouts_start(&proxy->scouts, loop);
    proxy->probes.on_change = on_change;
    rc = settings->ejects ? probes_start(&proxy->probes, loop, client_map(proxy->pool), &settings->store.login) : 0;
    if (rc < 0)
        proxy_stop(proxy);
    return rc;
}

void proxy_guest_left(struct proxy *proxy)
{
    if (!proxy->closing || !LIST_EMPTY(&proxy->guests))
        return;
    forwards_free_spare(proxy);
    door_free(proxy->door);
    conn_hub_close(&proxy->hub);
}

static void on_stop_timer(uv_timer_t *timer)
{
    struct proxy *proxy = timer->data;
    struct guest *guest;
    if (proxy->passing && uv_now(proxy->loop) < proxy->stop_by_ms)
        return;
    LIST_FOREACH(guest, &proxy->guests, list)
        guest_dismiss(guest);
    pools_close(proxy);
    tunnels_end(&proxy->tunnels);
    scouts_close(&proxy->scouts);
    probes_close(&proxy->probes);
    client_free(proxy->pool, NULL, NULL);
    uv_close((uv_handle_t *)&proxy->seek_timer, NULL);
    uv_close((uv_handle_t *)&proxy->stop_timer, NULL);
    proxy->closing = true;
    proxy_guest_left(proxy);
}

void proxy_stop(struct proxy *proxy)
{
    listeners_close(&proxy->listeners);
    proxy->hub.resting = true;
    proxy->stop_by_ms = uv_now(proxy->loop) + STOP_MS;
    uv_timer_start(&proxy->stop_timer, on_stop_timer, 0, STOP_LOOK_MS);
}
