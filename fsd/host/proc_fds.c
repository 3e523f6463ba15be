#include "fsd/host/proc_fds.h"

#include <dirent.h>
#include <fcntl.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

static bool is_writer(int dir_fd, const char *name, uint64_t inode_number)
{
    char text[256] = "";
    int fd = openat(dir_fd, name, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return false;
    ssize_t len = read(fd, text, sizeof text - 1);
    close(fd);
    const char *flags = strstr(text, "\nflags:"), *number = strstr(text, "\nino:");
    return len > 0 && flags && number && (strtoul(flags + 7, NULL, 8) & O_ACCMODE) != O_RDONLY &&
           strtoull(number + 5, NULL, 10) == inode_number;
}

bool proc_fds_has_writer(pid_t thread, uint64_t inode_number)
{
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/fdinfo", (int)thread);
    DIR *dir = opendir(path);
    if (!dir)
        return false;
    bool has_writer = false;
    for (const struct dirent *entry; !has_writer && (entry = readdir(dir)) && atoi(entry->d_name) < PROC_FDS_MAX;)
        has_writer = entry->d_name[0] != '.' && is_writer(dirfd(dir), entry->d_name, inode_number);
    closedir(dir);
    return has_writer;
}
