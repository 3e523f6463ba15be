/* Inspects the file descriptors of processes that use the mount.
 *
 * This requires ptrace access to the process. Root has that access, and other users have it for their own processes,
 * unless Yama or seccomp forbids it.
 */
#ifndef KV_FSD_HOST_PROC_FD_H
#define KV_FSD_HOST_PROC_FD_H

#include <stddef.h>
#include <stdint.h>

/* Returns the number of the thread's writable descriptors of files with the inode number `id`, on any file system.
 * Descriptors that cannot be inspected are not counted. */
size_t proc_fd_count_writers(uint32_t thread, uint64_t id);

#endif
