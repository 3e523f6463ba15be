#include "kvcore/proxy/tunnel.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

#include <stdlib.h>

struct tunnel {
    LIST_ENTRY(tunnel) list;
    struct tunnels *tunnels;
    uint32_t shard;
    struct user user; /* without permissions; the name is empty if there is no user */
    struct conn client, node;
    struct dialer dialer;
    unsigned open_sides;
    bool closing;
};

static struct conn *other_side(struct conn *conn)
{
    struct tunnel *tunnel = conn->owner;
    return conn == &tunnel->client ? &tunnel->node : &tunnel->client;
}

static void tunnel_close(struct tunnel *tunnel)
{
    if (tunnel->closing)
        return;
    tunnel->closing = true;
    LIST_REMOVE(tunnel, list);
    tunnel->tunnels->count--;
    dialer_cancel(&tunnel->dialer);
    conn_close(&tunnel->client, 0);
    conn_close(&tunnel->node, 0);
}

static void on_bytes(struct conn *conn, struct bytes bytes)
{
    struct tunnel *tunnel = conn->owner;
    struct conn *other = other_side(conn);
    tunnel->tunnels->bytes += bytes.len;
    conn_reuse_buffer(other);
    if (buf_append(&other->out, bytes.data, bytes.len) < 0) {
        tunnel_close(tunnel);
        return;
    }
    conn_flush(other);
    if (conn_has_output(other))
        conn_pause(conn, true);
}

static void on_drained(struct conn *conn) { conn_pause(other_side(conn), false); }

static void on_close(struct conn *conn, int error)
{
    struct tunnel *tunnel = conn->owner;
    struct tunnels *tunnels = tunnel->tunnels;
    if (error == KV_TLS)
        log_warning("a tunnel to shard %u was closed: %s", tunnel->shard, conn_error_text(conn, error));
    tunnel_close(tunnel);
    if (--tunnel->open_sides)
        return;
    free(tunnel);
    if (--tunnels->allocated == 0 && tunnels->ending)
        conn_group_close(&tunnels->group);
}

static const struct conn_handler handler = {.on_bytes = on_bytes, .on_drained = on_drained, .on_close = on_close};

static void on_dialed(struct conn *conn, int status, const char *errmsg)
{
    struct tunnel *tunnel = conn->owner;
    (void)errmsg;
    if (status < 0 || conn_start(&tunnel->client) < 0)
        tunnel_close(tunnel);
}

static int connect_to(struct tunnel *tunnel, const struct tunnel_target *primary)
{
    const struct dial_target target = {
        .path = primary->path, .host = primary->node.host, .address = &primary->socket, .tls = tunnel->tunnels->tls};
    return dialer_start(&tunnel->dialer, &tunnel->node, &target, on_dialed);
}

static void side_init(struct tunnel *tunnel, struct conn *side, bool unix_socket)
{
    /* the socket is attached later */
    CHECK(conn_init(side, &tunnel->tunnels->group, unix_socket, &handler, tunnel) == 0);
    side->never_pauses = true;
    tunnel->open_sides++;
}

void tunnel_open(struct tunnels *tunnels, struct conn *client, const struct user *user, uint32_t shard,
                 const struct tunnel_target *primary, struct buf *first)
{
    struct tunnel *tunnel = calloc(1, sizeof *tunnel);
    if (!tunnel) {
        conn_close(client, -ENOMEM);
        buf_close(first);
        return;
    }
    tunnel->tunnels = tunnels;
    tunnel->shard = shard;
    if (user)
        tunnel->user = *user;
    tunnel->user.permissions = (struct permissions){0};
    side_init(tunnel, &tunnel->client, client->handle.type != UV_TCP);
    side_init(tunnel, &tunnel->node, primary->path);
    tunnel->node.out = *first;
    *first = (struct buf){0};
    LIST_INSERT_HEAD(&tunnels->list, tunnel, list);
    tunnels->count++;
    tunnels->allocated++;
    tunnels->opened++;
    if (conn_transfer(client, &tunnel->client, &tunnel->node.out) < 0 || connect_to(tunnel, primary) < 0)
        tunnel_close(tunnel);
}

unsigned tunnels_close(struct tunnels *tunnels, uint32_t shard)
{
    uint32_t before = tunnels->count;
    for (struct tunnel *tunnel = LIST_FIRST(&tunnels->list), *next; tunnel; tunnel = next) {
        next = LIST_NEXT(tunnel, list);
        if (!shard || tunnel->shard == shard)
            tunnel_close(tunnel);
    }
    return before - tunnels->count;
}

void tunnels_check_users(struct tunnels *tunnels, const struct users *users)
{
    for (struct tunnel *tunnel = LIST_FIRST(&tunnels->list), *next; tunnel; tunnel = next) {
        const struct user *user = users_find(users, bytes_of(tunnel->user.name));
        next = LIST_NEXT(tunnel, list);
        if (tunnel->user.name[0] && (!user || strcmp(user->hash, tunnel->user.hash) != 0))
            tunnel_close(tunnel);
    }
}

int tunnels_init(struct tunnels *tunnels, uv_loop_t *loop, struct tls *tls)
{
    *tunnels = (struct tunnels){.tls = tls};
    return conn_group_init(&tunnels->group, loop);
}

void tunnels_shutdown(struct tunnels *tunnels)
{
    tunnels_close(tunnels, 0);
    tunnels->ending = true;
    if (!tunnels->allocated)
        conn_group_close(&tunnels->group);
}
