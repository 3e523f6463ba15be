/* Connection lifecycle and output. Input is in conn_read.c. */
#include "kvcore/net/conn_internal.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/net/busy_poll.h"
#include "kvcore/rpc/fields.h"

#include <fcntl.h>
#include <netinet/tcp.h>
#include <poll.h>
#include <signal.h>
#include <stdlib.h>
#include <sys/ioctl.h>
#include <unistd.h>

enum {
    SPARE_BYTES_MAX = 2 << 20,   /* fits a reply of 1 MiB, the largest read of a mount */
    DIRECT_BYTES_MIN = 64 << 10, /* from this size, copying output costs more than a system call of its own */
    DIRECT_BYTES_MAX = 2 << 20,  /* a socket would accept only a small part of anything longer */
    HANDSHAKE_NS_MAX = 10000000,
};

static void on_flusher(uv_idle_t *flusher);
static void on_flusher_closed(uv_handle_t *handle) { free(handle); }

/* Accepts NULL. */
static void lookahead_free(struct conn_lookahead *ahead)
{
    if (ahead)
        decoder_free(ahead->decoder);
    free(ahead);
}

static struct conn_lookahead *lookahead_new(void)
{
    struct conn_lookahead *ahead = calloc(1, sizeof *ahead);
    if (ahead && !(ahead->decoder = decoder_new())) {
        free(ahead);
        return NULL;
    }
    return ahead;
}

int conn_group_init(struct conn_group *group, uv_loop_t *loop)
{
    *group = (struct conn_group){.loop = loop,
                                 .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT,
                                 .output_bytes_max = OUTPUT_TOTAL_BYTES_DEFAULT,
                                 .handshake_ns_max = HANDSHAKE_NS_MAX};
    group->decoder = decoder_new();
    group->lookahead = lookahead_new();
    group->read_buffer = malloc(2 * CONN_READ_BYTES);
    if (!group->decoder || !group->lookahead || !group->read_buffer ||
        !(group->flusher = malloc(sizeof *group->flusher))) {
        conn_group_close(group);
        return -ENOMEM;
    }
    uv_idle_init(loop, group->flusher);
    group->flusher->data = group;
    group->wire_buffer = group->read_buffer + CONN_READ_BYTES;
    signal(SIGPIPE, SIG_IGN);
    return 0;
}

void conn_group_add_info(const struct conn_group *group, struct kv_fields *fields)
{
    fields_counter(fields, "net.bytes_in", group->bytes_in, "Bytes received.");
    fields_export_as(fields, "net.received_bytes");
    fields_counter(fields, "net.bytes_out", group->bytes_out, "Bytes sent.");
    fields_export_as(fields, "net.sent_bytes");
    fields_counter(fields, "net.reads", group->reads, "Socket reads.");
    fields_counter(fields, "net.writes", group->writes, "System calls that send.");
    fields_gauge(fields, "net.io_uring", group->ring != NULL, "1 if replies are sent through io_uring.");
    fields_gauge(fields, "net.input_bytes", group->input_bytes, "Memory held by partially received messages.");
    fields_gauge(fields, "net.output_bytes", group->output_bytes, "Memory held by unsent messages.");
}

void conn_group_close(struct conn_group *group)
{
    CHECK(!group->dirty && !group->dirty_internal);
    if (group->flusher)
        uv_close((uv_handle_t *)group->flusher, on_flusher_closed);
    free(group->read_buffer);
    lookahead_free(group->lookahead);
    decoder_free(group->decoder);
    buf_close(&group->spare);
    buf_close(&group->spare_wire);
    *group = (struct conn_group){0};
}

int conn_init(struct conn *conn, struct conn_group *group, bool unix_socket, const struct conn_handler *handler,
              void *owner)
{
    int rc = unix_socket ? uv_pipe_init(group->loop, &conn->pipe, 0) : uv_tcp_init(group->loop, &conn->tcp);
    if (rc < 0)
        return rc;
    conn->group = group;
    conn->handler = handler;
    conn->owner = owner;
    conn->handle.data = conn;
    conn->write.data = conn;
    return 0;
}

