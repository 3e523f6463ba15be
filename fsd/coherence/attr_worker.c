#include "fsd/coherence/attr_worker.h"

#include "fsd/cache/lookup_counts.h"
#include "fsd/fuse/kernel_notify.h"
#include "fsd/host/inode_probe.h"
#include "kvcore/base/check.h"

#include <errno.h>
#include <unistd.h>

/* The kernel discards every fetch while a truncation is at the store, which may last a whole outage. */
enum { FETCHES_WITHOUT_PAUSE = 8, SHORT_PAUSES = 200, LONG_PAUSE_US = 5000 };

void attr_worker_init(struct attr_worker *worker, const char *mountpoint, const char *device_number)
{
    worker->mountpoint = mountpoint;
    worker->device_number = device_number;
    worker->fd = -1;
    CHECK(uv_mutex_init(&worker->mutex) == 0);
}

static void set_fd(struct attr_worker *worker, int fd)
{
    uv_mutex_lock(&worker->mutex);
    worker->fd = fd;
    uv_mutex_unlock(&worker->mutex);
}

bool attr_worker_peek(struct attr_worker *worker, struct stat *ret_attr)
{
    uv_mutex_lock(&worker->mutex);
    bool is_read = worker->fd >= 0 && inode_probe_peek(worker->fd, ret_attr) == 0;
    uv_mutex_unlock(&worker->mutex);
    return is_read;
}

static int open_inode(struct attr_worker *worker)
{
    if (!worker->is_recognized)
        inode_probe_announce();
    if (!worker->is_recognized)
        return -ESRCH;
    int fd = inode_probe_open_handle(ino_of_id(worker->id));
    if (fd >= 0 || !worker->path[0])
        return fd;
    worker->alias_dir = 0;
    fd = inode_probe_open_path(worker->path, worker->id);
    if (worker->alias_dir) /* a cached dentry would pin the inode */
        kernel_notify_entry(worker->conn, worker->alias_dir, strrchr(worker->path, '/') + 1, false);
    return fd;
}

/* The page that a write may keep locked comes last. */
static void drop_contents(struct attr_worker *worker)
{
    uint64_t ino = ino_of_id(worker->id);
    int64_t start = worker->parts == INODE_LATER_PAGES ? (int64_t)worker->drop_start : 0, length = 0;
    if (worker->write_end) {
        length = getpagesize();
        start = (int64_t)(worker->write_end - 1) / length * length;
        kernel_notify_inode(worker->conn, ino, start + length, 0);
        if (start)
            kernel_notify_inode(worker->conn, ino, 0, start);
        worker->is_at_last_page = true;
    }
    kernel_notify_inode(worker->conn, ino, start, length);
}

/* Runs the steps that the stale parts need. Returns an error only if one before the fetches fails. */
static int repair(struct attr_worker *worker)
{
    int fd = open_inode(worker);
    if (fd < 0)
        return fd;

    int rc = worker->parts & INODE_DIRTY ? inode_probe_write_back(fd) : 0;
    set_fd(worker, fd);

    /* The lock is free only after the last unchecked reply has been applied, which could undo the repair. The pages go
     * before the fetch, because a new size beside old pages would expose their null bytes. */
    if (rc == 0 && worker->parts & INODE_REPLY)
        rc = inode_probe_await_lock(fd);
    if (rc == 0 && worker->parts & INODE_CONTENTS)
        drop_contents(worker);

    /* The kernel may discard any reply. The event loop fails a fetch when it has no more use for this worker. */
    for (unsigned fetches = 0; rc == 0 && inode_probe_fetch(fd) == 0; fetches++)
        if (fetches >= FETCHES_WITHOUT_PAUSE)
            usleep(fetches < SHORT_PAUSES ? INODE_PROBE_PAUSE_US : LONG_PAUSE_US);

    set_fd(worker, -1);
    inode_probe_close(fd);
    return rc;
}

int attr_worker_run(struct attr_worker *worker)
{
    worker->thread = gettid();
    int rc = worker->only_drops ? 0 : inode_probe_enter(worker->mountpoint, worker->device_number);
    if (rc == 0 && !worker->only_drops) {
        rc = repair(worker);
        inode_probe_leave();
    }
    if (worker->only_drops || (rc < 0 && worker->parts == INODE_CONTENTS))
        drop_contents(worker);
    worker->thread = 0;
    return rc;
}
