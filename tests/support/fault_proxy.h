/* A proxy between clients and a server that breaks connections. It forwards bytes in both directions, in the test's own
 * loop, and closes both ends after a number of bytes that is set for each connection. */
#ifndef KV_TESTS_SUPPORT_FAULT_PROXY_H
#define KV_TESTS_SUPPORT_FAULT_PROXY_H

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

#include <netinet/in.h>
#include <stdbool.h>
#include <stdlib.h>
#include <uv.h>

enum { CUTTER_READ_BYTES = 65536 };

struct cutter {
    uv_loop_t *loop;
    uv_tcp_t listener;
    int port, server_port;
    unsigned connections;
    unsigned open; /* handles */
    bool heals;    /* it does not break any more */
    /* How many bytes the next connection may pass on, to the server and from it. */
    void (*limits)(struct cutter *cutter, size_t ret_limits[2]);
    char bytes[CUTTER_READ_BYTES];
};

/* One end of a connection; its partner is the other. */
struct cutter_end {
    uv_tcp_t tcp;
    uv_connect_t connect;
    struct cutter *cutter;
    struct cutter_end *partner;
    size_t left; /* bytes that may still come from it */
    bool closing;
};

static inline struct sockaddr_in cutter_address(int port)
{
    return (struct sockaddr_in){
        .sin_family = AF_INET, .sin_port = htons((uint16_t)port), .sin_addr.s_addr = htonl(INADDR_LOOPBACK)};
}

static void cutter_on_closed(uv_handle_t *handle)
{
    struct cutter_end *end = handle->data;
    end->cutter->open--;
    free(end);
}

static void cutter_cut(struct cutter_end *end)
{
    struct cutter_end *partner = end->partner;
    if (end->closing)
        return;
    end->closing = true;
    uv_close((uv_handle_t *)&end->tcp, cutter_on_closed);
    if (partner)
        cutter_cut(partner);
}

static void cutter_on_alloc(uv_handle_t *handle, size_t size, uv_buf_t *buf)
{
    (void)size;
    struct cutter_end *end = handle->data;
    *buf = uv_buf_init(end->cutter->bytes, CUTTER_READ_BYTES);
}

static void cutter_on_read(uv_stream_t *stream, ssize_t len, const uv_buf_t *buf)
{
    struct cutter_end *end = stream->data;
    if (len < 0) {
        cutter_cut(end);
        return;
    }
    bool whole = end->cutter->heals || (size_t)len <= end->left;
    uv_buf_t part = uv_buf_init(buf->base, (unsigned)(whole ? (size_t)len : end->left));
    end->left -= whole && end->left >= (size_t)len ? (size_t)len : end->left;
    /* What is sent here is short: it finds room. */
    int sent = part.len ? uv_try_write((uv_stream_t *)&end->partner->tcp, &part, 1) : 0;
    if (!whole || sent != (int)part.len)
        cutter_cut(end);
}

static void cutter_on_connect(uv_connect_t *connect, int status)
{
    struct cutter_end *end = connect->data;
    if (end->closing)
        return;
    if (status < 0) {
        cutter_cut(end);
        return;
    }
    uv_read_start((uv_stream_t *)&end->tcp, cutter_on_alloc, cutter_on_read);
    uv_read_start((uv_stream_t *)&end->partner->tcp, cutter_on_alloc, cutter_on_read);
}

static struct cutter_end *cutter_end_new(struct cutter *cutter, size_t left)
{
    struct cutter_end *end = calloc(1, sizeof *end);
    assert_non_null(end);
    end->cutter = cutter;
    end->left = left;
    uv_tcp_init(cutter->loop, &end->tcp);
    uv_tcp_nodelay(&end->tcp, 1);
    end->tcp.data = end->connect.data = end;
    cutter->open++;
    return end;
}

static void cutter_on_connection(uv_stream_t *listener, int status)
{
    struct cutter *cutter = listener->data;
    size_t limits[2];
    assert_int_equal(status, 0);
    cutter->connections++;
    cutter->limits(cutter, limits);
    struct cutter_end *client = cutter_end_new(cutter, limits[0]), *server = cutter_end_new(cutter, limits[1]);
    struct sockaddr_in address = cutter_address(cutter->server_port);
    client->partner = server;
    server->partner = client;
    assert_int_equal(uv_accept(listener, (uv_stream_t *)&client->tcp), 0);
    assert_int_equal(uv_tcp_connect(&server->connect, &server->tcp, (struct sockaddr *)&address, cutter_on_connect), 0);
}

static inline void cutter_start(struct cutter *cutter, uv_loop_t *loop, int server_port,
                                void (*limits)(struct cutter *cutter, size_t ret_limits[2]))
{
    struct sockaddr_in address = cutter_address(0);
    int len = sizeof address;
    *cutter = (struct cutter){.loop = loop, .server_port = server_port, .limits = limits};
    uv_tcp_init(loop, &cutter->listener);
    cutter->listener.data = cutter;
    assert_int_equal(uv_tcp_bind(&cutter->listener, (struct sockaddr *)&address, 0), 0);
    assert_int_equal(uv_listen((uv_stream_t *)&cutter->listener, 128, cutter_on_connection), 0);
    uv_tcp_getsockname(&cutter->listener, (struct sockaddr *)&address, &len);
    cutter->port = ntohs(address.sin_port);
}

/* Its connections go when their ends do. */
static inline void cutter_stop(struct cutter *cutter) { uv_close((uv_handle_t *)&cutter->listener, NULL); }

#endif
