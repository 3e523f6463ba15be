/* Mounts the file system and serves the FUSE device from the libuv loop. When the device is readable, requests are read
 * and run in batches of at most DEVICE_BATCH_MAX, so that the connection to the server is not starved.
 *
 *   device_mount -> on_ready (FUSE_INIT is done) -> on_end (unmounted, or device error) -> device_close
 *
 * SIGTERM, SIGINT and SIGHUP start an unmount.
 *
 * The thread that serves the mount must not unmount it, because the kernel may first need it to write pages or forget
 * inodes. So a child process unmounts lazily while the loop keeps serving. Programs that keep the mount busy get
 * DEVICE_UNMOUNT_MS to finish. The connection is then closed, and all outstanding calls fail.
 */
#ifndef KV_FSD_DEVICE_H
#define KV_FSD_DEVICE_H

#include "fsd/host/kernel.h"
#include "fsd/options.h"

#ifndef FUSE_USE_VERSION
#define FUSE_USE_VERSION 312
#endif
#include <fuse_lowlevel.h>
#include <uv.h>

enum {
    DEVICE_BATCH_MAX = 64,
    DEVICE_SINGLE_BATCHES = 8,
    DEVICE_SIGNALS = 3,
    DEVICE_UNMOUNT_MS = 2000,
    DEVICE_IO_BYTES = 1 << 20,   /* the maximum size of a read or write, which is the kernel's own limit */
    DEVICE_BACKGROUND_MAX = 512, /* readahead and direct I/O requests in flight */
    DEVICE_CONGESTED = 48,       /* the kernel stops readahead with this many requests in flight */
};

/* The file system that a device serves. `fs` is the argument of device_mount, and also the result of
 * fuse_req_userdata. */
struct device_driver {
    const struct fuse_lowlevel_ops *ops;
    bool checks_permissions; /* otherwise the kernel does (default_permissions) */
    /* Otherwise the kernel serializes the lookups and listings of a directory, and no signal ends that wait. */
    bool has_parallel_dirops;
    /* Negotiates the FUSE features. Must call device_set_limits. */
    void (*init)(void *fs, struct fuse_conn_info *conn);
    /* Sends a reply or a notification with device_write. */
    ssize_t (*writev)(int fd, struct iovec *iov, int count, void *fs);
    void (*process)(void *fs, const struct fuse_buf *request); /* wraps fuse_session_process_buf; may be NULL */
    void (*end_batch)(void *fs);                               /* may be NULL */
};

struct device {
    const struct device_driver *driver;
    void *fs;
    char mountpoint[4096];
    char device_number[32]; /* such as "0:39"; empty if unknown */
    struct kernel_features kernel;
    uv_signal_t signals[DEVICE_SIGNALS];
    struct fuse_session *session;
    struct fuse_buf buffer; /* holds one request */
    uv_poll_t poll;
    uv_timer_t timer; /* limits the time that unmounting may take */
    bool polling;
    bool ending;                      /* on_end was called */
    bool has_init_reply;              /* the kernel's first request, FUSE_INIT, has had its reply */
    bool ready;                       /* on_ready was called */
    unsigned batches, single_batches; /* see should_read_again in device.c */
    pid_t unmounter;                  /* the child process that unmounts, or 0 */
    void (*on_ready)(struct device *device);
    /* Called before each batch of requests. May be NULL. */
    void (*on_batch)(struct device *device);
    /* Called before a signal starts the unmount. May be NULL. */
    void (*on_signal)(struct device *device);
    /* Called when the mount has ended. `error` is 0 after an unmount, and negative if the device failed. It is also 0
     * if unmounting has timed out, in which case requests are still served until device_close. */
    void (*on_end)(struct device *device, int error);
    void *user;
};

/* Mounts and starts to serve. `name` is the source that mount(8) shows. The caller sets on_ready, on_end and user
 * beforehand. On failure, sets `errmsg` and returns -EIO. */
int device_mount(struct device *device, uv_loop_t *loop, const struct device_driver *driver, void *fs, const char *name,
                 const struct options *options, struct errmsg *errmsg);

void device_set_limits(struct fuse_conn_info *conn);
ssize_t device_write(struct device *device, int fd, struct iovec *iov, int count);

/* Starts to unmount, and calls on_end when done. May be called more than once. */
void device_unmount(struct device *device);

#define DEVICE_UNMOUNT_NAME "kvunmount" /* the argv[0] by which main recognizes the child */

/* The main function of the child that unmounts. */
int device_unmount_main(const char *mountpoint, const char *number);

/* Stops serving, and unmounts if that has not happened yet. The FUSE session stays allocated until device_free, because
 * requests that wait for the store still refer to it. */
void device_close(struct device *device);
/* Call this after the loop has ended, because until then a worker (attr_barrier.h) may use the session. Accepts a
 * zeroed struct. */
void device_free(struct device *device);

#endif
