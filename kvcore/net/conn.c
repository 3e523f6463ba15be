/* The life and the output of a connection; conn_read.c has the input. */
#include "kvcore/net/conn_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/rpc/fields.h"

#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <unistd.h>

enum { SPARE_BYTES_MAX = 2 << 20 }; /* an answer of 1 MiB, the most that a mount asks for, fits into a reused buffer */

static void on_flusher(uv_idle_t *flusher);
static void on_flusher_closed(uv_handle_t *handle) { free(handle); }

/* Accepts NULL. */
static void ahead_free(struct conn_ahead *ahead)
{
    for (int i = 0; ahead && i < CONN_AHEAD; i++)
        decoder_free(ahead[i].decoder);
    free(ahead);
}

static struct conn_ahead *ahead_new(void)
{
    struct conn_ahead *ahead = calloc(CONN_AHEAD, sizeof *ahead);
    for (int i = 0; ahead && i < CONN_AHEAD; i++) {
        ahead[i].decoder = decoder_new();
        if (!ahead[i].decoder) {
            ahead_free(ahead);
            return NULL;
        }
    }
    return ahead;
}

int conn_hub_init(struct conn_hub *hub, uv_loop_t *loop)
{
    *hub = (struct conn_hub){
        .loop = loop, .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT, .output_bytes_max = OUTPUT_TOTAL_BYTES_DEFAULT};
    hub->decoder = decoder_new();
    hub->ahead = ahead_new();
    hub->read_buffer = malloc(2 * CONN_READ_BYTES);
    hub->flusher = malloc(sizeof *hub->flusher);
    int rc = -ENOMEM;
    if (!hub->decoder || !hub->ahead || !hub->read_buffer || !hub->flusher)
        goto err;
    rc = uv_idle_init(loop, hub->flusher);
    if (rc < 0)
        goto err;
    hub->flusher->data = hub;
    hub->wire_buffer = hub->read_buffer + CONN_READ_BYTES;
    signal(SIGPIPE, SIG_IGN);
    return 0;

err:
    free(hub->flusher);
    free(hub->read_buffer);
    ahead_free(hub->ahead);
    decoder_free(hub->decoder);
    *hub = (struct conn_hub){0};
    return rc;
}

void conn_hub_add_info(const struct conn_hub *hub, struct kv_fields *fields)
{
    fields_number(fields, "net.bytes_in", hub->bytes_in);
    fields_number(fields, "net.bytes_out", hub->bytes_out);
    fields_number(fields, "net.reads", hub->reads);
    fields_number(fields, "net.writes", hub->writes);
    fields_number(fields, "net.input_bytes", hub->input_bytes);
    fields_number(fields, "net.output_bytes", hub->output_bytes);
}

void conn_hub_close(struct conn_hub *hub)
{
    CHECK(!hub->dirty && !hub->dirty_apart);
    if (hub->flusher)
        uv_close((uv_handle_t *)hub->flusher, on_flusher_closed);
    free(hub->read_buffer);
    ahead_free(hub->ahead);
    decoder_free(hub->decoder);
    buf_close(&hub->spare);
    buf_close(&hub->spare_wire);
    *hub = (struct conn_hub){0};
}

int conn_init(struct conn *conn, struct conn_hub *hub, bool unix_socket, const struct conn_handler *handler,
              void *owner)
{
    int rc = unix_socket ? uv_pipe_init(hub->loop, &conn->pipe, 0) : uv_tcp_init(hub->loop, &conn->tcp);
    if (rc < 0)
        return rc;
    conn->hub = hub;
    conn->handler = handler;
    conn->owner = owner;
    conn->handle.data = conn;
    conn->write.data = conn;
    return 0;
}

int conn_start(struct conn *conn)
{
    CHECK(!conn->started && !conn->closing);
    if (conn->handle.type == UV_TCP) {
        int rc = uv_tcp_nodelay(&conn->tcp, 1);
        if (rc < 0)
            return rc;
    }
    conn->started = true;
    int rc = conn_read_start(conn);
    if (rc < 0)
        return rc;
    if (conn_has_output(conn))
        conn_flush_soon(conn);
    return 0;
}

