#include "fsd/host/passed_device.h"

#include "fsd/host/mountinfo.h"
#include "fsd/host/proc.h"

#include <errno.h>
#include <fcntl.h>
#include <limits.h>
#include <poll.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>

enum { FUSE_DEVICE_MAJOR = 10, FUSE_DEVICE_MINOR = 229 };

/* mount(2) queues FUSE_INIT, so a device that no daemon has served is readable. */
static const char *find_defect(int fd)
{
    struct stat file;
    struct pollfd device = {.fd = fd, .events = POLLIN};
    if (fstat(fd, &file) != 0)
        return "the descriptor is not open";
    if (!S_ISCHR(file.st_mode) || file.st_rdev != makedev(FUSE_DEVICE_MAJOR, FUSE_DEVICE_MINOR))
        return "the descriptor is not /dev/fuse";
    if ((fcntl(fd, F_GETFL) & O_ACCMODE) != O_RDWR)
        return "the descriptor is not open for reading and writing";
    if (poll(&device, 1, 0) < 0 || device.revents & POLLERR)
        return "the device is not mounted";
    return device.revents & POLLIN ? NULL : "another daemon has already served this mount";
}

int passed_device_accept(int fd, struct errmsg *errmsg)
{
    const char *defect = find_defect(fd);
    if (defect)
        return errmsg_set(errmsg, -EBADF, "/dev/fd/%d: %s; pass a descriptor of /dev/fuse that was just mounted", fd,
                          defect);
    fcntl(fd, F_SETFD, FD_CLOEXEC);
    return 0;
}

/* The number of a FUSE connection is the minor number of its file system's device. */
static bool find_device_number(int fd, char *ret_device, size_t device_bytes)
{
    char text[1024];
    unsigned connection;
    proc_read(text, sizeof text, "/proc/self/fdinfo/%d", fd);
    const char *line = strstr(text, "\nfuse_connection:");
    if (!line || sscanf(line, " fuse_connection: %u", &connection) != 1)
        return false;
    snprintf(ret_device, device_bytes, "0:%u", connection);
    return true;
}

int passed_device_locate(int fd, char *path, size_t path_bytes, struct errmsg *errmsg)
{
    char fd_device[32], path_device[32], real[PATH_MAX];
    bool is_known = find_device_number(fd, fd_device, sizeof fd_device);
    if (!path[0]) {
        if (is_known && !mountinfo_search(mountinfo_find_path, fd_device, path, path_bytes))
            path[0] = '\0';
        return 0;
    }
    /* With a trailing slash, realpath(3) would check the permissions of the mount's root. */
    for (size_t len = strlen(path); len > 1 && path[len - 1] == '/'; len--)
        path[len - 1] = '\0';
    if (realpath(path, real))
        snprintf(path, path_bytes, "%s", real);
    if (mountinfo_search(mountinfo_find_fuse_device, path, path_device, sizeof path_device) &&
        (!is_known || strcmp(fd_device, path_device) == 0))
        return 0;
    return errmsg_set(errmsg, -EINVAL,
                      "option mountpoint: /dev/fd/%d is not mounted on %s; give the path that findmnt shows", fd, path);
}
