#define FUSE_USE_VERSION 35
#include "fsd/mounter.h"

#include "fsd/fuse/kernel_init.h"
#include "fsd/host/kernel.h"
#include "fsd/host/proc_status.h"

#include <errno.h>
#include <fcntl.h>
#include <fuse_lowlevel.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

#define AUTO_UNMOUNT ",auto_unmount"

/* libfuse's last error message. libfuse passes it only to the log function, but the caller of fuse_session_mount needs
 * it. It is a global because the log function has no user data. */
static char last_error[512];

static void on_log(enum fuse_log_level level, const char *format, va_list args)
{
    if (level == FUSE_LOG_DEBUG)
        return;
    vsnprintf(last_error, sizeof last_error, format, args);
    last_error[strcspn(last_error, "\n")] = '\0';
}

const char *mounter_version(void) { return fuse_pkgversion(); }

/* A mount of Redis checks permissions itself, unless that takes the groups of callers that it may not see in /proc. */
bool mounter_uses_default_permissions(const struct options *options)
{
    const struct attr_view *view = &options->view;
    bool group_matters = view->has_umask && (view->umask >> 3 & 07) != (view->umask & 07);
    return !options->is_redis || (group_matters && !proc_status_sees_all());
}

/* Returns the argument of libfuse's -o, which the caller frees, or NULL if memory runs out. Like mount(8), kvfs omits
 * SELinux's options on a host without SELinux. */
static char *join_options(const struct options *options)
{
    const char *contexts = options->selinux_options.len && kernel_has_selinux() ? options->selinux_options.data : "";
    char *joined, *source;
    if (asprintf(&source, "fsname=%s", options->is_redis ? options->redis.url.text : options->store.text) < 0)
        return NULL;
    if (asprintf(&joined, "%snoatime,subtype=kvfs,max_read=%d%s%s%s",
                 mounter_uses_default_permissions(options) ? "default_permissions," : "", KERNEL_IO_BYTES,
                 options->mount_options.data ? options->mount_options.data : "", contexts,
                 options_kernel_flags(options) != options->mount_flags ? ",rw" : "") < 0)
        joined = NULL;
    /* fusermount3 would watch only the first daemon, so the keeper implements auto_unmount. */
    for (char *at; joined && !options->is_redis && (at = strstr(joined, AUTO_UNMOUNT));)
        memmove(at, at + strlen(AUTO_UNMOUNT), strlen(at + strlen(AUTO_UNMOUNT)) + 1);
    bool is_complete = joined && fuse_opt_add_opt_escaped(&joined, source) == 0;
    free(source);
    if (is_complete)
        return joined;
    free(joined);
    return NULL;
}

static struct fuse_session *session_new(const struct options *options)
{
    static const struct fuse_lowlevel_ops no_ops;
    char *joined = join_options(options), *argv[] = {"kvfs", "-o", joined, NULL};
    struct fuse_args args = FUSE_ARGS_INIT(3, argv);
    struct fuse_session *session = joined ? fuse_session_new(&args, &no_ops, sizeof no_ops, NULL) : NULL;
    fuse_opt_free_args(&args);
    free(joined);
    return session;
}

int mounter_mount(const struct options *options, struct errmsg *errmsg, struct fuse_session **ret_session, int *ret_fd)
{
    fuse_set_log_func(on_log);
    struct fuse_session *session = session_new(options);
    const char *reason = "out of memory";
    if (!session)
        goto err;
    reason = "fusermount3 failed; see its message above";
    if (fuse_session_mount(session, options->mountpoint) != 0)
        goto err_session;
    int fd = fcntl(fuse_session_fd(session), F_DUPFD_CLOEXEC, 0);
    if (fd < 0) {
        reason = strerror(errno);
        goto err_mount;
    }
    *ret_session = session;
    *ret_fd = fd;
    return 0;

err_mount:
    fuse_session_unmount(session);
err_session:
    fuse_session_destroy(session);
err:
    return errmsg_set(errmsg, -EIO, "cannot mount on %s: %s", options->mountpoint, last_error[0] ? last_error : reason);
}

void mounter_disconnect_fd(int fd)
{
    int ends[2];
    if (pipe2(ends, O_CLOEXEC) != 0)
        return;
    close(ends[0]);
    dup3(ends[1], fd, O_CLOEXEC);
    close(ends[1]);
}

void mounter_disconnect(struct fuse_session *session)
{
    if (session)
        mounter_disconnect_fd(fuse_session_fd(session));
}

void mounter_unmount(struct fuse_session *session)
{
    if (!session)
        return;
    fuse_session_unmount(session);
    fuse_session_destroy(session);
}
