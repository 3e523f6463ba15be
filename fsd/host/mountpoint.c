#include "fsd/host/mountpoint.h"

#include "fsd/host/mountinfo.h"
#include "kvcore/base/error.h"
#include "kvcore/base/string_list.h"

#include <dirent.h>
#include <fcntl.h>
#include <limits.h>
#include <mntent.h>
#include <poll.h>
#include <spawn.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/statvfs.h>
#include <sys/wait.h>
#include <unistd.h>

/* Returns whether the canonical `path` is one of the listed directories, or is below one. */
static bool is_within(struct bytes dirs, const char *path)
{
    for (const char *dir = NULL; (dir = string_list_next(dirs, dir));) {
        size_t len = strlen(dir);
        if (len == 0 || strncmp(path, dir, len) != 0)
            continue;
        if (path[len] == '\0' || path[len] == '/')
            return true;
    }
    return false;
}

/* Resolves one component at a time and stops at a mount point, because realpath(3) would enter the mount. Reads no
 * symlink within the directories `skipped`. */
static bool leads_through(struct bytes mountpoints, struct bytes skipped, const char *path, char *ret_rest)
{
    enum { FOLLOWED_LINKS_MAX = 40 }; /* as in path_resolution(7) */
    char resolved[PATH_MAX] = "", remaining[PATH_MAX], target[PATH_MAX];
    for (int links = 0; *path && links <= FOLLOWED_LINKS_MAX;) {
        const char *name = path + strspn(path, "/");
        size_t name_len = strcspn(name, "/"), len = strlen(resolved);
        path = name + name_len;
        if (strncmp(name, "..", name_len) == 0) { /* also matches "." and an empty name */
            char *slash = strrchr(resolved, '/');
            if (name_len == 2 && slash)
                *slash = '\0';
            continue;
        }
        int added = snprintf(resolved + len, PATH_MAX - len, "/%.*s", (int)name_len, name);
        if (len + (size_t)added >= PATH_MAX)
            return true;
        if (is_within(mountpoints, resolved)) {
            if (ret_rest)
                snprintf(ret_rest, PATH_MAX, "%s", path);
            return true;
        }
        if (is_within(skipped, resolved))
            continue;
        ssize_t target_len = readlink(resolved, target, sizeof target);
        if (target_len <= 0)
            continue;
        if ((size_t)target_len + strlen(path) >= PATH_MAX)
            return true;
        memmove(remaining + target_len, path, strlen(path) + 1);
        path = memcpy(remaining, target, (size_t)target_len);
        resolved[target[0] == '/' ? 0 : len] = '\0';
        links++;
    }
    return false;
}

bool mountpoint_contains(const char *mountpoint, const char *path, char *ret_rest)
{
    if (!mountpoint)
        return false;
    const struct bytes list = {.data = mountpoint, .len = strlen(mountpoint) + 1};
    return leads_through(list, (struct bytes){0}, path, ret_rest);
}

int mountpoint_set_init(struct mountpoint_set *set, const char *mountpoint, const char *device)
{
    *set = (struct mountpoint_set){0};
    int rc = buf_append(&set->paths, mountpoint, strlen(mountpoint) + 1); /* in case /proc is not mounted */
    return rc < 0 ? rc : mountinfo_list_blocking(device, &set->paths, &set->other_paths);
}

bool mountpoint_set_contains(const struct mountpoint_set *set, const char *path)
{
    return leads_through(buf_bytes(&set->paths), buf_bytes(&set->other_paths), path, NULL);
}

void mountpoint_set_close(struct mountpoint_set *set)
{
    buf_close(&set->paths);
    buf_close(&set->other_paths);
}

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

void mountpoint_list_entries(const char *path, char *ret_names, size_t names_bytes)
{
    enum { NAMES_MAX = 5 };
    struct errmsg names = {0};
    int count = 0;
    DIR *dir = opendir(path); /* may fail: mounting does not require read permission on the directory */
    for (const struct dirent *entry; dir && count <= NAMES_MAX && (entry = readdir(dir));) {
        if (strcmp(entry->d_name, ".") == 0 || strcmp(entry->d_name, "..") == 0)
            continue;
        errmsg_append(&names, "%s%s", count ? ", " : "", count < NAMES_MAX ? entry->d_name : "...");
        count++;
    }
    if (dir)
        closedir(dir);
    errmsg_copy(&names, ret_names, names_bytes);
}