int conn_open(struct conn *conn, int fd)
{
    int rc = conn->handle.type == UV_TCP ? uv_tcp_open(&conn->tcp, fd) : uv_pipe_open(&conn->pipe, fd);
    if (rc < 0)
        close(fd);
    return rc;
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

/* Keepalive probes start after half of `timeout_ms` and span the other half. */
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
    /* Check both times: a stopped peer still acknowledges window probes, and a dead one is still sent
     * retransmissions. */
    return unacknowledged >= LARGE_BYTES && info.tcpi_last_data_sent < RECENT_MS && info.tcpi_last_ack_recv < RECENT_MS;
}

/* A segment that has no route, because the socket's address is gone, counts as a probe (tcp_send_probe0). */
int64_t conn_unacknowledged_ms(const struct conn *conn)
{
    struct tcp_info info;
    socklen_t info_bytes = sizeof info;
    uv_os_fd_t fd;
    if (uv_fileno(&conn->handle, &fd) < 0 || getsockopt(fd, IPPROTO_TCP, TCP_INFO, &info, &info_bytes) < 0 ||
        !(info.tcpi_retransmits || info.tcpi_probes))
        return 0;
    return info.tcpi_last_ack_recv < info.tcpi_last_data_recv ? info.tcpi_last_ack_recv : info.tcpi_last_data_recv;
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
    struct conn_group *group = conn->group;
    struct conn **list = conn->internal ? &group->dirty_internal : &group->dirty;
    if (conn->dirty_link) /* before_flush may have added it during its flush */
        return;
    if (!*list)
        uv_idle_start(group->flusher, on_flusher);
    conn->dirty_next = *list;
    conn->dirty_link = list;
    if (*list)
        (*list)->dirty_link = &conn->dirty_next;
    *list = conn;
}

/* The flusher is an idle handle rather than a prepare handle, so that the loop does not block if a connection becomes
 * dirty after the flusher has run. */
void conn_flush_soon(struct conn *conn)
{
    if (!conn->dirty_link && !conn->in_batch && !conn->closing)
        dirty_add(conn);
}

static bool is_corked(const struct conn *conn) { return conn->group->corked && !conn->internal; }

static bool is_held_back(const struct conn *conn)
{
    return is_corked(conn) || (conn->group->batching && !conn->internal);
}

bool conn_can_send_together(const struct conn *conn)
{
    enum { TOGETHER_BYTES_MAX = 16384 }; /* longer output is sent while it is still in the CPU cache */
    return conn->group->send_together && conn->out.len > 0 && conn->out.len <= TOGETHER_BYTES_MAX && conn->started &&
           !conn->closing && !conn->writing && !conn->link && !conn->internal && !is_held_back(conn);
}

static bool must_pause(const struct conn *conn)
{
    if (conn->paused_by_owner || conn->paused_by_reader || conn->paused_by_writer)
        return true;
    if (!conn->group->paused)
        return false;
    bool is_exempt = conn->internal || conn->never_pauses;
    return !is_exempt;
}

static bool can_resume(const struct conn *conn)
{
    return conn->paused && !conn->closing && !is_corked(conn) && !must_pause(conn) &&
           (conn->never_pauses || !conn_has_excess_output(conn));
}

/* Moves a list of dirty connections to group->flushing. Connections that become dirty later start a new list. */
static void dirty_take(struct conn_group *group, struct conn **dirty)
{
    group->flushing = *dirty;
    *dirty = NULL;
    if (group->flushing)
        group->flushing->dirty_link = &group->flushing;
}

/* Runs the owner's before_flush if replies are being batched. */
static void end_batching(struct conn_group *group)
{
    if (group->batching)
        group->before_flush(group);
    CHECK(!group->batching);
}

/* Flushes every dirty connection, then resumes each paused one once, even if an earlier one has corked the group again,
 * so that no connection starves the others.
 *
 * Paused connections resume only here. If conn_flush resumed them, messages of one connection could be handled inside
 * the handler of another.
 */
