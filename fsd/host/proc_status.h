/* Reads a thread's process id, name, capabilities, signal masks and groups from /proc/PID/status. */
#ifndef KV_FSD_HOST_PROC_STATUS_H
#define KV_FSD_HOST_PROC_STATUS_H

#include "kvcore/base/buf.h"

#include <stdint.h>
#include <sys/types.h>

struct proc_status {
    pid_t process;         /* the process that the thread belongs to */
    pid_t parent;          /* of that process; 0 if it is in another PID namespace */
    uid_t fsuid;           /* the user id for file access */
    char name[16];         /* the thread's name, which for the main thread is the program's */
    char state;            /* the letter that ps(1) shows */
    bool has_memory;       /* false late in the thread's exit, when it closes its files */
    uint64_t capabilities; /* effective set, one bit for each number in capabilities(7) */
    /* Signal masks, with signal 1 in the lowest bit. `pending` includes the signals pending for the whole process. */
    uint64_t pending, blocked, ignored, caught;
};

/* Returns whether /proc shows every process of the host. It does not in a container, or with the option hidepid. */
bool proc_status_sees_all(void);

/* Fills *ret_status. Unless `groups` is NULL, appends the supplementary groups to it as little-endian uint32 values.
 * Returns -errno on failure, for example if the process is hidden from kvfs. */
int proc_status_read(pid_t thread, struct proc_status *ret_status, struct buf *groups);
/* The type of proc_status_read. Code that does no I/O gets that function from its caller. */
typedef int proc_status_reader(pid_t thread, struct proc_status *ret_status, struct buf *groups);

#endif
