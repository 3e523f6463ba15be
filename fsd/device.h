/* Mounts the file system and serves the FUSE device from the libuv loop. When the device is readable, requests are read
 * and run in batches of at most DEVICE_BATCH_MAX, so that the connection to the server is not starved.
 *
 *   device_mount -> on_ready (FUSE_INIT is done) -> on_end (unmounted, or device error) -> device_close
 *
 * While the file system is full (is_full), no request is read, so callers wait in the kernel. Interrupts stay unread
 * too. The device therefore looks for signals itself, so that a program whose request has been read can be killed.
 *
 * SIGTERM, SIGINT and SIGHUP start an unmount. A device that another program has mounted is only closed.
 *
 * The thread that serves the mount must not unmount it, because the kernel may first need it to write pages or forget
 * inodes. So a child process unmounts lazily while the loop keeps serving. Programs that keep the mount busy get
 * DEVICE_UNMOUNT_MS to finish. The connection is then closed, and all outstanding calls fail.
 */
#ifndef KV_FSD_DEVICE_H
#define KV_FSD_DEVICE_H

#include "fsd/fuse/kernel_conn.h"
#include "fsd/options.h"

#include <uv.h>

enum {
    DEVICE_BATCH_MAX = 64,
    DEVICE_BATCHED_BYTES_MAX = 64 << 10, /* a longer request ends its batch */
    DEVICE_SINGLE_BATCHES = 8,
    DEVICE_SIGNALS = 3,
    DEVICE_UNMOUNT_MS = 2000,
    DEVICE_FULL_CHECK_MS = 10,
    DEVICE_FULL_WARNING_MS = 60000,
    DEVICE_SIGNAL_CHECK_MS = 1000,
};

struct device {
    struct kernel_conn conn;
    char mountpoint[4096];
    char device_number[32]; /* such as "0:39"; empty if unknown */
    uv_signal_t signals[DEVICE_SIGNALS];
    struct fuse_session *session; /* NULL unless this process has mounted the device */
    int inherited_fd;             /* the device of a predecessor, or 0; set it and device_number before device_mount */
    void *shared_buffer;          /* borrowed for `message`; NULL to allocate that */
    bool is_passed;               /* another program has mounted the device */
    bool is_paused;               /* no requests are read */
    struct fuse_in_header *message; /* the buffer for one request; NULL unless device_mount has succeeded */
    uv_poll_t poll;
    uv_timer_t timer;                 /* limits the time that unmounting may take */
    uv_timer_t full_timer;            /* active while no requests are read because of is_full */
    uint64_t full_warning_ms;         /* when that may be logged again, in loop time */
    uint64_t signal_check_ms;         /* when that timer next looks for signals, in loop time */
    bool ending;                      /* on_end was called */
    bool ready;                       /* on_ready was called */
    unsigned batches, single_batches; /* see should_read_again in device.c */
    pid_t unmounter;                  /* the child process that unmounts, or 0 */
    void (*on_ready)(struct device *device);
    /* Called before and after each batch of requests. May be NULL. */
    void (*on_batch)(struct device *device);
    void (*on_batch_end)(struct device *device);
    /* Returns whether the file system can take no further request now. May be NULL. */
    bool (*is_full)(const struct device *device);
    /* Returns whether the signal should start the unmount. May be NULL. */
    bool (*on_signal)(struct device *device, int number);
    /* Called when the mount has ended. `error` is 0 after an unmount, and negative if the device failed. It is also 0
     * if unmounting has timed out, in which case requests are still served until device_close. */
    void (*on_end)(struct device *device, int error);
    void *user;
};

/* Mounts and starts to serve. The caller sets conn.driver, conn.fs, on_ready, on_end and user beforehand. On failure,
 * sets `errmsg` and returns a negative errno. */
int device_mount(struct device *device, uv_loop_t *loop, const struct options *options, struct errmsg *errmsg);

void device_pause(struct device *device, bool is_paused);
/* Acts as if the process had received the signal. */
void device_signal(struct device *device, int number);

#define DEVICE_UNMOUNT_NAME "kvunmount" /* the argv[0] by which main recognizes the child */

/* The main function of the child that unmounts. */
int device_unmount_main(const char *mountpoint, const char *number);

/* Stops serving, and unmounts if that has not happened yet. Requests in progress fail, and their replies are
 * discarded. */
void device_close(struct device *device);
/* Call this after the loop has ended, because until then a worker (attr_barrier.h) may use the connection. Accepts
 * a zeroed struct. */
void device_free(struct device *device);

#endif