/* Probes begin after half of `timeout_ms`, and take the other half. */
static void set_timeouts(struct conn *conn, int timeout_ms, int unacknowledged_ms)
{
    const int on = 1, probes = 5, idle_s = timeout_ms / 2000, interval_s = idle_s / probes;
    uv_os_fd_t fd;
    if (conn->handle.type != UV_TCP || uv_fileno(&conn->handle, &fd) < 0)
        return;
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPIDLE, &idle_s, sizeof idle_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPINTVL, &interval_s, sizeof interval_s);
    setsockopt(fd, IPPROTO_TCP, TCP_KEEPCNT, &probes, sizeof probes);
    setsockopt(fd, IPPROTO_TCP, TCP_USER_TIMEOUT, &unacknowledged_ms, sizeof unacknowledged_ms);
    setsockopt(fd, SOL_SOCKET, SO_KEEPALIVE, &on, sizeof on);
}

void conn_set_keepalive(struct conn *conn) { set_timeouts(conn, CONN_KEEPALIVE_MS, 0); }

void conn_set_peer_timeout(struct conn *conn)
{
    if (!conn->has_peer_timeout)
        set_timeouts(conn, CLIENT_DEAD_PEER_MS, CLIENT_DEAD_PEER_MS);
    conn->has_peer_timeout = true;
}

bool conn_is_transferring(const struct conn *conn)
{
    enum { RECENT_MS = 1000, LARGE_BYTES = 4096 };
    struct tcp_info info;
    socklen_t info_bytes = sizeof info;
    uv_os_fd_t fd;
    int unacknowledged;
    if (uv_fileno(&conn->handle, &fd) < 0 || getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &info_bytes) < 0 ||
        ioctl(fd, TIOCOUTQ, &unacknowledged) < 0)
        return false;
    if (conn->in.len && info.tcpi_last_data_recv < RECENT_MS)
        return true;
    /* Both times count: a stopped peer acknowledges window probes, and a dead one is sent retransmissions. */
    return unacknowledged >= LARGE_BYTES && info.tcpi_last_data_sent < RECENT_MS && info.tcpi_last_ack_recv < RECENT_MS;
}

/* --- output --- */

static void dirty_remove(struct conn *conn)
{
    if (!conn->dirty_link)
        return;
    *conn->dirty_link = conn->dirty_next;
    if (conn->dirty_next)
        conn->dirty_next->dirty_link = conn->dirty_link;
    conn->dirty_next = NULL;
    conn->dirty_link = NULL;
}

static void dirty_add(struct conn *conn)
{
    struct conn_hub *hub = conn->hub;
    struct conn **list = conn->apart ? &hub->dirty_apart : &hub->dirty;
    if (!*list)
        uv_idle_start(hub->flusher, on_flusher);
    conn->dirty_next = *list;
    conn->dirty_link = list;
    if (*list)
        (*list)->dirty_link = &conn->dirty_next;
    *list = conn;
}

/* The flusher is an idle handle, not a prepare handle: if a connection becomes dirty after the flusher has run, the
 * loop does not wait, since an idle handle is active. */
void conn_flush_soon(struct conn *conn)
{
    if (!conn->dirty_link && !conn->in_batch && !conn->closing)
        dirty_add(conn);
}

static bool is_corked(const struct conn *conn) { return conn->hub->corked && !conn->apart; }

static bool is_resting(const struct conn *conn)
{
    return conn->held || (conn->hub->resting && !conn->apart && !conn->reads_always);
}

static bool may_resume(const struct conn *conn)
{
    return conn->paused && !conn->closing && !is_corked(conn) && !is_resting(conn) &&
           (conn->reads_always || conn_output_bytes(conn) <= CONN_OUTPUT_PAUSE_BYTES);
}

/* Moves a list of dirty connections to hub->due. Those that become dirty later start a new list. */
static void dirty_take(struct conn_hub *hub, struct conn **dirty)
{
    hub->due = *dirty;
    *dirty = NULL;
    if (hub->due)
        hub->due->dirty_link = &hub->due;
}

/* Does what the owner requires before answers may leave. */
static void settle(struct conn_hub *hub)
{
    if (hub->gathers)
        hub->before_flush(hub);
    CHECK(!hub->gathers);
}

/* The only place where paused connections resume. If conn_flush resumed them, it could handle messages of one
 * connection inside the handling of another's. First every dirty connection is flushed, then each paused one gets one
 * turn, even if an earlier turn has corked the hub again. So no connection keeps the others waiting. */
