/* Identifies the system call in which another thread is blocked, from /proc/PID/syscall. */
#ifndef KV_FSD_HOST_PROC_SYSCALL_H
#define KV_FSD_HOST_PROC_SYSCALL_H

#include <stdbool.h>

/* Returns whether a thread that has sent a getattr may be holding the inode's lock. lseek(2) with SEEK_END and
 * attribute changes send a getattr under that lock. Also returns true if the system call cannot be determined. */
bool proc_syscall_may_lock(int thread);

enum proc_syscall_kind {
    PROC_SYSCALL_RUNNING, /* the thread has not blocked yet, so /proc shows no system call */
    PROC_SYSCALL_MOUNT,
    PROC_SYSCALL_OTHER, /* any other system call, or the thread is not visible in /proc */
};

/* Determines whether the thread is mounting a file system. Does not wait for the thread to block. */
enum proc_syscall_kind proc_syscall_classify(int thread);

#endif
