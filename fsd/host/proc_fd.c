#include "fsd/host/proc_fd.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdbool.h>
#include <stdio.h>
#include <unistd.h>

enum { SEARCHED_FDS_MAX = 256 };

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