static bool is_empty(const char *path)
{
    char names[2];
    mountpoint_list_entries(path, names, sizeof names);
    return !names[0];
}

bool mountpoint_has_fuse_line(const char *path)
{
    FILE *table = setmntent(_PATH_MNTTAB, "re");
    if (!table)
        return false;
    bool found = false;
    for (const struct mntent *entry; !found && (entry = getmntent(table));) {
        char rest[PATH_MAX] = "?";
        if (strcmp(entry->mnt_type, "fuse.kvfs") == 0 || strncmp(entry->mnt_fsname, "kvfs#", strlen("kvfs#")) == 0)
            found = mountpoint_contains(path, entry->mnt_dir, rest) && !rest[strspn(rest, "/")];
    }
    endmntent(table);
    return found;
}

/* Returns whether the mount's daemon is still running. Uses statvfs(3), because stat(2) may be served from the
 * cache. Waits for a daemon that is stopped or restarting; ECONNABORTED means that it has died meanwhile. */
static bool is_alive(const char *path)
{
    struct statvfs info;
    return statvfs(path, &info) == 0 || (errno != ENOTCONN && errno != ECONNABORTED);
}

/* Uses a child process, because no signal ends a call that a hung daemon has already received. */
int mountpoint_probe(const char *path)
{
    enum { TIMEOUT_MS = 1000 };
    int ends[2], status = 0;
    if (pipe2(ends, O_CLOEXEC) < 0)
        return 0;
    pid_t child = fork();
    if (child == 0) {
        close(STDOUT_FILENO);
        close(STDERR_FILENO);
        _exit(!is_alive(path));
    }
    close(ends[1]);
    bool has_exited = poll(&(struct pollfd){.fd = ends[0]}, 1, TIMEOUT_MS) > 0;
    close(ends[0]);
    if (child < 0)
        return 0;
    if (!has_exited) {
        kill(child, SIGKILL);
        return -ETIMEDOUT;
    }
    waitpid(child, &status, 0);
    return status ? -ENOTCONN : 0;
}

/* Returns whether `link` leads to a kvfs that is mounted at `real`, and not to a file system that covers it. */
static bool is_kvfs(const char *link, const char *real)
{
    char listed[32];
    return mountinfo_search(mountinfo_find_device, real, listed, sizeof listed) && mountinfo_is_on_device(link, listed);
}

static bool detach_as_user(char *path)
{
    char *const argv[] = {"fusermount3", "-u", "-q", "-z", "--", path, NULL};
    pid_t child;
    int status;
    return posix_spawnp(&child, argv[0], NULL, NULL, argv, environ) == 0 && waitpid(child, &status, 0) == child &&
           status == 0;
}

/* The descriptor pins the mount, so root cannot detach one that a concurrent kvfs has just put in its place. */
bool mountpoint_detach_dead(const char *path)
{
    char link[32], real[PATH_MAX] = "";
    int fd = open(path, O_PATH | O_CLOEXEC);
    if (fd < 0)
        return false;
    snprintf(link, sizeof link, "/proc/self/fd/%d", fd);
    bool detached = false;
    if (readlink(link, real, sizeof real - 1) > 0 && is_kvfs(link, real) && !is_alive(link))
        detached = umount2(link, MNT_DETACH) == 0 || (errno == EPERM && is_kvfs(link, real) && detach_as_user(real));
    close(fd);
    return detached;
}

int mountpoint_check(const char *path, bool nonempty, char *ret_path, size_t path_bytes, struct errmsg *errmsg)
{
    char real[PATH_MAX];
    struct stat info;
    char device[32];
    bool found = realpath(path, real) && stat(real, &info) == 0;
    int error = found ? 0 : errno;
    if (error == ENOTCONN || (found && mountinfo_search(mountinfo_find_device, real, device, sizeof device)))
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