static void flush_all(struct conn_hub *hub, struct conn **dirty)
{
    for (dirty_take(hub, dirty); hub->due;)
        conn_flush(hub->due); /* removes the connection from the list, and marks it dirty again if it may resume */
    for (dirty_take(hub, dirty); hub->due;) {
        struct conn *conn = hub->due;
        dirty_remove(conn);
        if (!is_resting(conn))
            conn_resume(conn);
    }
}

static void on_flusher(uv_idle_t *flusher)
{
    struct conn_hub *hub = flusher->data;
    flush_all(hub, &hub->dirty_apart);
    if (!hub->corked) {
        settle(hub);
        flush_all(hub, &hub->dirty);
    }
    if (!hub->dirty_apart && (!hub->dirty || hub->corked))
        uv_idle_stop(flusher);
}

void conn_hub_cork(struct conn_hub *hub, bool corked)
{
    hub->corked = corked;
    if (!corked && hub->dirty)
        uv_idle_start(hub->flusher, on_flusher);
}

void conn_recycle(struct buf *spare, struct buf *buf)
{
    if (!spare->data && buf->capacity <= SPARE_BYTES_MAX) {
        *spare = (struct buf){.data = buf->data, .capacity = buf->capacity};
        *buf = (struct buf){0};
    } else {
        buf_close(buf);
    }
}

bool conn_has_output(const struct conn *conn) { return conn->writing || conn_output_bytes(conn); }

bool conn_is_writable(const struct conn *conn)
{
    struct pollfd query = {.events = POLLOUT};
    return !conn->writing && uv_fileno(&conn->handle, &query.fd) == 0 && poll(&query, 1, 0) != 0;
}

static void on_written(uv_write_t *write, int status)
{
    struct conn *conn = write->data;
    conn->writing = false;
    if (conn->closing) {
        buf_close(&conn->sending);
        return;
    }
    conn_recycle(conn->link ? &conn->hub->spare_wire : &conn->hub->spare, &conn->sending);
    if (status < 0) {
        conn_close(conn, status);
        return;
    }
    conn_flush_waiting(conn);
}

void conn_flush_waiting(struct conn *conn)
{
    conn_flush(conn);
    if (conn->handler->on_drained && !conn->closing && !conn_has_output(conn))
        conn->handler->on_drained(conn);
}

int conn_send(struct conn *conn, struct buf *bytes)
{
    uv_buf_t rest = uv_buf_init(bytes->data, (unsigned)bytes->len);
    int sent = uv_try_write(&conn->stream, &rest, 1);
    if (sent < 0 && sent != UV_EAGAIN)
        return sent;
    conn->hub->writes++;
    conn->hub->bytes_out += bytes->len;
    if (sent >= 0 && (size_t)sent == bytes->len)
        return 0;
    if (sent > 0)
        rest = uv_buf_init(rest.base + sent, (unsigned)rest.len - (unsigned)sent);
    int rc = uv_write(&conn->write, &conn->stream, &rest, 1, on_written);
    if (rc < 0)
        return rc;
    conn->writing = true;
    conn->sending = *bytes;
    *bytes = (struct buf){0};
    return 0;
}

static int send_out(struct conn *conn)
{
    CHECK(!conn->hub->gathers || conn->apart);
    if (conn->out.len > CONN_OUTPUT_BYTES_MAX)
        return KV_BUSY;
    if (conn->link) {
        conn->sealing = conn->out;
        conn->out = (struct buf){0};
        return conn_tls_send(conn);
    }
    int rc = conn_send(conn, &conn->out);
    if (rc == 0 && !conn->writing)
        conn_recycle(&conn->hub->spare, &conn->out);
    return rc;
}

void conn_notify_if_idle(struct conn *conn, const struct kv_request *request)
{
    struct buf message = {0};
    if (!conn->started || conn->closing || conn->writing || conn->out.len || conn->sealing.len ||
        (conn->link && !conn->link->established) || encode_notification(&message, request) < 0)
        return;
    int rc;
    if (conn->link) {
        buf_close(&conn->sealing);
        conn->sealing = message;
        rc = conn_tls_send(conn);
    } else {
        rc = conn_send(conn, &message);
        buf_close(&message);
    }
    if (rc < 0)
        conn_close(conn, rc);
}

