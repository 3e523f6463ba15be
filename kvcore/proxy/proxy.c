#include "kvcore/proxy/proxy.h"

#include "kvcore/base/container_of.h"
#include "kvcore/proxy/downstream.h"

enum { STOP_MS = 2000, STOP_POLL_MS = 5 };

static int on_connection(struct listeners *listeners, int fd, bool unix_socket)
{
    struct proxy *proxy = container_of(listeners, struct proxy, listeners);
    struct downstream *downstream = downstream_new(proxy, unix_socket);
    if (!downstream)
        return -ENOMEM;
    if (auth_accept(proxy->auth, &downstream->auth, &downstream->conn, fd, proxy->connections + proxy->tunnels.count,
                    proxy->settings->connections_max))
        downstream->number = ++proxy->accepted;
    return 0;
}

static void on_state(void *user, bool connected, const struct errmsg *reason)
{
    (void)user;
    log_line(connected ? LOG_LEVEL_INFO : LOG_LEVEL_WARNING, "%s", reason->text);
}

static void on_tracker_update(struct primary_trackers *trackers)
{
    pending_tunnels_poll(container_of(trackers, struct proxy, trackers));
}

static void on_lost(struct primary_trackers *trackers, uint32_t shard, const char *reason)
{
    unsigned count = tunnels_close(&container_of(trackers, struct proxy, trackers)->tunnels, shard);
    if (count)
        log_info("closed %u tunnel%s to shard %u: %s", count, count == 1 ? "" : "s", shard, reason);
}

static void on_change(struct probes *probes)
{
    struct proxy *proxy = container_of(probes, struct proxy, probes);
    const struct downstream *downstream;
    const struct pool *pool;
    proxy_apply_ejections(proxy, proxy->pool);
    LIST_FOREACH(pool, &proxy->pools, list)
        if (pool->client)
            proxy_apply_ejections(proxy, pool->client);
    LIST_FOREACH(downstream, &proxy->downstreams, list)
        if (downstream->dedicated)
            proxy_apply_ejections(proxy, downstream->dedicated);
}

static void on_users(void *owner, const struct users *users)
{
    struct proxy *proxy = owner;
    tunnels_check_users(&proxy->tunnels, users);
    pools_retire(proxy);
}

int proxy_start(struct proxy *proxy, uv_loop_t *loop, const struct proxy_settings *settings, struct errmsg *errmsg)
{
    static const struct auth_events auth_events = {
        .on_admit = downstream_on_login, .on_users = on_users, .server_kind = "proxy"};
    struct auth_config auth = settings->auth;
    saved_users_init(&proxy->users_fetch.users);
    auth.saved_users = &proxy->users_fetch.users;
    proxy->loop = loop;
    proxy->settings = settings;
    address_cache_init(&proxy->address_cache, true);
    address_cache_load(&proxy->address_cache, &settings->store);
    struct client_options options = proxy_client_options(proxy);
    options.on_state = on_state;
    options.address_cache = &proxy->address_cache;
    int rc = conn_group_init(&proxy->group, loop);
    if (rc == 0)
        rc = tunnels_init(&proxy->tunnels, loop, settings->store.login.tls);
    if (rc == 0)
        rc = auth_new(loop, &auth_events, proxy, &proxy->auth);
    if (rc == 0)
        rc = auth_configure(proxy->auth, &auth, errmsg);
    if (rc == 0)
        rc = client_new(loop, &settings->store, &options, &proxy->pool);
    if (rc < 0) {
        auth_free(proxy->auth);
        tunnels_shutdown(&proxy->tunnels);
        conn_group_close(&proxy->group);
        return rc;
    }
    proxy->listeners = (struct listeners){.loop = loop, .on_connection = on_connection};
    TAILQ_INIT(&proxy->pending_tunnels);
    uv_timer_init(loop, &proxy->tunnel_timer);
    uv_timer_init(loop, &proxy->stop_timer);
    proxy->tunnel_timer.data = proxy->stop_timer.data = proxy;
    proxy->started_ms = uv_now(loop);
    proxy->trackers = (struct primary_trackers){
        .store = &settings->store, .client = proxy->pool, .on_update = on_tracker_update, .on_lost = on_lost};
    primary_trackers_start(&proxy->trackers, loop);
    info_deadline_init(&proxy->info_deadline, loop, proxy->pool);
    if (auth.password[0] && !auth.users_path[0])
        users_fetch_start(&proxy->users_fetch, loop, proxy->pool, proxy->auth);
    proxy->probes.on_change = on_change;
    rc = settings->ejects ? probes_start(&proxy->probes, loop, client_map(proxy->pool), &settings->store.login) : 0;
    if (rc < 0)
        proxy_stop(proxy);
    return rc;
}

static void add_info(void *proxy, struct kv_fields *fields) { local_ops_add_info(proxy, fields); }
static bool is_ready(void *proxy, struct errmsg *reason) { return local_ops_is_ready(proxy, reason); }

int proxy_open_http(struct proxy *proxy, struct errmsg *errmsg)
{
    const struct http_options options = {.settings = &proxy->settings->http,
                                         .auth = proxy->auth,
                                         .add_info = add_info,
                                         .is_ready = is_ready,
                                         .owner = proxy};
    int rc = http_server_new(proxy->loop, &options, &proxy->http, errmsg);
    return rc < 0 || !proxy->http ? rc
                                  : page_new(proxy->loop, proxy->http, &proxy->settings->store, &proxy->page, errmsg);
}

static void on_stop_timer(uv_timer_t *timer)
{
    struct proxy *proxy = timer->data;
    struct downstream *downstream;
    if (proxy->in_flight && uv_now(proxy->loop) < proxy->stop_by_ms)
        return;
    LIST_FOREACH(downstream, &proxy->downstreams, list)
        downstream_close(downstream);
    http_server_free(proxy->http);
    proxy->http = NULL;
    page_free(proxy->page);
    pools_close(proxy);
    tunnels_shutdown(&proxy->tunnels);
    primary_trackers_close(&proxy->trackers);
    probes_close(&proxy->probes);
    users_fetch_close(&proxy->users_fetch);
    info_deadline_close(&proxy->info_deadline);
    client_free(proxy->pool, NULL, NULL);
    uv_close((uv_handle_t *)&proxy->tunnel_timer, NULL);
    uv_close((uv_handle_t *)&proxy->stop_timer, NULL);
    proxy->closing = true;
    downstreams_finish_close(proxy);
}

void proxy_stop(struct proxy *proxy)
{
    listeners_close(&proxy->listeners);
    proxy->group.paused = true;
    proxy->stop_by_ms = uv_now(proxy->loop) + STOP_MS;
    uv_timer_start(&proxy->stop_timer, on_stop_timer, 0, STOP_POLL_MS);
}
