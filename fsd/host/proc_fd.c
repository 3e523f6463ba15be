#include "fsd/host/proc_fd.h"

#include "fsd/host/proc_status.h"

#include <dirent.h>
#include <errno.h>
#include <fcntl.h>
#include <linux/kcmp.h>
#include <stdio.h>
#include <stdlib.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <sys/sysmacros.h>
#include <sys/wait.h>
#include <unistd.h>

enum { RETRIES = 20000, RETRY_US = 100, COMPARISONS_MAX = 8, SEARCHED_FDS_MAX = 256 };

/* Reads the system call in which the thread is blocked. Returns 0, 1 if the thread is running, or -errno. */
static int read_call(uint32_t thread, struct proc_fd_call *ret_call)
{
    char path[64];
    unsigned long long fd, command;
    snprintf(path, sizeof path, "/proc/%u/syscall", thread);
    FILE *file = fopen(path, "re");
    if (!file)
        return -errno;
    int rc = fscanf(file, "%*d %llx %llx", &fd, &command) == 2 ? 0 : ferror(file) ? -errno : 1;
    fclose(file);
    if (rc == 0)
        *ret_call = (struct proc_fd_call){(int)fd, (int)command};
    return rc;
}

/* Returns a pidfd for the thread's process, or -errno. Older kernels accept only the id of the main thread. */
static int open_process(uint32_t thread)
{
    struct proc_status status;
    int pidfd = (int)syscall(SYS_pidfd_open, thread, 0);
    if (pidfd >= 0)
        return pidfd;
    int rc = proc_status_read((pid_t)thread, &status, NULL);
    if (rc < 0)
        return rc;
    pidfd = (int)syscall(SYS_pidfd_open, status.process, 0);
    return pidfd < 0 ? -errno : pidfd;
}

static int duplicate_fd(uint32_t thread, int fd)
{
    int process = open_process(thread);
    if (process < 0)
        return process;
    int copy = (int)syscall(SYS_pidfd_getfd, process, fd, 0);
    int rc = copy < 0 ? -errno : copy;
    close(process);
    return rc;
}

/* Tests whether a child can inspect this process. The reverse would prove nothing, because a parent may inspect its
 * child even where it may inspect no other process. */
bool proc_fd_is_available(void)
{
    int status = 1;
    uint32_t self = (uint32_t)getpid();
    pid_t child = fork();
    if (child == 0) {
        struct proc_fd_call call;
        _exit(read_call(self, &call) < 0 || duplicate_fd(self, STDERR_FILENO) < 0);
    }
    return child > 0 && waitpid(child, &status, 0) == child && status == 0;
}

int proc_fd_duplicate(uint32_t thread, struct proc_fd_call *ret_call)
{
    int rc = 1;
    for (int i = 0; rc == 1 && i < RETRIES; i++) {
        if (i)
            usleep(RETRY_US); /* the thread has sent its request and is about to block */
        rc = read_call(thread, ret_call);
    }
    return rc == 0 ? duplicate_fd(thread, ret_call->fd) : rc < 0 ? rc : -ETIMEDOUT;
}

bool proc_fd_refers_to(uint32_t process, int fd, uint64_t device, uint64_t id)
{
    char path[64];
    struct statx file;
    snprintf(path, sizeof path, "/proc/%u/fd/%d", process, fd);
    return statx(AT_FDCWD, path, AT_STATX_DONT_SYNC, STATX_INO, &file) == 0 && file.stx_ino == id &&
           makedev(file.stx_dev_major, file.stx_dev_minor) == device;
}

