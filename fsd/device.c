#include "fsd/device.h"

#include "fsd/host/mountinfo.h"
#include "fsd/host/mountpoint.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/os/signal_state.h"

#include <fcntl.h>
#include <limits.h>
#include <linux/fuse.h>
#include <signal.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/uio.h>
#include <sys/wait.h>
#include <unistd.h>

/* libfuse's last error message. libfuse passes it only to the log function, but the caller of fuse_session_mount needs
 * it. It is a global because the log function has no user data. */
static char fuse_last_error[512];

static void on_fuse_log(enum fuse_log_level level, const char *format, va_list args)
{
    char line[sizeof fuse_last_error];
    vsnprintf(line, sizeof line, format, args);
    line[strcspn(line, "\n")] = '\0';
    if (level == FUSE_LOG_DEBUG)
        log_debug("%s", line);
    else
        snprintf(fuse_last_error, sizeof fuse_last_error, "%s", line);
}

void device_set_limits(struct fuse_conn_info *conn)
{
    conn->max_write = DEVICE_IO_BYTES;
    conn->max_read = DEVICE_IO_BYTES;
    conn->max_background = DEVICE_BACKGROUND_MAX;
    conn->congestion_threshold = DEVICE_CONGESTED;
}

static ssize_t on_read(int fd, void *data, size_t len, void *user)
{
    (void)user;
    return read(fd, data, len);
}

/* Sends the reply to FUSE_INIT, with the flags added that libfuse does not support. */
static ssize_t write_init(const struct device *device, int fd, struct iovec *iov, int count)
{
    struct fuse_init_out reply;
    if (count != 2 || iov[1].iov_len < offsetof(struct fuse_init_out, max_background) || iov[1].iov_len > sizeof reply)
        return writev(fd, iov, count); /* an error reply */
    memcpy(&reply, iov[1].iov_base, iov[1].iov_len);
    kernel_complete_init(&device->kernel, &reply, kernel_request_timeout("default_request_timeout"));
    if (device->driver->has_parallel_dirops)
        reply.flags |= FUSE_PARALLEL_DIROPS; /* libfuse 3.14 accepts FUSE_CAP_PARALLEL_DIROPS, but does not send it */
    struct iovec patched[2] = {iov[0], {&reply, iov[1].iov_len}};
    return writev(fd, patched, 2);
}

ssize_t device_write(struct device *device, int fd, struct iovec *iov, int count)
{
    if (device->has_init_reply)
        return writev(fd, iov, count);
    device->has_init_reply = true;
    return write_init(device, fd, iov, count);
}

static void stop_polling(struct device *device)
{
    if (device->polling)
        uv_poll_stop(&device->poll);
    device->polling = false;
}

static void end(struct device *device, int error)
{
    if (device->ending)
        return;
    if (error)
        log_error("%s: FUSE device error: %s", device->mountpoint, error_text(error));
    device->ending = true;
    uv_timer_stop(&device->timer);
    device->on_end(device, error);
}

/* Reads and runs one request. Returns false if there was none, or the session has ended. */
static bool serve_one(struct device *device, int *ret_error)
{
    int len = fuse_session_receive_buf(device->session, &device->buffer);
    if (len > 0) {
        struct fuse_in_header *header = device->buffer.mem;
        if (header->opcode == FUSE_INIT)
            device->kernel = kernel_parse_init((const void *)(header + 1));
        if (device->driver->process)
            device->driver->process(device->fs, &device->buffer);
        else
            fuse_session_process_buf(device->session, &device->buffer);
    } else if (len != -EINTR && len != -EAGAIN) {
        *ret_error = len; /* 0 after an unmount */
    }
    return len > 0 || len == -EINTR;
}

/* Returns whether to try reading another request now. A single synchronous process never has a second request ready,
 * and the failed read(2) would be a quarter of the daemon's system calls. Several processes often do have one. So after
 * DEVICE_SINGLE_BATCHES batches of one request, only one batch in DEVICE_SINGLE_BATCHES tries a second read. */
