/* Inspects the descriptors of a process in /proc/PID/fdinfo, which sends no request to their file systems. */
#ifndef KV_FSD_HOST_PROC_FDS_H
#define KV_FSD_HOST_PROC_FDS_H

#include <stdbool.h>
#include <stdint.h>
#include <sys/types.h>

enum { PROC_FDS_MAX = 32 }; /* a shell saves redirected descriptors from number 10 up */

/* Returns whether one of the thread's lowest PROC_FDS_MAX descriptors is open for writing, and has this inode number.
 * Returns false if the process is hidden from kvfs, and before Linux 5.14. */
bool proc_fds_has_writer(pid_t thread, uint64_t inode_number);

#endif