static void flush_all(struct conn_group *group, struct conn **dirty)
{
    if (group->send_together)
        group->send_together(group, *dirty);
    for (dirty_take(group, dirty); group->flushing;)
        /* removes the connection from the list, and marks it dirty again if it may resume */
        conn_flush(group->flushing);
    for (dirty_take(group, dirty); group->flushing;) {
        struct conn *conn = group->flushing;
        dirty_remove(conn);
        if (!must_pause(conn))
            conn_resume(conn);
        if (conn->out.len) /* conn_flush_soon had no effect while the connection was in this list */
            conn_flush_soon(conn);
    }
}

static void on_flusher(uv_idle_t *flusher)
{
    struct conn_group *group = flusher->data;
    flush_all(group, &group->dirty_internal);
    if (!group->corked) {
        end_batching(group);
        flush_all(group, &group->dirty);
    }
    bool has_handshakes = conn_run_handshakes(group);
    if (!has_handshakes && !group->dirty_internal && ((!group->dirty && !group->batching) || group->corked))
        uv_idle_stop(flusher);
}

void conn_group_wake(struct conn_group *group) { uv_idle_start(group->flusher, on_flusher); }

void conn_group_cork(struct conn_group *group, bool corked)
{
    group->corked = corked;
    if (!corked && (group->dirty || group->batching))
        uv_idle_start(group->flusher, on_flusher);
}

