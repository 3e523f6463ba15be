#include "fsd/fuse/kernel_conn.h"

#include <errno.h>
#include <poll.h>
#include <stdlib.h>

void kernel_conn_close(struct kernel_conn *conn)
{
    for (struct kernel_request *req = LIST_FIRST(&conn->pending), *next; req; req = next) {
        next = LIST_NEXT(req, link);
        kernel_request_free(req);
    }
}

/* The device accepts a message whole or not at all. */
int kernel_conn_write(struct kernel_conn *conn, const struct iovec *parts, int count)
{
    conn->writers++;
    int rc = writev(conn->fd, parts, count) < 0 ? -errno : 0;
    conn->writers--;
    return rc;
}

bool kernel_conn_poll(const struct kernel_conn *conn)
{
    return poll(&(struct pollfd){.fd = conn->fd, .events = POLLIN}, 1, 0) != 0;
}

int kernel_conn_send(struct kernel_conn *conn, const struct iovec *parts, int count)
{
    struct fuse_out_header *header = parts[0].iov_base;
    header->len = 0;
    for (int i = 0; i < count; i++)
        header->len += (uint32_t)parts[i].iov_len;
    int rc = conn->send(conn, parts, count);
    if (rc == 0)
        atomic_fetch_add_explicit(&conn->bytes_out, header->len, memory_order_relaxed);
    return rc;
}

void kernel_conn_reject(struct kernel_conn *conn, uint64_t unique, int error)
{
    struct fuse_out_header reply = {.error = -error, .unique = unique};
    kernel_conn_send(conn, &(struct iovec){&reply, sizeof reply}, 1);
}

/* The kernel interrupts only requests that have been read, and one thread reads them all. So an interrupt never
 * precedes its request. */
void kernel_conn_interrupt(struct kernel_conn *conn, uint64_t unique)
{
    struct kernel_request *req = LIST_FIRST(&conn->pending);
    while (req && req->unique != unique)
        req = LIST_NEXT(req, link);
    if (!req)
        return;
    req->is_interrupted = true;
    if (req->on_interrupt)
        req->on_interrupt(req->user);
}

bool kernel_conn_has_page_io(const struct kernel_conn *conn, uint64_t ino, bool or_read)
{
    const struct kernel_request *req;
    LIST_FOREACH(req, &conn->pending, link)
        if (req->ino == ino && (req->opcode == FUSE_WRITE ? !req->fh : or_read && req->opcode == FUSE_READ))
            return true;
    return false;
}

struct kernel_request *kernel_request_new(const struct kernel_request *fields)
{
    struct kernel_request *req = malloc(sizeof *req);
    if (!req)
        return NULL;
    *req = *fields;
    LIST_INSERT_HEAD(&req->conn->pending, req, link);
    return req;
}

void kernel_request_free(struct kernel_request *req)
{
    LIST_REMOVE(req, link);
    free(req);
}

void kernel_request_set_interrupt(struct kernel_request *req, void (*on_interrupt)(void *user), void *user)
{
    req->on_interrupt = on_interrupt;
    req->user = user;
    if (on_interrupt && req->is_interrupted)
        on_interrupt(user);
}
