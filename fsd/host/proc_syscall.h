/* Identifies the system call in which another thread is blocked, from /proc/PID/syscall. */
#ifndef KV_FSD_HOST_PROC_SYSCALL_H
#define KV_FSD_HOST_PROC_SYSCALL_H

enum proc_syscall_kind {
    PROC_SYSCALL_RUNNING, /* the thread has not blocked yet, so /proc shows no system call */
    PROC_SYSCALL_MOUNT,
    PROC_SYSCALL_GETDENTS,
    PROC_SYSCALL_NAME_CHANGE, /* may add or remove a name; the kernel repeats it once after ESTALE */
    PROC_SYSCALL_COMPAT,      /* any call of a 32-bit program */
    PROC_SYSCALL_OTHER,
    PROC_SYSCALL_UNKNOWN, /* the thread is not visible in /proc, or its system call may not be read */
};

/* Does not wait for the thread to block, but waits for its execve(2) (sent_replies.h). */
enum proc_syscall_kind proc_syscall_classify(int thread);

#endif
