#include "kvcore/proxy/tunnel.h"

#include "kvcore/base/socket_path.h"

#include <stdlib.h>
#include <unistd.h>

struct side {
    union {
        uv_handle_t handle;
        uv_stream_t stream;
        uv_tcp_t tcp;
        uv_pipe_t pipe;
    };
    struct tunnel *tunnel;
    struct side *other;
    struct buf unsent; /* what the other side has sent, and this one has yet to take */
    uv_write_t write;
};

struct tunnel {
    LIST_ENTRY(tunnel) list;
    struct tunnels *tunnels;
    uint32_t shard;
    struct side client, node;
    uv_connect_t connect;
    unsigned open; /* sides */
    bool closing;
};

static void on_side_closed(uv_handle_t *handle)
{
    struct side *side = handle->data;
    struct tunnel *tunnel = side->tunnel;
    buf_close(&side->unsent);
    if (--tunnel->open == 0)
        free(tunnel);
}

static void tunnel_close(struct tunnel *tunnel)
{
    if (tunnel->closing)
        return;
    tunnel->closing = true;
    LIST_REMOVE(tunnel, list);
    tunnel->tunnels->count--;
    uv_close(&tunnel->client.handle, on_side_closed);
    uv_close(&tunnel->node.handle, on_side_closed);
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

static void on_alloc(uv_handle_t *handle, size_t suggested, uv_buf_t *ret_buf)
{
    (void)suggested;
    const struct side *side = handle->data;
    *ret_buf = uv_buf_init(side->tunnel->tunnels->read_buffer, TUNNEL_READ_BYTES);
}

static void on_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *buf);

static void on_written(uv_write_t *write, int status)
{
    struct side *side = write->handle->data;
    buf_close(&side->unsent);
    if (status < 0 || side->tunnel->closing || uv_read_start(&side->other->stream, on_alloc, on_read) < 0)
        tunnel_close(side->tunnel);
}

/* The other side is read from again when this is done. */
static int send_unsent(struct side *side)
{
    uv_buf_t all = uv_buf_init(side->unsent.data, (unsigned)side->unsent.len);
    uv_read_stop(&side->other->stream);
    return uv_write(&side->write, &side->stream, &all, 1, on_written);
}

static int send_to(struct side *side, uv_buf_t bytes)
{
    int rc = uv_try_write(&side->stream, &bytes, 1);
    if (rc < 0 && rc != UV_EAGAIN)
        return rc;
    size_t sent = rc < 0 ? 0 : (size_t)rc;
    if (sent == bytes.len)
        return 0;
    rc = buf_append(&side->unsent, bytes.base + sent, bytes.len - sent);
    return rc < 0 ? rc : send_unsent(side);
}

static void on_read(uv_stream_t *stream, ssize_t count, const uv_buf_t *buf)
{
    struct side *side = stream->data;
    if (count > 0)
        side->tunnel->tunnels->bytes += (uint64_t)count;
    if (count < 0 || (count > 0 && send_to(side->other, uv_buf_init(buf->base, (unsigned)count)) < 0))
        tunnel_close(side->tunnel);
}

static void on_connect(uv_connect_t *connect, int status)
{
    struct side *node = connect->handle->data;
    if (node->tunnel->closing)
        return;
    if (status == 0 && node->handle.type == UV_TCP)
        status = uv_tcp_nodelay(&node->tcp, 1);
    if (status == 0)
        status = send_unsent(node);
    if (status == 0)
        status = uv_read_start(&node->stream, on_alloc, on_read);
    if (status < 0)
        tunnel_close(node->tunnel);
}

static int connect_to(struct tunnel *tunnel, const struct tunnel_end *end)
{
    struct socket_path path;
    if (!end->path)
        return uv_tcp_connect(&tunnel->connect, &tunnel->node.tcp, (const struct sockaddr *)&end->socket, on_connect);
    int rc = socket_path_open(&path, end->path);
    if (rc < 0)
        return rc;
    uv_pipe_connect(&tunnel->connect, &tunnel->node.pipe, path.text, on_connect);
    socket_path_close(&path);
    return 0;
}

/* Cannot fail: a handle gets its socket later. */
static void side_init(struct tunnel *tunnel, struct side *side, struct side *other, bool unix_socket)
{
    if (unix_socket)
        uv_pipe_init(tunnel->tunnels->loop, &side->pipe, 0);
    else
        uv_tcp_init(tunnel->tunnels->loop, &side->tcp);
    side->handle.data = side;
    side->tunnel = tunnel;
    side->other = other;
    tunnel->open++;
}

void tunnel_open(struct tunnels *tunnels, int fd, bool unix_socket, uint32_t shard, const struct tunnel_end *end,
                 struct buf *first)
{
    struct tunnel *tunnel = calloc(1, sizeof *tunnel);
    if (!tunnel) {
        close(fd);
        buf_close(first);
        return;
    }
    tunnel->tunnels = tunnels;
    tunnel->shard = shard;
    tunnel->node.unsent = *first;
    *first = (struct buf){0};
    side_init(tunnel, &tunnel->client, &tunnel->node, unix_socket);
    side_init(tunnel, &tunnel->node, &tunnel->client, end->path);
    LIST_INSERT_HEAD(&tunnels->list, tunnel, list);
    tunnels->count++;
    tunnels->opened++;
    int rc = unix_socket ? uv_pipe_open(&tunnel->client.pipe, fd) : uv_tcp_open(&tunnel->client.tcp, fd);
    if (rc < 0)
        close(fd);
    if (rc < 0 || connect_to(tunnel, end) < 0)
        tunnel_close(tunnel);
}
