/* What another thread is waiting in, by /proc. */
#ifndef KV_FSD_SYSTEM_CALL_H
#define KV_FSD_SYSTEM_CALL_H

#include <stdbool.h>

/* May this thread hold the lock of the inode that it asks about? lseek(2) to the end asks for the attributes under that
 * lock, and so do changes of attributes. True also if the system call cannot be found out. */
bool system_call_may_lock(int thread);

/* Is this thread, which waits for a reply of ours, mounting a file system? If the thread has not gone to sleep yet,
 * blocks until it has, for 100 ms at most. False also if /proc does not show the thread to this process. */
bool system_call_mounts(int thread);

#endif
