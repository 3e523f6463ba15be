/* Inspects the file descriptors of processes that use the mount: which descriptor a thread is locking, and which file a
 * descriptor refers to.
 *
 * This requires ptrace access to the process. Root has that access, and other users have it for their own processes,
 * unless Yama or seccomp forbids it.
 */
#ifndef KV_FSD_HOST_PROC_FD_H
#define KV_FSD_HOST_PROC_FD_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Returns whether the system allows kvfs to inspect other processes. */
bool proc_fd_is_available(void);

/* The arguments of a thread's flock(2) or fcntl(2) call. */
struct proc_fd_call {
    int fd;
    int command; /* the fcntl(2) command */
};

/* Inspects a thread that is blocked in flock(2) or fcntl(2), and fills *ret_call. Returns a duplicate of the thread's
 * descriptor, which the caller must close, or -errno. */
int proc_fd_duplicate(uint32_t thread, struct proc_fd_call *ret_call);

/* Returns whether the process has mapped inode `id` with mmap(2). `device` is a result of mountinfo_stat_device. */
bool proc_fd_is_mapped(uint32_t process, uint64_t device, uint64_t id);

/* Returns whether the process's descriptor refers to inode `id`. Uses only cached attributes, so it sends no request to
 * this daemon or to the server of another file system. */
bool proc_fd_refers_to(uint32_t process, int fd, uint64_t device, uint64_t id);

/* Returns the number of the thread's writable descriptors of files with the inode number `id`, on any file system.
 * Descriptors that cannot be inspected are not counted. */
size_t proc_fd_count_writers(uint32_t thread, uint64_t id);

/* Checks whether the thread has a descriptor for the open file description that is registered in `epoll` with `data`.
 * Returns 1 if so, 0 if not or if the description is closed, or -errno. */
int proc_fd_has_description(uint32_t thread, int epoll, const void *data);

#endif
