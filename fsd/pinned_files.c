#include "fsd/pinned_files.h"

#include "fsd/host/mountpoint.h"

#include <errno.h>
#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <sys/mman.h>

#define FD_PREFIX "/proc/self/fd/"

struct file {
    const char *description;
    size_t offset, bytes;
};

static const struct file files[] = {
    {"certificate", OPTION_FIELD(tls.cert)},
    {"key", OPTION_FIELD(tls.key)},
    {"CA file", OPTION_FIELD(tls.ca)},
    {"store's path", OPTION_FIELD(store.path)},
    {0},
};

/* Returns the file's path if it leads through the mount point, or NULL. */
static char *find_hidden_path(struct options *options, const struct file *file, char *ret_rest)
{
    char *path = (char *)options + file->offset;
    bool is_key = path == options->store.path && options->store.kind == ADDRESS_TCP; /* a subdirectory of the store */
    bool is_pinned = strncmp(path, FD_PREFIX, strlen(FD_PREFIX)) == 0;
    return !is_key && !is_pinned && mountpoint_contains(options->mountpoint, path, ret_rest) ? path : NULL;
}

static int pin_hidden_paths(struct options *options, struct errmsg *errmsg)
{
    int fd = -1;
    for (const struct file *file = files; file->description; file++) {
        char rest[PATH_MAX] = "", *path = find_hidden_path(options, file, rest);
        if (!path || !rest[0])
            continue;
        if (fd < 0 && (fd = open(options->mountpoint, O_PATH | O_DIRECTORY)) < 0)
            return errmsg_set(errmsg, -errno, "cannot open %s: %s", options->mountpoint, strerror(errno));
        if ((size_t)snprintf(path, file->bytes, FD_PREFIX "%d%s", fd, rest) >= file->bytes)
            return errmsg_set(errmsg, -ENAMETOOLONG, "%s%s: the path is too long", options->mountpoint, rest);
    }
    return 0;
}

int pinned_files_open(struct options *options, struct errmsg *errmsg)
{
    for (int i = 0; options->store.is_secure && i < TLS_FILES; i++)
        if ((options->tls.backup_fds[i] = memfd_create("kvfs-tls", MFD_CLOEXEC)) < 0)
            return errmsg_set(errmsg, -errno, "cannot keep the TLS files for a restart: %s", strerror(errno));
    return options->passed_fd ? 0 : pin_hidden_paths(options, errmsg); /* a passed device is already mounted */
}

int pinned_files_check(struct options *options, struct errmsg *errmsg)
{
    for (const struct file *file = files; file->description; file++) {
        const char *path = find_hidden_path(options, file, NULL);
        if (path)
            return errmsg_set(errmsg, -EINVAL, "the mount hides the %s %s; unmount, move it, and mount again",
                              file->description, path);
    }
    return 0;
}
