#include "fsd/preflight.h"

#include "fsd/host/kernel.h"
#include "fsd/host/mountinfo.h"
#include "fsd/host/mountpoint.h"
#include "fsd/host/passed_device.h"
#include "kvcore/base/log.h"
#include "kvcore/base/string_list.h"

#include <errno.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/mount.h>
#include <sys/stat.h>

/* Returns whether the mount point is the embedded store's own data directory. A passed device is already mounted, and
 * stat(2) would wait for this process. */
static bool hides_data_directory(const struct options *options)
{
    struct stat dir, mountpoint;
    if (options->is_redis || options->store.kind != ADDRESS_DIRECTORY)
        return false;
    if (options->passed_fd)
        return mountpoint_contains(options->mountpoint, options->store.path, NULL);
    return stat(options->store.path, &dir) == 0 && stat(options->mountpoint, &mountpoint) == 0 &&
           dir.st_dev == mountpoint.st_dev && dir.st_ino == mountpoint.st_ino;
}

/* Programs see two mounts of one store as two file systems, and cannot detect that two paths are the same file. */
static void warn_of_another_mount(const struct options *options)
{
    const char *store = options->store.text;
    char path[PATH_MAX];
    if (options->is_redis || options->store.kind == ADDRESS_DIRECTORY || !options->mountpoint[0] ||
        !mountinfo_search(mountinfo_find_store, store, path, sizeof path) || strcmp(path, options->mountpoint) == 0)
        return;
    if (options->store.login.user[0])
        log_warning("%s is already mounted at %s, wholly or in part: cp and mv of a file that both show can lose it",
                    store, path);
    else if (mountinfo_search(mountinfo_find_root, store, path, sizeof path))
        log_warning("%s is already mounted at %s: cp and mv between the two can lose files; unmount this one and run "
                    "instead: mount --bind %s%s %s",
                    store, path, options->mount_flags & MS_RDONLY ? "-o ro " : "", path, options->mountpoint);
    else
        log_warning(
            "a directory of %s is already mounted at %s: cp and mv between the two can lose files; use only one mount",
            store, path);
}

/* With a request timeout, the kernel aborts a mount that is only waiting for its server or for a lock. */
static void warn_of_request_timeout(const struct options *options)
{
    unsigned limit_s = kernel_request_timeout("max_request_timeout");
    if (limit_s && (options->is_redis || options->store.kind != ADDRESS_DIRECTORY))
        log_warning("the kernel aborts this mount if a request takes longer than %u s, for example while the server is "
                    "down or a program waits for a lock; to prevent that, run: sysctl fs.fuse.max_request_timeout=0",
                    limit_s);
}

static void warn_of_unknown_mountpoint(const struct options *options)
{
    if (!options->mountpoint[0] && !options->is_redis)
        log_warning("cannot find the mount point of /dev/fd/%d, so a full store may evict open files; make the mount "
                    "visible to kvfs, and name it with -o mountpoint=DIR",
                    options->passed_fd);
}

static bool is_switch_value(const char *text)
{
    static const char *const values[] = {"yes", "no", "on", "off", "true", "false", "1", "0", "all", "none"};
    for (size_t i = 0; i < sizeof values / sizeof values[0]; i++)
        if (strcasecmp(text, values[i]) == 0)
            return true;
    return false;
}

/* These are no errors, because a key can have such a name. */
static void warn_of_unlikely_notify_paths(const struct options *options)
{
    for (const char *path = NULL; (path = string_list_next(buf_bytes(&options->notify), path));) {
        size_t literal_len = strcspn(path, "*?[{");
        const char *slash = memrchr(path, '/', literal_len);
        if (is_switch_value(path))
            log_warning("notify=%s raises events only for a file or directory named '%s'; for the whole mount, use "
                        "notify=/, and for no events, omit the option",
                        path, path);
        else if (path[literal_len])
            log_warning("notify=%s is taken literally, not as a pattern; for everything in that directory, use "
                        "notify=%.*s",
                        path, slash ? (int)(slash - path) : 1, slash ? path : "/");
    }
}

/* The checks of the mount point wait for such a mount. */
static void warn_of_unresponsive_mount(const char *path)
{
    char given[PATH_MAX], real[PATH_MAX], device[32];
    snprintf(given, sizeof given, "%s", path);
    for (size_t len = strlen(given); len > 1 && given[len - 1] == '/'; len--)
        given[len - 1] = '\0'; /* realpath(3) would wait for the daemon */
    if (realpath(given, real) && mountinfo_search(mountinfo_find_device, real, device, sizeof device) &&
        mountpoint_probe(real) == -ETIMEDOUT)
        log_warning("%s: waiting for the existing mount, which does not respond; if kvfs --keeper holds it, mount with "
                    "-o keeper=SOCKET",
                    real);
}

/* A line of fstab mounts over local files, as with NFS. Otherwise one early write would prevent the mount at every
 * later boot, and programs would use the local disk. A typed kvfs command needs the option nonempty, because its mount
 * point may be a mistake. */
static bool accept_local_files(struct options *options)
{
    char real[PATH_MAX];
    if (!realpath(options->mountpoint, real))
        return false;
    /* mount.fuse3 runs kvfs under its own name, so only fstab tells that call from a typed command. */
    if (!options->from_mount && !mountpoint_has_fuse_line(real))
        return options->nonempty;
    mountpoint_list_entries(real, options->hidden_names, sizeof options->hidden_names);
    return true;
}

static int check_mountpoint(struct options *options, struct errmsg *errmsg)
{
    char *path = options->mountpoint;
    if (options->passed_fd) {
        int rc = passed_device_accept(options->passed_fd, errmsg);
        return rc < 0 ? rc : passed_device_locate(options->passed_fd, path, sizeof options->mountpoint, errmsg);
    }
    warn_of_unresponsive_mount(path);
    if (!options->fake && mountpoint_detach_dead(path))
        log_warning("%s: unmounted a dead kvfs mount; restart the programs that still use it", path);
    int rc = mountpoint_check(path, false, path, sizeof options->mountpoint, errmsg);
    if (rc == -ENOTEMPTY && accept_local_files(options))
        rc = mountpoint_check(path, true, path, sizeof options->mountpoint, errmsg);
    return rc;
}

int preflight_check(struct options *options, struct errmsg *errmsg)
{
    int rc = check_mountpoint(options, errmsg);
    if (rc < 0 || !hides_data_directory(options))
        return rc;
    return errmsg_set(errmsg, -EINVAL,
                      "%s is the data directory, or contains it: the mount would hide the store's own files; choose "
                      "another mount point",
                      options->mountpoint);
}

void preflight_warn_of_hidden_files(const struct options *options)
{
    if (options->hidden_names[0])
        log_warning("%s: the mount hides local files, which are not in the store: %s; unmount to move or remove them",
                    options->mountpoint, options->hidden_names);
}

void preflight_warn(const struct options *options)
{
    preflight_warn_of_hidden_files(options);
    warn_of_another_mount(options);
    warn_of_request_timeout(options);
    warn_of_unknown_mountpoint(options);
    warn_of_unlikely_notify_paths(options);
}
