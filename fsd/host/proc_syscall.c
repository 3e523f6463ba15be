#include "fsd/host/proc_syscall.h"

#include <stdbool.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/syscall.h>

struct syscall_info {
    bool running; /* the thread is not blocked, so /proc shows no system call */
    long number;
    unsigned long stack;
};

static bool read_call(int thread, struct syscall_info *ret_call)
{
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/syscall", thread);
    FILE *file = fopen(path, "re");
    bool is_read = file && fscanf(file, "%ld %*x %*x %*x %*x %*x %*x %lx", &ret_call->number, &ret_call->stack) == 2;
    ret_call->running = file && !is_read && fgetc(file) == 'r';
    if (file)
        fclose(file);
    return is_read;
}

/* Detects a 32-bit program on a 64-bit kernel, whose system calls have different numbers. */
static bool is_compat(const struct syscall_info *call) { return sizeof(long) > 4 && call->stack <= UINT32_MAX; }

static enum proc_syscall_kind kind_of(long number)
{
    switch (number) {
    case SYS_mount:
    case SYS_fsconfig:
        return PROC_SYSCALL_MOUNT;
#ifdef SYS_getdents
    case SYS_getdents:
#endif
    case SYS_getdents64:
        return PROC_SYSCALL_GETDENTS;
#ifdef SYS_open /* newer architectures have only the calls with a directory descriptor */
    case SYS_open:
    case SYS_creat:
    case SYS_mknod:
    case SYS_mkdir:
    case SYS_symlink:
    case SYS_link:
    case SYS_unlink:
    case SYS_rmdir:
    case SYS_rename:
#endif
#ifdef SYS_renameat
    case SYS_renameat:
#endif
    case SYS_openat:
    case SYS_openat2:
    case SYS_mknodat:
    case SYS_mkdirat:
    case SYS_symlinkat:
    case SYS_linkat:
    case SYS_unlinkat:
    case SYS_renameat2:
        return PROC_SYSCALL_NAME_CHANGE;
    default:
        return PROC_SYSCALL_OTHER;
    }
}

enum proc_syscall_kind proc_syscall_classify(int thread)
{
    struct syscall_info call = {0};
    if (!read_call(thread, &call))
        return call.running ? PROC_SYSCALL_RUNNING : PROC_SYSCALL_UNKNOWN;
    return is_compat(&call) ? PROC_SYSCALL_COMPAT : kind_of(call.number);
}
