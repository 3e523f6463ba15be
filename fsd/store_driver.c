#include "fsd/store_driver.h"

#include "fsd/ops/ops.h"
#include "fsd/request/recalls.h"
#include "fsd/request/statx.h"
#include "fsd/request/trace_line.h"

#include <stdio.h>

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
    device_set_limits(conn);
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
    bool is_init = !fs->device->has_init_reply;
    if (((const struct fuse_out_header *)iov[0].iov_base)->unique)
        end_call(fs, iov, count);
    ssize_t len = device_write(fs->device, fd, iov, count);
    if (len > 0 && !is_init)
        atomic_fetch_add_explicit(&fs->control.bytes_out, (size_t)len, memory_order_relaxed);
    return len;
}

/* libfuse 3.14 does not support FUSE_STATX and FUSE_TMPFILE. They have the layout of FUSE_GETATTR and FUSE_CREATE, so
 * they are passed to libfuse as those. */
static void translate(struct fs *fs, struct fuse_in_header *header)
{
    if (header->opcode == FUSE_INIT)
        fs->kernel = fs->device->kernel;
    fs->current.drops_setid = kernel_drops_setid(&fs->kernel, header);
    fs->current.wants_btime = header->opcode == STATX_OPCODE;
    fs->current.is_tmpfile = header->opcode == FUSE_TMPFILE;
    if (fs->current.wants_btime)
        header->opcode = FUSE_GETATTR;
    else if (fs->current.is_tmpfile)
        header->opcode = FUSE_CREATE;
}

static void process(void *user, const struct fuse_buf *request)
{
    struct fs *fs = user;
    struct fuse_in_header *header = request->mem;
    struct fuse_out_header no_reply = {.unique = header->unique};
    if (moved_dirs_defer(fs, header))
        return;
    begin_call(fs, header);
    translate(fs, header);
    fuse_session_process_buf(fs->session, request);
    if (call_meter_needs_no_reply(&fs->meter))
        end_call(fs, &(struct iovec){&no_reply, sizeof no_reply}, 1);
    call_meter_defer(&fs->meter);
}

static void resume(struct fs *fs, struct fuse_in_header *request)
{
    if (fs->device->polling)
        process(fs, &(struct fuse_buf){.size = request->len, .mem = request});
}

static void end_batch(void *user)
{
    struct fs *fs = user;
    fs_end_batch(fs);
    busy_poll_served(&fs->busy);
}

int store_driver_mount(struct device *device, uv_loop_t *loop, struct fs *fs, const struct options *options,
                       struct errmsg *errmsg)
{
    static const struct device_driver driver = {
        .ops = &fs_ops, .init = on_init, .writev = on_writev, .process = process, .end_batch = end_batch};
    int rc = device_mount(device, loop, &driver, fs, options->store.text, options, errmsg);
    fs->device = device;
    fs->moved_dirs.resume = resume;
    fs->session = device->session;
    snprintf(fs->mountpoint, sizeof fs->mountpoint, "%s", device->mountpoint);
    snprintf(fs->device_number, sizeof fs->device_number, "%s", device->device_number);
    return rc;
}
