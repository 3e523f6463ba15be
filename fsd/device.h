/* The FUSE device, served from the libuv loop: whenever it is readable, requests are read and run until there are none,
 * at most DEVICE_BATCH_MAX at a time so that the connection to the server gets its turn.
 *
 *   device_mount -> on_ready (the kernel has begun) -> on_end (unmounted, or broken) -> device_close
 *
 * Unmounting from inside must not be done by the thread that serves the mount: the kernel may want pages written or
 * inodes forgotten first. So a child process unmounts, lazily, while the loop goes on serving. Programs that keep the
 * mount busy have DEVICE_UNMOUNT_MS to finish. Then the connection is cut, and every call that still waits on it fails.
 */
#ifndef KV_FSD_DEVICE_H
#define KV_FSD_DEVICE_H

#include "fsd/request/fs.h"
#include "kvcore/base/errmsg.h"

enum {
    DEVICE_BATCH_MAX = 64,
    DEVICE_SINGLE_BATCHES = 8,
    DEVICE_UNMOUNT_MS = 2000,
    DEVICE_IO_BYTES = 1 << 20,   /* of one read or write; the kernel's own limit */
    DEVICE_BACKGROUND_MAX = 512, /* reads ahead and direct I/O under way at once */
    DEVICE_CONGESTED = 48,       /* with so many under way the kernel reads no further ahead */
};

struct device {
    struct fs *fs;
    struct fuse_session *session;
    struct fuse_buf buffer; /* holds one request */
    uv_poll_t poll;
    uv_timer_t timer; /* limits the time that unmounting may take */
    bool polling;
    bool ending;                      /* on_end was called */
    bool has_init_reply;              /* the kernel's first request, INIT, has its answer */
    bool ready;                       /* on_ready was called */
    unsigned batches, single_batches; /* see tries_again in device.c */
    pid_t unmounter;                  /* the child that unmounts; 0: none yet */
    void (*on_ready)(struct device *device);
    /* A turn of requests is about to be served; may be NULL. */
    void (*on_batch)(struct device *device);
    /* The mount has ended: error is 0 after an unmount, else the device broke. Also 0 when unmounting has taken too
     * long; then requests are still served until device_close. */
    void (*on_end)(struct device *device, int error);
    void *user;
};

/* Mounts and begins to serve. `name` is what mount(8) shows as the source; `options` are for libfuse, each with a comma
 * before it. on_ready, on_end and user are set by the caller. -EIO with a sentence in `errmsg`. */
int device_mount(struct device *device, uv_loop_t *loop, struct fs *fs, const char *mountpoint, const char *name,
                 const char *options, bool debug, struct errmsg *errmsg);

/* Begins to unmount; on_end follows. May be called again. */
void device_unmount(struct device *device);

#define DEVICE_UNMOUNT_NAME "kvunmount" /* the child's name, by which main knows what it is to be */

/* The main function of the child that unmounts. */
int device_unmount_main(const char *mountpoint, const char *number);

/* Stops serving; unmounts what still is mounted. The session lives on until device_free, since requests that wait for
 * the store still have it. */
void device_close(struct device *device);
/* Call it after the loop has ended: until then a thread of attr_barrier.h may use the session. Accepts a zeroed
 * struct. */
void device_free(struct device *device);

#endif
