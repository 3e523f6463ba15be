/* A TCP proxy that injects connection failures. It runs in the test's event loop, forwards bytes in both directions,
 * and closes both ends when a per-connection byte limit is reached.
 */
#ifndef KV_TESTS_SUPPORT_FAULT_PROXY_H
#define KV_TESTS_SUPPORT_FAULT_PROXY_H

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <netinet/in.h>
#include <stdlib.h>
#include <uv.h>

enum { FAULT_PROXY_READ_BYTES = 65536 };

struct fault_proxy {
    uv_loop_t *loop;
    uv_tcp_t listener;
    int port, server_port;
    unsigned connections;
    unsigned open;        /* number of open handles */
    bool faults_disabled; /* ignore the byte limits */
    /* Sets the byte limits of the next connection: [0] to the server, [1] from the server. */
    void (*limits)(struct fault_proxy *proxy, size_t ret_limits[2]);
    char bytes[FAULT_PROXY_READ_BYTES];
};

/* One of the two sockets of a proxied connection. */
struct fault_proxy_end {
    uv_tcp_t tcp;
    uv_connect_t connect;
    struct fault_proxy *proxy;
    struct fault_proxy_end *partner;
    size_t left; /* bytes that may still be forwarded from this socket */
    bool closing;
};

static inline struct sockaddr_in fault_proxy_address(int port)
{
    return (struct sockaddr_in){
        .sin_family = AF_INET, .sin_port = htons((uint16_t)port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
}

static void fault_proxy_on_closed(uv_handle_t *handle)
{
    struct fault_proxy_end *end = handle->data;
    end->proxy->open--;
    free(end);
}

static void fault_proxy_disconnect(struct fault_proxy_end *end)
{
    struct fault_proxy_end *partner = end->partner;
    if (end->closing)
        return;
    end->closing = true;
    uv_close((uv_handle_t *)&end->tcp, fault_proxy_on_closed);
    if (partner)
        fault_proxy_disconnect(partner);
}

static void fault_proxy_on_alloc(uv_handle_t *handle, size_t size, uv_buf_t *buf)
{
    (void)size;
    struct fault_proxy_end *end = handle->data;
    *buf = uv_buf_init(end->proxy->bytes, FAULT_PROXY_READ_BYTES);
}

static void fault_proxy_on_read(uv_stream_t *stream, ssize_t len, const uv_buf_t *buf)
{
    struct fault_proxy_end *end = stream->data;
    if (len < 0) {
        fault_proxy_disconnect(end);
        return;
    }
    bool whole = end->proxy->faults_disabled || (size_t)len <= end->left;
    uv_buf_t part = uv_buf_init(buf->base, (unsigned)(whole ? (size_t)len : end->left));
    end->left -= whole && end->left >= (size_t)len ? (size_t)len : end->left;
    /* The tests send little data, so the write fits into the socket buffer. */
    int sent = part.len ? uv_try_write((uv_stream_t *)&end->partner->tcp, &part, 1) : 0;
    if (!whole || sent != (int)part.len)
        fault_proxy_disconnect(end);
}

static void fault_proxy_on_connect(uv_connect_t *connect, int status)
{
    struct fault_proxy_end *end = connect->data;
    if (end->closing)
        return;
    if (status < 0) {
        fault_proxy_disconnect(end);
        return;
    }
    uv_read_start((uv_stream_t *)&end->tcp, fault_proxy_on_alloc, fault_proxy_on_read);
    uv_read_start((uv_stream_t *)&end->partner->tcp, fault_proxy_on_alloc, fault_proxy_on_read);
}

static struct fault_proxy_end *fault_proxy_end_new(struct fault_proxy *proxy, size_t left)
{
    struct fault_proxy_end *end = calloc(1, sizeof *end);
    assert_non_null(end);
    end->proxy = proxy;
    end->left = left;
    uv_tcp_init(proxy->loop, &end->tcp);
    uv_tcp_nodelay(&end->tcp, 1);
    end->tcp.data = end->connect.data = end;
    proxy->open++;
    return end;
}

static void fault_proxy_on_connection(uv_stream_t *listener, int status)
{
    struct fault_proxy *proxy = listener->data;
    size_t limits[2];
    assert_int_equal(status, 0);
    proxy->connections++;
    proxy->limits(proxy, limits);
    struct fault_proxy_end *client = fault_proxy_end_new(proxy, limits[0]),
                           *server = fault_proxy_end_new(proxy, limits[1]);
    struct sockaddr_in address = fault_proxy_address(proxy->server_port);
    client->partner = server;
    server->partner = client;
    assert_int_equal(uv_accept(listener, (uv_stream_t *)&client->tcp), 0);
    assert_int_equal(
        uv_tcp_connect(&server->connect, &server->tcp, (struct sockaddr *)&address, fault_proxy_on_connect), 0);
}

static inline void fault_proxy_start(struct fault_proxy *proxy, uv_loop_t *loop, int server_port,
                                     void (*limits)(struct fault_proxy *proxy, size_t ret_limits[2]))
{
    struct sockaddr_in address = fault_proxy_address(0);
    int len = sizeof address;
    *proxy = (struct fault_proxy){.loop = loop, .server_port = server_port, .limits = limits};
    uv_tcp_init(loop, &proxy->listener);
    proxy->listener.data = proxy;
    assert_int_equal(uv_tcp_bind(&proxy->listener, (struct sockaddr *)&address, 0), 0);
    assert_int_equal(uv_listen((uv_stream_t *)&proxy->listener, 128, fault_proxy_on_connection), 0);
    uv_tcp_getsockname(&proxy->listener, (struct sockaddr *)&address, &len);
    proxy->port = ntohs(address.sin_port);
}

/* Stops listening. Existing connections stay open until the client or the server closes them. */
static inline void fault_proxy_stop(struct fault_proxy *proxy) { uv_close((uv_handle_t *)&proxy->listener, NULL); }

#endif
