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

static bool may_be_getdents(const struct syscall_info *call)
{
#ifdef SYS_getdents
    if (call->number == SYS_getdents)
        return true;
#endif
    return call->number == SYS_getdents64 || is_compat(call);
}

enum proc_syscall_kind proc_syscall_classify(int thread)
{
    struct syscall_info call = {0};
    if (!read_call(thread, &call))
        return call.running ? PROC_SYSCALL_RUNNING : PROC_SYSCALL_UNKNOWN;
    if (may_be_getdents(&call))
        return PROC_SYSCALL_GETDENTS;
    bool mounts = !is_compat(&call) && (call.number == SYS_mount || call.number == SYS_fsconfig);
    return mounts ? PROC_SYSCALL_MOUNT : PROC_SYSCALL_OTHER;
}
