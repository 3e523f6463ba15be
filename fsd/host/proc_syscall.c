#include "fsd/host/proc_syscall.h"

#include <fcntl.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <sys/syscall.h>

/* System calls that send a getattr without the inode's lock: the read, open and stat families. getdents64(2) is not
 * among them, because it holds the directory's lock in shared mode. */
static const long lockless_syscalls[] = {
    SYS_read,      SYS_pread64,    SYS_readv,  SYS_preadv,     SYS_preadv2,  SYS_sendfile,
    SYS_splice,    SYS_mmap,       SYS_openat, SYS_newfstatat, SYS_fstat,    SYS_statx,
    SYS_faccessat, SYS_faccessat2, SYS_chdir,  SYS_execve,     SYS_execveat,
#ifdef SYS_open
    SYS_open,      SYS_stat,       SYS_lstat,  SYS_access,
#endif
};

struct syscall_info {
    bool running; /* the thread is not blocked, so /proc shows no system call */
    long number;
    unsigned long arguments[6], stack;
};

static bool read_call(int thread, struct syscall_info *ret_call)
{
    char path[64];
    snprintf(path, sizeof path, "/proc/%d/syscall", thread);
    FILE *file = fopen(path, "re");
    unsigned long *to = ret_call->arguments;
    bool is_read = file && fscanf(file, "%ld %lx %lx %lx %lx %lx %lx %lx", &ret_call->number, &to[0], &to[1], &to[2],
                                  &to[3], &to[4], &to[5], &ret_call->stack) == 8;
    ret_call->running = file && !is_read && fgetc(file) == 'r';
    if (file)
        fclose(file);
    return is_read;
}

/* O_CREAT holds the directory's lock, and O_TRUNC holds the file's lock. */
static bool creates_or_truncates(const struct syscall_info *call)
{
    unsigned long flags = call->number == SYS_openat ? call->arguments[2] : 0;
#ifdef SYS_open
    flags = call->number == SYS_open ? call->arguments[1] : flags;
#endif
    return flags & (O_CREAT | O_TRUNC);
}

/* Detects a 32-bit program on a 64-bit kernel, whose system calls have different numbers. */
static bool is_compat(const struct syscall_info *call) { return sizeof(long) > 4 && call->stack <= UINT32_MAX; }

bool proc_syscall_may_lock(int thread)
{
    struct syscall_info call = {0};
    if (!read_call(thread, &call) || is_compat(&call) || creates_or_truncates(&call))
        return true;
    for (size_t i = 0; i < sizeof lockless_syscalls / sizeof lockless_syscalls[0]; i++)
        if (call.number == lockless_syscalls[i])
            return false;
    return true;
}

enum proc_syscall_kind proc_syscall_classify(int thread)
{
    struct syscall_info call = {0};
    if (!read_call(thread, &call))
        return call.running ? PROC_SYSCALL_RUNNING : PROC_SYSCALL_OTHER;
    bool mounts = !is_compat(&call) && (call.number == SYS_mount || call.number == SYS_fsconfig);
    return mounts ? PROC_SYSCALL_MOUNT : PROC_SYSCALL_OTHER;
}
