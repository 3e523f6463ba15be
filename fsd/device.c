#include "fsd/device.h"

#include "fsd/host/kernel.h"
#include "fsd/host/mountinfo.h"
#include "fsd/host/mountpoint.h"
#include "fsd/ops/ops.h"
#include "fsd/request/recalls.h"
#include "fsd/request/statx.h"
#include "fsd/request/trace_line.h"
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"

#include <fcntl.h>
#include <limits.h>
#include <linux/fuse.h>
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

/* Negotiates the FUSE features:
 *   ATOMIC_O_TRUNC   off: opens send no request, so the kernel must send a setattr to truncate
 *   HANDLE_KILLPRIV  set by kernel_complete_init, because libfuse does not pass it on
 *   AUTO_INVAL_DATA  on for a server, so that a changed mtime or size drops the cached pages; an embedded store
 *                    uses EXPLICIT_INVAL_DATA, which keeps the pages of the mount's own writes
 *   POSIX_ACL        on: the kernel enforces ACLs and the store keeps them. Needs DONT_MASK, because the umask does
 *                    not apply under a default ACL, and only the store can check for one (KV_OPT_UMASK)
 *   READDIRPLUS      on even before a server has replied, because the results are cacheable once there are leases
 *   EXPORT_SUPPORT   off for a subdirectory mount, which a forged file handle could escape
 *   splice           off: the data is in this process's memory anyway
 *   FLOCK, POSIX     on if other hosts may compete for locks; otherwise the kernel manages them
 */
static void on_init(void *user, struct fuse_conn_info *conn)
{
    struct fs *fs = user;
    conn->max_write = DEVICE_IO_BYTES;
    conn->max_read = DEVICE_IO_BYTES;
    conn->max_background = DEVICE_BACKGROUND_MAX;
    conn->congestion_threshold = DEVICE_CONGESTED;
    fs->direct_io.waiting_max = kernel_background_max(DEVICE_BACKGROUND_MAX) / 2;
    conn->want |=
        conn->capable & (FUSE_CAP_ASYNC_READ | FUSE_CAP_ASYNC_DIO | FUSE_CAP_PARALLEL_DIROPS | FUSE_CAP_CACHE_SYMLINKS |
                         FUSE_CAP_EXPORT_SUPPORT | FUSE_CAP_DONT_MASK | FUSE_CAP_POSIX_ACL);
    conn->want &= ~(unsigned)(FUSE_CAP_ATOMIC_O_TRUNC | FUSE_CAP_HANDLE_KILLPRIV | FUSE_CAP_AUTO_INVAL_DATA |
                              FUSE_CAP_SPLICE_READ | FUSE_CAP_SPLICE_WRITE | FUSE_CAP_SPLICE_MOVE |
                              FUSE_CAP_FLOCK_LOCKS | FUSE_CAP_POSIX_LOCKS);
    if (fs->subdir.len)
        conn->want &= ~(unsigned)FUSE_CAP_EXPORT_SUPPORT;
    if (fs->lock_release)
        conn->want |= conn->capable & (FUSE_CAP_FLOCK_LOCKS | FUSE_CAP_POSIX_LOCKS);
    unsigned caching = fs->backend->shared ? FUSE_CAP_AUTO_INVAL_DATA : FUSE_CAP_EXPLICIT_INVAL_DATA;
    conn->want |= conn->capable & (caching | FUSE_CAP_READDIRPLUS | FUSE_CAP_READDIRPLUS_AUTO);
}

static ssize_t on_read(int fd, void *data, size_t len, void *user)
{
    (void)user;
    return read(fd, data, len);
}

/* Sends the reply to FUSE_INIT, with the flags added that libfuse does not support. */
static ssize_t write_init(const struct fs *fs, int fd, struct iovec *iov, int count)
{
    struct fuse_init_out reply;
    if (count != 2 || iov[1].iov_len < offsetof(struct fuse_init_out, max_background) || iov[1].iov_len > sizeof reply)
        return writev(fd, iov, count); /* an error reply */
    memcpy(&reply, iov[1].iov_base, iov[1].iov_len);
    kernel_complete_init(&fs->kernel, &reply, kernel_request_timeout("default_request_timeout"));
    struct iovec patched[2] = {iov[0], {&reply, iov[1].iov_len}};
    return writev(fd, patched, 2);
}

static void begin_call(struct fs *fs, const struct fuse_in_header *header)
{
    bool is_for_store = !control_files_has_call(header);
    struct trace_call *trace = is_for_store && trace_is_active(&fs->trace) ? trace_line_describe(fs, header) : NULL;
    call_meter_begin(&fs->meter, header, is_for_store, trace, uv_hrtime());
}

/* Runs before the reply is sent, so that a call is in the counters and in the trace by the time that it returns. */
static void end_call(struct fs *fs, const struct iovec *reply, int count)
{
    struct call_result result;
    if (call_meter_end(&fs->meter, reply, count, uv_hrtime(), &result) && result.trace)
        trace_write(&fs->trace, &result);
}

