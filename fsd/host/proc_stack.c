#include "fsd/host/proc_stack.h"

#include <fcntl.h>
#include <stdio.h>
#include <string.h>
#include <unistd.h>

enum proc_stack_call proc_stack_classify(pid_t thread)
{
    static const char *const locked[] = {" vfs_unlink",     " vfs_rmdir",   " vfs_rename",    " vfs_mkdir",
                                         " vfs_mknod",      " vfs_symlink", " vfs_link",      " vfs_create",
                                         " lookup_open",    " iterate_dir", " notify_change", " vfs_setxattr",
                                         " vfs_removexattr"};
    char path[64], stack[4096];
    snprintf(path, sizeof path, "/proc/%d/stack", (int)thread);
    int fd = open(path, O_RDONLY | O_CLOEXEC);
    if (fd < 0)
        return PROC_STACK_UNREADABLE;
    ssize_t len = read(fd, stack, sizeof stack - 1);
    close(fd);
    if (len < 0)
        return PROC_STACK_UNREADABLE;
    stack[len] = '\0';
    if (strstr(stack, " link_path_walk"))
        return PROC_STACK_PATH_WALK;
    for (size_t i = 0; i < sizeof locked / sizeof *locked; i++)
        if (strstr(stack, locked[i]))
            return PROC_STACK_LOCKED_DIR;
    return PROC_STACK_UNKNOWN;
}
