#include "fsd/host/mountpoint.h"

#include "fsd/host/mountinfo.h"
#include "kvcore/base/error.h"

#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <unistd.h>

void mountpoint_open(const char *path, const char *name)
{
    char file[PATH_MAX];
    int len = snprintf(file, sizeof file, "%s/%s", path, name);
    int fd = len < (int)sizeof file ? open(file, O_RDONLY | O_CLOEXEC) : -1;
    if (fd >= 0)
        close(fd);
}

bool mountpoint_denies_write(const char *path)
{
    return faccessat(AT_FDCWD, path, W_OK | X_OK, AT_EACCESS) != 0 && errno == EACCES;
}

void mountpoint_set_readahead(const char *device, unsigned kib)
{
    char setting[128];
    snprintf(setting, sizeof setting, "/sys/class/bdi/%s/read_ahead_kb", device);
    FILE *file = fopen(setting, "we");
    if (!file)
        return;
    fprintf(file, "%u\n", kib);
    fclose(file);
}

static bool is_empty(const char *path)
{
    DIR *dir = opendir(path);
    if (!dir)
        return true; /* mounting does not require read permission on the directory */
    const struct dirent *entry = readdir(dir);
    while (entry && (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0))
        entry = readdir(dir);
    closedir(dir);
    return !entry;
}

/* Returns whether the mount's daemon is still running. Uses statvfs(3), because stat(2) may be served from the
 * cache. */
static bool is_alive(const char *path)
{
    struct statvfs info;
    return statvfs(path, &info) == 0 || errno != ENOTCONN;
}

int mountpoint_check(const char *path, bool nonempty, char *ret_path, size_t path_bytes, struct errmsg *errmsg)
{
    char real[PATH_MAX];
    struct stat info;
    char device[32];
    bool found = realpath(path, real) && stat(real, &info) == 0;
    int error = found ? 0 : errno;
    if (error == ENOTCONN || (found && mountinfo_current_device(real, device, sizeof device)))
        return errmsg_set(
            errmsg, -EBUSY, "%s: %s; unmount it first: umount %s", path,
            found && is_alive(real) ? "kvfs is already mounted here" : "stale mount whose daemon has exited", path);
    if (error)
        return errmsg_set(errmsg, -error,
                          error == ENOENT ? "%s: the mount point does not exist; create the directory first"
                                          : "%s: cannot access the mount point: %s",
                          path, strerror(error));
    if (!S_ISDIR(info.st_mode))
        return errmsg_set(errmsg, -ENOTDIR, "%s: the mount point is not a directory", path);
    if (!nonempty && !is_empty(real))
        return errmsg_set(errmsg, -ENOTEMPTY,
                          "%s: the mount point is not empty; mounting would hide its contents (-o nonempty allows it)",
                          path);
    snprintf(ret_path, path_bytes, "%s", real);
    return 0;
}
