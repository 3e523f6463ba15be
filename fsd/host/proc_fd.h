/* Looks into the processes that use the mount: by which descriptor a thread locks a file, and which file a descriptor
 * leads to.
 *
 * That takes the right to look into a process as a debugger does. Root has it, and a user for their own processes,
 * unless the system forbids it (Yama, seccomp).
 */
#ifndef KV_FSD_HOST_PROC_FD_H
#define KV_FSD_HOST_PROC_FD_H

#include <stdbool.h>
#include <stdint.h>

/* Does this system let us look into other processes? */
bool proc_fd_is_available(void);

/* How a thread has called flock(2) or fcntl(2). */
struct proc_fd_call {
    int fd;
    int command; /* of fcntl(2) */
};

/* Looks at a thread that waits in flock(2) or fcntl(2): fills *ret_call, and returns a copy of the thread's descriptor,
 * which the caller closes. Or errno. */
int proc_fd_duplicate(uint32_t thread, struct proc_fd_call *ret_call);

/* Has the process mapped this file (mmap(2))? `device` is as mountinfo_stat_device returns it. */
bool proc_fd_is_mapped(uint32_t process, uint64_t device, uint64_t id);

/* Does the process's descriptor lead to this file? Neither this daemon is asked for that, nor a server that another
 * file system waits for. */
bool proc_fd_refers_to(uint32_t process, int fd, uint64_t device, uint64_t id);

/* Does the thread have a descriptor of the open file description that our epoll instance lists with `data`? 1: yes;
 * 0: no, or the description is closed; or errno. */
int proc_fd_has_description(uint32_t thread, int epoll, const void *data);

#endif