void conn_group_start_batching(struct conn_group *group)
{
    group->batching = true;
    uv_idle_start(group->flusher, on_flusher);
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

uint64_t conn_unread_bytes(const struct conn *conn)
{
    uv_os_fd_t fd;
    int queued = 0;
    if (uv_fileno(&conn->handle, &fd) == 0)
        ioctl(fd, TIOCOUTQ, &queued);
    return conn_output_bytes(conn) + (uint64_t)queued;
}

bool conn_is_congested(const struct conn *conn) { return conn->writing && conn_has_excess_output(conn); }

bool conn_is_writable(const struct conn *conn)
{
    struct pollfd query = {.events = POLLOUT};
    return !conn->writing && uv_fileno(&conn->handle, &query.fd) == 0 && poll(&query, 1, 0) != 0;
}

bool conn_may_discard_output(const struct conn *conn, int error)
{
    uv_os_fd_t fd;
    int unread = 0;
    if ((error == -EPIPE || error == -ECONNRESET) && conn->reading && uv_fileno(&conn->handle, &fd) == 0)
        ioctl(fd, FIONREAD, &unread);
    return unread > 0;
}

static void on_written(uv_write_t *write, int status)
{
    struct conn *conn = write->data;
    conn->writing = false;
    if (conn->closing) {
        buf_close(&conn->sending);
        return;
    }
    conn_recycle(conn->link ? &conn->group->spare_wire : &conn->group->spare, &conn->sending);
    if (status < 0) {
        conn_close(conn, status);
        return;
    }
    conn_flush_waiting(conn);
    if (conn->handler->on_written && !conn->closing)
        conn->handler->on_written(conn);
}

void conn_flush_waiting(struct conn *conn)
{
    conn_flush(conn);
    if (conn->handler->on_drained && !conn->closing && !conn_has_output(conn))
        conn->handler->on_drained(conn);
}

void conn_count_sent(struct conn *conn, size_t bytes)
{
    conn->group->bytes_out += bytes;
    if (conn->group->busy_poll && !conn->internal)
        busy_poll_served(conn->group->busy_poll);
}

int conn_send(struct conn *conn, struct buf *bytes)
{
    uv_buf_t rest = uv_buf_init(bytes->data, (unsigned)bytes->len);
    int sent = uv_try_write(&conn->stream, &rest, 1);
    if (sent < 0 && sent != UV_EAGAIN)
        return conn_may_discard_output(conn, sent) ? 0 : sent;
    conn->group->writes++;
    conn_count_sent(conn, bytes->len);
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

static bool can_send_directly(const struct conn *conn)
{
    return conn->started && !conn->closing && !conn->writing && conn->out.len < DIRECT_BYTES_MIN &&
           !is_held_back(conn) && (!conn->link || (conn->link->established && !conn->plaintext.len));
}

/* Sends `out` and then `bytes`, as far as the socket accepts them. Returns how much of `bytes` it has sent. */
static size_t send_directly(struct conn *conn, struct bytes bytes)
{
    struct buf *out = &conn->out;
    const uv_buf_t pieces[] = {{out->data, out->len}, {(char *)(uintptr_t)bytes.data, bytes.len}};
    int rc = uv_try_write(&conn->stream, pieces, 2);
    size_t sent = rc > 0 ? (size_t)rc : 0; /* after an error, the flush fails too and closes the connection */
    conn->group->writes += sent > 0;
    conn_count_sent(conn, sent);
    size_t skipped = sent > out->len ? sent - out->len : 0;
    buf_consume(out, sent - skipped);
    return skipped;
}

int conn_append(struct conn *conn, struct bytes bytes)
{
    struct buf *out = &conn->out;
    if (bytes.len < DIRECT_BYTES_MIN || bytes.len > DIRECT_BYTES_MAX || !can_send_directly(conn))
        return buf_append(out, bytes.data, bytes.len);
    int rc = buf_reserve(out, bytes.len); /* nothing may fail once a part of the message is sent */
    if (rc < 0)
        return rc;
    size_t sent = conn->link ? conn_tls_send_directly(conn, bytes) : send_directly(conn, bytes);
    /* buf_append could run the liveness observer, which would send a heartbeat in the middle of the message */
    memcpy(out->data + out->len, bytes.data + sent, bytes.len - sent);
    out->len += bytes.len - sent;
    return 0;
}

static int send_out(struct conn *conn)
{
    CHECK(!conn->group->batching || conn->internal);
    if (conn->out.len > CONN_OUTPUT_BYTES_MAX)
        return KV_BUSY;
    if (conn->link) {
        conn->plaintext = conn->out;
        conn->out = (struct buf){0};
        return conn_tls_send(conn);
    }
    int rc = conn_send(conn, &conn->out);
    if (rc == 0 && !conn->writing)
        conn_recycle(&conn->group->spare, &conn->out);
    return rc;
}

void conn_notify_if_idle(struct conn *conn, const struct kv_request *request)
{
    struct buf message = {0};
    if (!conn->started || conn->closing || conn->writing || conn->out.len || conn->plaintext.len ||
        (conn->link && !conn->link->established) || encode_notification(&message, request) < 0)
        return;
    int rc;
    if (conn->link) {
        buf_close(&conn->plaintext);
        conn->plaintext = message;
        rc = conn_tls_send(conn);
    } else {
        rc = conn_send(conn, &message);
        buf_close(&message);
    }
    if (rc < 0)
        conn_close(conn, rc);
}

/* Sends the output that is not held back. */
static int send_ready(struct conn *conn, bool may_wait)
{
    int rc = conn->link && !conn->writing ? conn_tls_send(conn) : 0;
    if (rc < 0)
        return rc;
    if (conn->writing || (conn->link && !conn->link->established))
        return conn->out.len > CONN_OUTPUT_BYTES_MAX ? KV_BUSY : 0;
    if (conn->out.len > 0 && !is_held_back(conn) && !(may_wait && conn_can_send_together(conn)))
        return send_out(conn);
    if (conn->out.len > 0)
        dirty_add(conn);
    else if (conn->out.data)
        conn_recycle(&conn->group->spare, &conn->out);
    return 0;
}

/* Updates this connection's share of group->output_bytes. */
static void account_output(struct conn *conn)
{
    uint64_t pending = conn->closing ? 0 : conn_output_bytes(conn);
    conn->group->output_bytes += pending - conn->accounted_bytes;
    conn->accounted_bytes = pending;
}

static void pause_input(struct conn *conn)
{
    conn->paused = true;
    if (conn_wants_backlog(conn))
        conn_read_backlog(conn);
    else
        conn_read_stop(conn);
}

static void flush(struct conn *conn, bool may_wait)
{
    dirty_remove(conn);
    if (conn->closing || !conn->started)
        return;
    if (conn->group->batching && !conn->internal && conn->out.len > CONN_OUTPUT_PAUSE_BYTES) {
        end_batching(conn->group); /* this connection's buffer is full, so end the batch early */
        if (conn->closing)
            return;
    }
    int rc = send_ready(conn, may_wait);
    account_output(conn);
    if (rc == 0 && conn->group->output_bytes > conn->group->output_bytes_max)
        rc = KV_BUSY;
    if (rc < 0) {
        conn_close(conn, rc);
        return;
    }
    if (conn->closes_when_sent && !conn_has_output(conn)) {
        conn->closes_when_sent = false;
        conn_close(conn, conn->error);
        return;
    }
    if (!conn->never_pauses && (is_corked(conn) || must_pause(conn) || conn_has_excess_output(conn)))
        pause_input(conn);
    if ((can_resume(conn) || (conn->paused && is_corked(conn))) && !conn->dirty_link)
        dirty_add(conn);
}

void conn_flush(struct conn *conn) { flush(conn, false); }

void conn_flush_batch(struct conn *conn) { flush(conn, true); }

static void apply_pause(struct conn *conn, bool paused)
{
    if (paused)
        pause_input(conn);
    else
        conn_flush_soon(conn);
}

void conn_pause(struct conn *conn, bool paused)
{
    conn->paused_by_owner = paused;
    apply_pause(conn, paused);
}

void conn_pause_reader(struct conn *conn, bool paused)
{
    conn->paused_by_reader = paused;
    apply_pause(conn, paused);
}

void conn_pause_writer(struct conn *conn, bool paused)
{
    conn->paused_by_writer = paused;
    apply_pause(conn, paused);
}

void conn_yield(struct conn *conn) { pause_input(conn); }

/* --- closing --- */

void conn_close_when_sent(struct conn *conn, int error)
{
    if (conn->closing)
        return;
    conn->error = error;
    conn->closes_when_sent = true;
    conn_flush_soon(conn);
}

static int dup_socket(const struct conn *conn, struct conn *successor)
{
    uv_os_fd_t fd;
    int rc = uv_fileno(&conn->handle, &fd);
    if (rc < 0)
        return rc;
    int copy = fcntl(fd, F_DUPFD_CLOEXEC, 0);
    return copy < 0 ? -errno : conn_open(successor, copy);
}

int conn_transfer(struct conn *conn, struct conn *successor, struct buf *unread)
{
    CHECK(conn->paused_by_owner && !conn->in_batch && successor->handle.type == conn->handle.type);
    conn_flush(conn);
    int rc = conn->closing ? -ECONNRESET : conn_has_output(conn) ? KV_BUSY : 0;
    if (rc == 0)
        rc = buf_append(unread, conn->in.data, conn->in.len);
    if (rc == 0)
        rc = dup_socket(conn, successor);
    if (rc == 0) {
        successor->link = conn->link;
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
    buf_close(&conn->plaintext);
    conn->handler->on_close(conn, conn->error); /* the owner may free it */
    if (link)
        link->ops->free(link);
}

void conn_shutdown(struct conn *conn)
{
    uv_os_fd_t fd;
    if (conn->link) {
        conn_tls_shutdown(conn, 0);
        conn->link->wire.len = 0;
    }
    if (uv_fileno(&conn->handle, &fd) == 0)
        shutdown(fd, SHUT_WR);
}

void conn_close(struct conn *conn, int error)
{
    if (!conn->closing && error == 0) {
        end_batching(conn->group);
        conn_flush(conn); /* may close the connection with an error */
    }
    if (conn->closing)
        return;
    dirty_remove(conn);
    if (conn->client_hello.len)
        LIST_REMOVE(conn, handshake_link);
    buf_close(&conn->client_hello);
    if (conn->link)
        conn_tls_shutdown(conn, error);
    conn->closing = true;
    conn->error = error;
    account_output(conn);
    uv_close(&conn->handle, on_closed);
}