/* Other threads call this too, but only for notifications, whose `unique` is 0. */
static ssize_t on_writev(int fd, struct iovec *iov, int count, void *user)
{
    struct fs *fs = user;
    struct device *device = fs->device;
    if (((const struct fuse_out_header *)iov[0].iov_base)->unique)
        end_call(fs, iov, count);
    if (device->has_init_reply) {
        ssize_t len = writev(fd, iov, count);
        if (len > 0)
            atomic_fetch_add_explicit(&fs->control.bytes_out, (size_t)len, memory_order_relaxed);
        return len;
    }
    device->has_init_reply = true;
    return write_init(fs, fd, iov, count);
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
    device->ending = true;
    uv_timer_stop(&device->timer);
    device->on_end(device, error);
}

/* libfuse 3.14 does not support FUSE_STATX and FUSE_TMPFILE. They have the layout of FUSE_GETATTR and FUSE_CREATE, so
 * they are passed to libfuse as those. */
static void translate(struct fs *fs, struct fuse_in_header *header)
{
    if (header->opcode == FUSE_INIT)
        fs->kernel = kernel_parse_init((const void *)(header + 1));
    fs->current.drops_setid = kernel_drops_setid(&fs->kernel, header);
    fs->current.wants_btime = header->opcode == STATX_OPCODE;
    fs->current.is_tmpfile = header->opcode == FUSE_TMPFILE;
    if (fs->current.wants_btime)
        header->opcode = FUSE_GETATTR;
    else if (fs->current.is_tmpfile)
        header->opcode = FUSE_CREATE;
}

/* Reads and runs one request. Returns false if there was none, or the session has ended. */
static bool serve_one(struct device *device, int *ret_error)
{
    int len = fuse_session_receive_buf(device->session, &device->buffer);
    if (len > 0) {
        struct fuse_in_header *header = device->buffer.mem;
        struct fuse_out_header no_reply = {.unique = header->unique};
        begin_call(device->fs, header);
        translate(device->fs, header);
        fuse_session_process_buf(device->session, &device->buffer);
        if (call_meter_needs_no_reply(&device->fs->meter))
            end_call(device->fs, &(struct iovec){&no_reply, sizeof no_reply}, 1);
        call_meter_defer(&device->fs->meter);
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
    fs_end_batch(device->fs);
    busy_poll_served(&device->fs->busy);
    if (error != -EAGAIN || fuse_session_exited(device->session)) {
        stop_polling(device);
        end(device, error == -EAGAIN ? 0 : error);
    } else if (device->has_init_reply && !device->ready) {
        device->ready = true;
        mountpoint_set_readahead(device->fs->mountpoint, DEVICE_IO_BYTES / 1024);
        device->on_ready(device);
    }
}

static struct fuse_session *session_new(struct fs *fs, const char *name, const char *options, bool debug)
{
    static const char always[] = "default_permissions,noatime,subtype=kvfs,max_read=1048576";
    static_assert(DEVICE_IO_BYTES == 1048576, "must match max_read above");
    struct fuse_args args = FUSE_ARGS_INIT(0, NULL);
    struct fuse_session *session = NULL;
    struct fuse_lowlevel_ops ops = fs_ops;
    char *fsname = NULL, *joined = NULL;
    ops.init = on_init;
    if (asprintf(&fsname, "fsname=%s", name) >= 0 && asprintf(&joined, "-o%s%s", always, options) >= 0) {
        char *escaped = NULL;
        if (fuse_opt_add_opt_escaped(&escaped, fsname) == 0 && fuse_opt_add_arg(&args, "kvfs") == 0 &&
            fuse_opt_add_arg(&args, joined) == 0 && fuse_opt_add_arg(&args, "-o") == 0 &&
            fuse_opt_add_arg(&args, escaped) == 0 && (!debug || fuse_opt_add_arg(&args, "-d") == 0))
            session = fuse_session_new(&args, &ops, sizeof ops, fs);
        free(escaped);
    }
    free(joined);
    free(fsname);
    fuse_opt_free_args(&args);
    return session;
}

int device_mount(struct device *device, uv_loop_t *loop, struct fs *fs, const char *mountpoint, const char *name,
                 const char *options, bool debug, struct errmsg *errmsg)
{
    static const struct fuse_custom_io io = {.writev = on_writev, .read = on_read};
    device->fs = fs;
    fs->device = device;
    snprintf(fs->mountpoint, sizeof fs->mountpoint, "%s", mountpoint);
    fuse_set_log_func(on_fuse_log);
    device->session = session_new(fs, name, options, debug);
    if (!device->session || fuse_session_mount(device->session, mountpoint) != 0)
        goto err;
    (void)mountinfo_current_device(mountpoint, fs->device_number, sizeof fs->device_number);
    fs->session = device->session;
    device->poll.data = device->timer.data = device;
    if (fuse_session_custom_io(device->session, &io, fuse_session_fd(device->session)) != 0 ||
        uv_timer_init(loop, &device->timer) != 0 ||
        uv_poll_init(loop, &device->poll, fuse_session_fd(device->session)) != 0)
        goto err_mount;
    CHECK(uv_poll_start(&device->poll, UV_READABLE, on_poll) == 0);
    device->polling = true;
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
    log_warning("%s is still busy after the unmount; disconnecting the programs that use it", device->fs->mountpoint);
    end(device, 0);
}

void device_unmount(struct device *device)
{
    if (device->ending || device->unmounter > 0)
        return;
    /* Avoid fork(2), which would copy the page tables of an embedded store and leave the device open in the child. */
    char *const argv[] = {DEVICE_UNMOUNT_NAME, device->fs->mountpoint, device->fs->device_number, NULL};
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
