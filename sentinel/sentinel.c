/* A sentinel's startup, shutdown and incoming connections. */
#include "sentinel/sentinel.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/os/random.h"
#include "sentinel/sentinel_internal.h"

#include <stdlib.h>

enum { INPUT_BYTES_MAX = 64 << 20, KEEPALIVE_S = 60 };

void sentinel_refresh_users(struct sentinel *sentinel) { auth_refresh_users(sentinel->auth); }

void sentinel_use_live_config(struct sentinel *sentinel, struct live_config *live) { sentinel->live_config = live; }

struct bytes sentinel_addresses(const struct sentinel *sentinel) { return buf_bytes(&sentinel->addresses); }

/* --- shutdown --- */

static void finish_if_closed(struct sentinel *sentinel)
{
    if (!sentinel->closing || sentinel->open || sentinel->listeners.open)
        return;
    auth_free(sentinel->auth);
    tls_free(sentinel->login.tls);
    conn_group_close(&sentinel->conns);
    buf_close(&sentinel->addresses);
    buf_close(&sentinel->rows);
    buf_close(&sentinel->text);
    for (uint32_t i = 0; i < sentinel->monitor_count; i++)
        free(sentinel->monitors[i]);
    free(sentinel->monitors);
    slot_map_free(sentinel->discovery.map);
    free(sentinel);
}

static void on_part_closed(void *user)
{
    struct sentinel *sentinel = user;
    sentinel->open--;
    finish_if_closed(sentinel);
}

static void on_timer_closed(uv_handle_t *handle) { on_part_closed(handle->data); }

static void close_timer(struct sentinel *sentinel, uv_timer_t *timer)
{
    timer->data = sentinel;
    sentinel->open++;
    uv_close((uv_handle_t *)timer, on_timer_closed);
}

static struct sentinel *sentinel_of(struct listeners *listeners)
{
    return container_of(listeners, struct sentinel, listeners);
}

static void on_listener_closed(struct listeners *listeners) { finish_if_closed(sentinel_of(listeners)); }

void sentinel_free(struct sentinel *sentinel)
{
    struct sentinel_conn *client;
    sentinel->closing = true;
    close_timer(sentinel, &sentinel->ping_timer); /* first, so that nothing is freed before the next loop iteration */
    for (uint32_t i = 0; i < sentinel->monitor_count; i++)
        close_timer(sentinel, &sentinel->monitors[i]->timer);
    close_timer(sentinel, &sentinel->discovery.timer);
    listeners_close(&sentinel->listeners);
    http_server_free(sentinel->http);
    sentinel->http = NULL;
    page_free(sentinel->page);
    LIST_FOREACH(client, &sentinel->clients, list)
        conn_close(&client->conn, 0);
    sentinel->open += 1 + (sentinel->registers != NULL);
    peers_close(&sentinel->peers, on_part_closed, sentinel);
    if (sentinel->registers)
        sentinel->registers->ops->free(sentinel->registers, on_part_closed, sentinel);
}

/* --- connections -------------------------------------------------------------------------------------------------- */

static void on_client_closed(struct conn *conn, int error)
{
    struct sentinel_conn *client = conn->owner;
    struct sentinel *sentinel = client->sentinel;
    struct pending_reply *pending;
    auth_conn_close(&client->auth, error);
    redis_conn_close(&client->redis);
    buf_close(&client->subscriptions);
    LIST_FOREACH(pending, &client->pending_replies, list)
        pending->client = NULL;
    LIST_REMOVE(client, list);
    sentinel->client_count--;
    free(client);
    on_part_closed(sentinel);
}

static const struct conn_handler client_handler = {.on_message = requests_on_message, .on_close = on_client_closed};

static int on_connection(struct listeners *listeners, int fd, bool unix_socket)
{
    struct sentinel *sentinel = sentinel_of(listeners);
    struct sentinel_conn *client = calloc(1, sizeof *client);
    if (!client || conn_init(&client->conn, &sentinel->conns, unix_socket, &client_handler, client) < 0) {
        free(client);
        return -ENOMEM;
    }
    client->sentinel = sentinel;
    client->id = ++sentinel->last_client_id;
    redis_conn_init(&client->redis, &sentinel_redis_host, &client->conn, &client->auth);
    LIST_INSERT_HEAD(&sentinel->clients, client, list);
    sentinel->open++;
    sentinel->client_count++;
    /* A shorter keepalive than a node's: a client that was partitioned reconnects, and never closes this connection. */
    if (auth_accept(sentinel->auth, &client->auth, &client->conn, fd, sentinel->client_count, CONNECTIONS_DEFAULT))
        uv_tcp_keepalive(&client->conn.tcp, 1, KEEPALIVE_S);
    return 0;
}

