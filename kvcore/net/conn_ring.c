/* conn.c calls this file only through group->send_together, so programs without a ring do not load liburing. */
#include "kvcore/net/conn_ring.h"

#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/net/conn_internal.h"

#include <liburing.h>
#include <stdlib.h>

#ifndef IORING_FEAT_NATIVE_WORKERS /* missing from old versions of liburing */
#define IORING_FEAT_NATIVE_WORKERS (1U << 9)
#endif

enum { RING_ENTRIES = 64 };

static void complete_send(struct conn *conn, int result)
{
    if (result > 0) {
        conn_count_sent(conn, (size_t)result);
        buf_consume(&conn->out, (size_t)result);
    } else if (conn_may_discard_output(conn, result)) {
        buf_consume(&conn->out, conn->out.len);
    } else if (result < 0 && result != -EAGAIN && result != -EINTR) {
        conn_close(conn, result);
    }
}

/* Sends in reverse order, because the dirty list starts with the connection that has waited least. */
static void submit(struct conn_group *group, struct conn **conns, int count)
{
    for (int i = count - 1; i >= 0; i--) {
        struct io_uring_sqe *entry = io_uring_get_sqe(group->ring);
        uv_os_fd_t fd;
        CHECK(entry && uv_fileno(&conns[i]->handle, &fd) == 0);
        io_uring_prep_send(entry, fd, conns[i]->out.data, conns[i]->out.len, MSG_DONTWAIT | MSG_NOSIGNAL);
        io_uring_sqe_set_data(entry, conns[i]);
    }
    int submitted = io_uring_submit(group->ring);
    group->writes += submitted > 0;
    for (int i = 0; i < submitted; i++) {
        struct io_uring_cqe *completion;
        int rc;
        while ((rc = io_uring_wait_cqe(group->ring, &completion)) == -EINTR)
            continue;
        CHECK(rc == 0);
        complete_send(io_uring_cqe_get_data(completion), completion->res);
        io_uring_cqe_seen(group->ring, completion);
    }
    if (submitted == count)
        return;
    /* The remaining entries cannot be withdrawn, and their buffers are about to be freed. */
    log_warning("io_uring failed (%s); sending replies separately from now on",
                error_text(submitted < 0 ? submitted : -EAGAIN));
    conn_ring_close(group);
}

static void send_together(struct conn_group *group, struct conn *next)
{
    while (next && group->ring) {
        struct conn *conns[RING_ENTRIES];
        int count = 0;
        for (; next && count < RING_ENTRIES; next = next->dirty_next)
            if (conn_can_send_together(next))
                conns[count++] = next;
        if (count > 1) /* for one connection, write(2) is faster */
            submit(group, conns, count);
    }
}

int conn_ring_open(struct conn_group *group)
{
    struct io_uring *ring = malloc(sizeof *ring);
    if (!ring)
        return -ENOMEM;
    struct io_uring_params params = {0};
    int rc = io_uring_queue_init_params(RING_ENTRIES, ring, &params);
    if (rc < 0) {
        free(ring);
        return rc;
    }
    group->ring = ring;
    /* This flag identifies Linux 5.12 and later. Early versions of io_uring lack sends or pass them to threads. */
    if (!(params.features & IORING_FEAT_NATIVE_WORKERS)) {
        conn_ring_close(group);
        return -ENOSYS;
    }
    group->send_together = send_together;
    return 0;
}

void conn_ring_close(struct conn_group *group)
{
    if (group->ring)
        io_uring_queue_exit(group->ring);
    free(group->ring);
    group->ring = NULL;
    group->send_together = NULL;
}