/* Reads a descriptor's entry in /proc/PID/fdinfo. The entry has no inode number before Linux 5.14. */
static bool is_writer(int dir, const char *name, uint64_t id)
{
    char text[256];
    unsigned flags;
    unsigned long long inode;
    int fd = openat(dir, name, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return false;
    ssize_t len = read(fd, text, sizeof text - 1);
    close(fd);
    text[len < 0 ? 0 : len] = '\0';
    return sscanf(text, "pos: %*d flags: %o mnt_id: %*d ino: %llu", &flags, &inode) == 2 && inode == id &&
           (flags & O_ACCMODE) != O_RDONLY;
}

size_t proc_fd_count_writers(uint32_t thread, uint64_t id)
{
    char path[64];
    const struct dirent *entry;
    size_t found = 0;
    snprintf(path, sizeof path, "/proc/%u/fdinfo", thread);
    DIR *dir = opendir(path);
    for (int count = 0; dir && count < SEARCHED_FDS_MAX && (entry = readdir(dir)); count++)
        found += entry->d_name[0] != '.' && is_writer(dirfd(dir), entry->d_name, id);
    if (dir)
        closedir(dir);
    return found;
}

bool proc_fd_is_mapped(uint32_t process, uint64_t device, uint64_t id)
{
    char path[64], *line = NULL;
    size_t capacity = 0;
    unsigned major, minor;
    unsigned long long inode;
    bool maps = false;
    snprintf(path, sizeof path, "/proc/%u/maps", process);
    FILE *file = fopen(path, "re");
    while (file && !maps && getline(&line, &capacity, file) > 0)
        maps = sscanf(line, "%*s %*s %*s %x:%x %llu", &major, &minor, &inode) == 3 && inode == id &&
               makedev(major, minor) == device;
    free(line);
    if (file)
        fclose(file);
    return maps;
}

/* Finds the entry with `data` in an epoll instance. kcmp(2) identifies an entry by the descriptor number under which it
 * was added, and by its position among the entries with that number. Returns 1 if found, 0 if not, or -errno. */
static int find_slot(int epoll, const void *data, struct kcmp_epoll_slot *ret_slot)
{
    char path[64], line[256];
    struct kcmp_epoll_slot slot = {.efd = (uint32_t)epoll};
    unsigned long long listed = 0;
    unsigned fd;
    snprintf(path, sizeof path, "/proc/self/fdinfo/%d", epoll);
    FILE *file = fopen(path, "re");
    if (!file)
        return -errno;
    while (listed != (uintptr_t)data && fgets(line, sizeof line, file))
        (void)sscanf(line, "tfd: %u events: %*x data: %llx", &slot.tfd, &listed);
    bool found = listed == (uintptr_t)data;
    rewind(file);
    while (found && fgets(line, sizeof line, file)) {
        if (sscanf(line, "tfd: %u events: %*x data: %llx", &fd, &listed) != 2)
            continue;
        if (listed == (uintptr_t)data)
            break;
        slot.toff += fd == slot.tfd;
    }
    fclose(file);
    *ret_slot = slot;
    return found;
}

/* Returns 1 if one of the thread's descriptors refers to the entry's open file description, 0 if none does, or
 * -errno. */
static int has_slot(uint32_t thread, const struct kcmp_epoll_slot *slot)
{
    char path[64];
    const struct dirent *entry;
    int rc = 0;
    snprintf(path, sizeof path, "/proc/%u/fd", thread);
    DIR *dir = opendir(path);
    if (!dir)
        return -errno;
    while (rc == 0 && (entry = readdir(dir))) {
        if (entry->d_name[0] == '.')
            continue;
        long order = syscall(SYS_kcmp, thread, getpid(), KCMP_EPOLL_TFD, strtoul(entry->d_name, NULL, 10), slot);
        rc = order == 0 ? 1 : order < 0 && errno != EBADF && errno != ENOENT ? -errno : 0;
    }
    closedir(dir);
    return rc;
}

/* The entry's position shifts when other descriptions are added or closed, so a comparison is valid only if the
 * position is unchanged afterwards. */
int proc_fd_has_description(uint32_t thread, int epoll, const void *data)
{
    struct kcmp_epoll_slot slot = {0}, after = {0};
    int found = find_slot(epoll, data, &slot);
    for (int tries = 0; found == 1 && tries < COMPARISONS_MAX; tries++, slot = after) {
        int rc = has_slot(thread, &slot);
        found = find_slot(epoll, data, &after);
        if (found == 1 && after.toff == slot.toff)
            return rc;
    }
    return found == 1 ? -EAGAIN : found;
}