/* --- startup --- */

static void add_info(void *sentinel, struct kv_fields *fields) { sentinel_add_info(sentinel, fields); }
static bool is_ready(void *sentinel, struct errmsg *reason) { return status_is_ready(sentinel, reason); }

/* The status page starts from the group's addresses, which the sentinels' certificates name, and not from a listener,
 * which may be a wildcard. */
static int open_page(struct sentinel *sentinel, struct errmsg *errmsg)
{
    const struct sentinel_list *group = &sentinel->settings->sentinels;
    char members[SENTINELS_MAX * MEMBER_ADDRESS_BYTES] = "";
    struct address address;
    for (size_t i = 0, len = 0; i < group->count; i++)
        len += (size_t)snprintf(members + len, sizeof members - len, "%s%s", i ? " " : "", group->addresses[i]);
    if (!group->count || address_of_members(members, &sentinel->login, &address) < 0)
        page_address_of_listener(&sentinel->listeners.bound[0], &sentinel->login, &address);
    return page_new(sentinel->loop, sentinel->http, &address, &sentinel->page, errmsg);
}

static int open_http(struct sentinel *sentinel, struct errmsg *errmsg)
{
    const struct http_options options = {.settings = &sentinel->settings->http,
                                         .auth = sentinel->auth,
                                         .add_info = add_info,
                                         .is_ready = is_ready,
                                         .owner = sentinel};
    int rc = http_server_new(sentinel->loop, &options, &sentinel->http, errmsg);
    return rc < 0 || !sentinel->http ? rc : open_page(sentinel, errmsg);
}

static int start(struct sentinel *sentinel, sentinel_registers_new *registers_new, struct errmsg *errmsg)
{
    static const struct auth_events auth_events = {.server_kind = "sentinel"};
    const struct settings *settings = sentinel->settings;
    sentinel->id = random_nonzero();
    int rc = auth_new(sentinel->loop, &auth_events, sentinel, &sentinel->auth);
    if (rc == 0)
        rc = auth_configure(sentinel->auth, &settings->auth, errmsg);
    if (rc == 0)
        rc = listeners_add_all(&sentinel->listeners, settings->listen, settings->listen_count, "",
                               auth_config_scheme(&settings->auth), &sentinel->addresses, errmsg);
    if (rc == 0)
        rc = open_http(sentinel, errmsg);
    if (rc == 0)
        rc = registers_new(sentinel->loop, settings, &sentinel->registers, errmsg);
    for (uint32_t i = 0; rc == 0 && i < settings->monitor_count; i++)
        rc = monitor_io_add(sentinel, &settings->monitors[i]);
    if (rc == 0)
        rc = discovery_start(sentinel);
    if (rc == 0)
        sentinel_peers_start(sentinel);
    return rc;
}

int sentinel_new(uv_loop_t *loop, const struct settings *settings, sentinel_registers_new *registers_new,
                 struct sentinel **ret_sentinel, struct errmsg *errmsg)
{
    errmsg_set(errmsg, -ENOMEM, "the sentinel cannot start: %s", error_text(-ENOMEM));
    struct sentinel *sentinel = calloc(1, sizeof *sentinel);
    int rc = sentinel ? conn_group_init(&sentinel->conns, loop) : -ENOMEM;
    if (rc < 0)
        goto err_memory;
    rc = auth_config_login(&settings->auth, &sentinel->login, errmsg);
    if (rc == 0)
        rc = peers_open(&sentinel->peers, loop, "kvsentinel", &sentinel->login);
    if (rc < 0)
        goto err_conns;
    sentinel->loop = loop;
    sentinel->settings = settings;
    sentinel->started_ms = uv_now(loop);
    sentinel->conns.input_bytes_max = INPUT_BYTES_MAX;
    sentinel->listeners =
        (struct listeners){.loop = loop, .on_connection = on_connection, .on_closed = on_listener_closed};
    uv_timer_init(loop, &sentinel->ping_timer);
    uv_timer_init(loop, &sentinel->discovery.timer);
    rc = start(sentinel, registers_new, errmsg);
    if (rc < 0)
        sentinel_free(sentinel);
    else
        *ret_sentinel = sentinel;
    return rc;

err_conns:
    tls_free(sentinel->login.tls);
    conn_group_close(&sentinel->conns);
err_memory:
    free(sentinel);
    return rc;
}
