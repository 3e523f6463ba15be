/* What another thread is waiting in, by /proc. */
#ifndef KV_FSD_HOST_PROC_SYSCALL_H
#define KV_FSD_HOST_PROC_SYSCALL_H

#include <stdbool.h>

/* May this thread hold the lock of the inode that it asks about? lseek(2) to the end asks for the attributes under that
 * lock, and so do changes of attributes. True also if the system call cannot be found out. */
bool proc_syscall_may_lock(int thread);

enum proc_syscall_kind {
    PROC_SYSCALL_RUNNING, /* the thread is not asleep, so /proc shows no system call yet */
    PROC_SYSCALL_MOUNT,
    PROC_SYSCALL_OTHER, /* also if /proc does not show the thread to this process */
};

/* Is this thread mounting a file system? Does not wait for the thread to go to sleep. */
enum proc_syscall_kind proc_syscall_classify(int thread);

#endif
