/* Mounts the file system and serves the FUSE device from the libuv loop. When the device is readable, requests are read
 * and run in batches of at most DEVICE_BATCH_MAX, so that the connection to the server is not starved.
 *
 *   device_mount -> on_ready (FUSE_INIT is done) -> on_end (unmounted, or device error) -> device_close
 *
 * The thread that serves the mount must not unmount it, because the kernel may first need it to write pages or forget
 * inodes. So a child process unmounts lazily while the loop keeps serving. Programs that keep the mount busy get
 * DEVICE_UNMOUNT_MS to finish. The connection is then closed, and all outstanding calls fail.
 */
#ifndef KV_FSD_DEVICE_H
#define KV_FSD_DEVICE_H

#include "fsd/request/fs.h"
#include "kvcore/base/errmsg.h"

enum {
    DEVICE_BATCH_MAX = 64,
    DEVICE_SINGLE_BATCHES = 8,
    DEVICE_UNMOUNT_MS = 2000,
    DEVICE_IO_BYTES = 1 << 20,   /* the maximum size of a read or write, which is the kernel's own limit */
    DEVICE_BACKGROUND_MAX = 512, /* readahead and direct I/O requests in flight */
    DEVICE_CONGESTED = 48,       /* the kernel stops readahead with this many requests in flight */
};

struct device {
    struct fs *fs;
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
    /* Called when the mount has ended. `error` is 0 after an unmount, and negative if the device failed. It is also 0
     * if unmounting has timed out, in which case requests are still served until device_close. */
    void (*on_end)(struct device *device, int error);
    void *user;
};

/* Mounts and starts to serve. `name` is the source that mount(8) shows. `options` are libfuse options, each preceded by
 * a comma. The caller sets on_ready, on_end and user beforehand. On failure, sets `errmsg` and returns -EIO. */
int device_mount(struct device *device, uv_loop_t *loop, struct fs *fs, const char *mountpoint, const char *name,
                 const char *options, bool debug, struct errmsg *errmsg);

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