static bool should_read_again(struct device *device)
{
    return device->single_batches < DEVICE_SINGLE_BATCHES || ++device->batches % DEVICE_SINGLE_BATCHES == 0;
}

static void serve_batch(struct device *device, int *ret_error)
{
    bool more = serve_one(device, ret_error) && should_read_again(device);
    if (!more)
        return;
    int served = 1;
    while (served < DEVICE_BATCH_MAX && serve_one(device, ret_error))
        served++;
    device->single_batches = served > 1 ? 0 : device->single_batches + 1;
}

/* `status` is ignored: if the device has failed, the following read returns the reason. */
static void on_poll(uv_poll_t *poll, int status, int events)
{
    (void)status;
    (void)events;
    struct device *device = poll->data;
    int error = -EAGAIN;
    if (device->on_batch)
        device->on_batch(device);
    serve_batch(device, &error);
    if (device->driver->end_batch)
        device->driver->end_batch(device->fs);
    if (error != -EAGAIN || fuse_session_exited(device->session)) {
        stop_polling(device);
        end(device, error == -EAGAIN ? 0 : error);
    } else if (device->has_init_reply && !device->ready) {
        device->ready = true;
        mountpoint_set_readahead(device->mountpoint, DEVICE_IO_BYTES / 1024);
        device->on_ready(device);
    }
}

static struct fuse_session *session_new(const struct device *device, const char *name, const struct options *options)
{
    static const char always[] = "noatime,subtype=kvfs,max_read=1048576";
    static_assert(DEVICE_IO_BYTES == 1048576, "must match max_read above");
    struct fuse_args args = FUSE_ARGS_INIT(0, NULL);
    struct fuse_session *session = NULL;
    struct fuse_lowlevel_ops ops = *device->driver->ops;
    char *fsname = NULL, *joined = NULL;
    ops.init = device->driver->init;
    if (asprintf(&fsname, "fsname=%s", name) >= 0 &&
        asprintf(&joined, "-o%s%s%s", device->driver->checks_permissions ? "" : "default_permissions,", always,
                 options->mount_options.data ? options->mount_options.data : "") >= 0) {
        char *escaped = NULL;
        if (fuse_opt_add_opt_escaped(&escaped, fsname) == 0 && fuse_opt_add_arg(&args, "kvfs") == 0 &&
            fuse_opt_add_arg(&args, joined) == 0 && fuse_opt_add_arg(&args, "-o") == 0 &&
            fuse_opt_add_arg(&args, escaped) == 0 && (!options->debug || fuse_opt_add_arg(&args, "-d") == 0))
            session = fuse_session_new(&args, &ops, sizeof ops, device->fs);
        free(escaped);
    }
    free(joined);
    free(fsname);
    fuse_opt_free_args(&args);
    return session;
}

static void on_signal(uv_signal_t *signal, int number)
{
    (void)number;
    struct device *device = signal->data;
    if (device->on_signal)
        device->on_signal(device);
    device_unmount(device);
}

static void start_signals(struct device *device, uv_loop_t *loop)
{
    static const int numbers[DEVICE_SIGNALS] = {SIGTERM, SIGINT, SIGHUP};
    for (int i = 0; i < DEVICE_SIGNALS; i++) {
        uv_signal_init(loop, &device->signals[i]);
        device->signals[i].data = device;
        if (!signal_is_ignored(numbers[i]))
            uv_signal_start(&device->signals[i], on_signal, numbers[i]);
    }
}

