/* What /proc/PID/status says about a thread that uses the mount. */
#ifndef KV_FSD_HOST_PROC_STATUS_H
#define KV_FSD_HOST_PROC_STATUS_H

#include "kvcore/base/buf.h"

#include <stdint.h>
#include <sys/types.h>

struct proc_status {
    pid_t process;         /* the process that the thread belongs to */
    uint64_t capabilities; /* the effective ones, a bit for each number in capabilities(7) */
    /* Signals, signal 1 in the lowest bit; pending for the thread or for its process. */
    uint64_t pending, blocked, ignored, caught;
};

/* Appends the thread's supplementary groups to `groups`, 4 bytes each, little endian, unless `groups` is NULL. -errno,
 * for example if the process is hidden from us. */
int proc_status_read(pid_t thread, struct proc_status *ret_status, struct buf *groups);

#endif