/* Sends what may leave now. */
static int send_due(struct conn *conn, bool is_held_back)
{
    int rc = conn->link && !conn->writing ? conn_tls_send(conn) : 0;
    if (rc < 0)
        return rc;
    if (conn->writing || (conn->link && !conn->link->established))
        return conn->out.len > CONN_OUTPUT_BYTES_MAX ? KV_BUSY : 0;
    if (conn->out.len > 0 && !is_held_back)
        return send_out(conn);
    if (conn->out.len > 0)
        dirty_add(conn);
    else if (conn->out.data)
        conn_recycle(&conn->hub->spare, &conn->out);
    return 0;
}

/* Brings hub->output_bytes, the sum over all connections, up to date. */
static void count_output(struct conn *conn)
{
    uint64_t owed = conn->closing ? 0 : conn_output_bytes(conn);
    conn->hub->output_bytes += owed - conn->owed_bytes;
    conn->owed_bytes = owed;
}

void conn_flush(struct conn *conn)
{
    dirty_remove(conn);
    if (conn->closing || !conn->started)
        return;
    bool gathers = conn->hub->gathers && !conn->apart;
    if (gathers && conn->out.len > CONN_OUTPUT_PAUSE_BYTES) {
        settle(conn->hub); /* one connection has a full buffer: end the gathering now */
        gathers = false;
        if (conn->closing)
            return;
    }
    int rc = send_due(conn, is_corked(conn) || gathers);
    count_output(conn);
    if (rc == 0 && conn->hub->output_bytes > conn->hub->output_bytes_max)
        rc = KV_BUSY;
    if (rc < 0) {
        conn_close(conn, rc);
        return;
    }
    if (!conn->reads_always &&
        (is_corked(conn) || is_resting(conn) || conn_output_bytes(conn) > CONN_OUTPUT_PAUSE_BYTES)) {
        conn->paused = true;
        conn_read_stop(conn);
    }
    if ((may_resume(conn) || (conn->paused && is_corked(conn))) && !conn->dirty_link)
        dirty_add(conn);
}

void conn_hold(struct conn *conn, bool held)
{
    conn->held = held;
    if (held) {
        conn->paused = true;
        conn_read_stop(conn);
    } else {
        conn_flush_soon(conn);
    }
}

/* --- end --- */

static int open_copy(const struct conn *conn, struct conn *heir)
{
    uv_os_fd_t fd;
    int rc = uv_fileno(&conn->handle, &fd);
    if (rc < 0)
        return rc;
    int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    if (copy < 0)
        return -errno;
    rc = heir->handle.type == UV_TCP ? uv_tcp_open(&heir->tcp, copy) : uv_pipe_open(&heir->pipe, copy);
    if (rc < 0)
        close(copy);
    return rc;
}

int conn_hand_over(struct conn *conn, struct conn *heir, struct buf *unread)
{
    CHECK(conn->held && !conn->in_batch && heir->handle.type == conn->handle.type);
    conn_flush(conn);
    int rc = conn->closing ? -ECONNRESET : conn_has_output(conn) ? KV_BUSY : 0;
    if (rc == 0)
        rc = buf_append(unread, conn->in.data, conn->in.len);
    if (rc == 0)
        rc = open_copy(conn, heir);
    if (rc == 0) {
        heir->link = conn->link;
        conn->link = NULL;
    }
    conn_close(conn, rc);
    return rc;
}

static void on_closed(uv_handle_t *handle)
{
    struct conn *conn = handle->data;
    struct tls_link *link = conn->link;
    CHECK(!conn->writing && !conn->dirty_link);
    conn_input_release(conn);
    buf_close(&conn->out);
    buf_close(&conn->sealing);
    conn->handler->on_close(conn, conn->error); /* the owner may free it */
    if (link)
        link->ops->free(link);
}

void conn_close(struct conn *conn, int error)
{
    if (!conn->closing && error == 0) {
        settle(conn->hub);
        conn_flush(conn); /* may close the connection with an error */
    }
    if (conn->closing)
        return;
    dirty_remove(conn);
    if (conn->link)
        conn_tls_end(conn, error);
    conn->closing = true;
    conn->error = error;
    count_output(conn);
    uv_close(&conn->handle, on_closed);
}