int device_mount(struct device *device, uv_loop_t *loop, const struct device_driver *driver, void *fs, const char *name,
                 const struct options *options, struct errmsg *errmsg)
{
    const struct fuse_custom_io io = {.writev = driver->writev, .read = on_read};
    const char *mountpoint = options->mountpoint;
    device->driver = driver;
    device->fs = fs;
    snprintf(device->mountpoint, sizeof device->mountpoint, "%s", mountpoint);
    fuse_set_log_func(on_fuse_log);
    device->session = session_new(device, name, options);
    if (!device->session || fuse_session_mount(device->session, mountpoint) != 0)
        goto err;
    (void)mountinfo_current_device(mountpoint, device->device_number, sizeof device->device_number);
    device->poll.data = device->timer.data = device;
    if (fuse_session_custom_io(device->session, &io, fuse_session_fd(device->session)) != 0 ||
        uv_timer_init(loop, &device->timer) != 0 ||
        uv_poll_init(loop, &device->poll, fuse_session_fd(device->session)) != 0)
        goto err_mount;
    CHECK(uv_poll_start(&device->poll, UV_READABLE, on_poll) == 0);
    device->polling = true;
    start_signals(device, loop);
    return 0;

err_mount:
    fuse_session_unmount(device->session);
err:
    errmsg_set(errmsg, -EIO, "cannot mount on %s: %s", mountpoint,
               fuse_last_error[0] ? fuse_last_error : "fusermount3 failed; see its message above");
    if (device->session)
        fuse_session_destroy(device->session);
    device->session = NULL;
    return -EIO;
}

/* Finds the mount by its device number, because another file system may be at the mount point by now. A non-root user
 * can unmount only through fusermount3. */
int device_unmount_main(const char *mountpoint, const char *number)
{
    char path[PATH_MAX];
    snprintf(path, sizeof path, "%s", mountpoint);
    if (number[0] && !mountinfo_current_path(number, path, sizeof path))
        return 0;
    if (umount2(path, MNT_DETACH) == 0)
        return 0;
    execlp("fusermount3", "fusermount3", "-u", "-q", "-z", "--", path, (char *)NULL);
    return 1;
}

static void on_unmount_timeout(uv_timer_t *timer)
{
    struct device *device = timer->data;
    log_warning("%s is still busy after the unmount; disconnecting the programs that use it", device->mountpoint);
    end(device, 0);
}

void device_unmount(struct device *device)
{
    if (device->ending || device->unmounter > 0)
        return;
    /* Avoid fork(2), which would copy the page tables of an embedded store and leave the device open in the child. */
    char *const argv[] = {DEVICE_UNMOUNT_NAME, device->mountpoint, device->device_number, NULL};
    if (posix_spawn(&device->unmounter, "/proc/self/exe", NULL, NULL, argv, environ) != 0)
        end(device, 0);
    else
        uv_timer_start(&device->timer, on_unmount_timeout, DEVICE_UNMOUNT_MS, 0);
}

/* Replaces the device's descriptor with a broken pipe. That closes the device, so the kernel fails all outstanding
 * requests. fuse_session_unmount, which frees the rest, then sees a dead connection and does not touch the mount point,
 * where another file system may be mounted by now. */
static void disconnect_device(struct device *device)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0)
        return;
    close(ends[0]);
    dup2(ends[1], fuse_session_fd(device->session));
    close(ends[1]);
}

void device_close(struct device *device)
{
    if (!device->session)
        return;
    device->polling = false;
    uv_close((uv_handle_t *)&device->poll, NULL);
    uv_close((uv_handle_t *)&device->timer, NULL);
    for (int i = 0; i < DEVICE_SIGNALS; i++)
        uv_close((uv_handle_t *)&device->signals[i], NULL);
    int status = 1;
    if (device->unmounter > 0 && waitpid(device->unmounter, &status, WNOHANG) == 0) {
        disconnect_device(device); /* the child is blocked until the device is closed */
        waitpid(device->unmounter, &status, 0);
    } else if (device->unmounter > 0 && status == 0) {
        disconnect_device(device);
    }
    fuse_session_exit(device->session);
    fuse_session_unmount(device->session);
}

void device_free(struct device *device)
{
    if (device->session)
        fuse_session_destroy(device->session);
    free(device->buffer.mem);
    device->session = NULL;
    device->buffer.mem = NULL;
}
