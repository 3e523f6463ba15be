/* System calls on an inode of kvfs's own mount, which read and update the kernel's copy of its attributes.
 *
 * Except for inode_probe_peek and inode_probe_thread_state, they may send FUSE requests, so the event loop must not
 * call them. Each returns a negative errno on failure. The returned descriptors have O_PATH, which needs no permission
 * and sends no OPEN.
 */
#ifndef KV_FSD_HOST_INODE_PROBE_H
#define KV_FSD_HOST_INODE_PROBE_H

#include <stdint.h>
#include <sys/stat.h>
#include <sys/types.h>

enum { INODE_PROBE_PAUSE_US = 200 }; /* before a call is repeated */

/* Makes the mount this thread's private working directory, even if the mount has moved. `device` is its device number,
 * such as "0:39". After a success, call inode_probe_leave. */
int inode_probe_enter(const char *mountpoint, const char *device);
void inode_probe_leave(void);

/* Makes the kernel send a STATFS for this thread. */
int inode_probe_announce(void);

/* Returns a descriptor for a FUSE inode number. Takes no lock, but needs CAP_DAC_READ_SEARCH. */
int inode_probe_open_handle(uint64_t ino);
/* Returns a descriptor for a path below the mount point, or -ESTALE if its st_ino is not `id`. */
int inode_probe_open_path(const char *path, uint64_t id);
void inode_probe_close(int fd);

/* Makes the kernel send a GETATTR. If the kernel applies a new size or mtime, the call then waits for locked pages. */
int inode_probe_fetch(int fd);
/* Reads the kernel's copy of the attributes. Never blocks. */
int inode_probe_peek(int fd, struct stat *ret_attr);
/* Takes and releases the inode's lock. The kernel may send a REMOVEXATTR meanwhile, which the mount rejects. */
int inode_probe_await_lock(int fd);
/* Writes the modified pages back and keeps them. Needs read permission. The kernel sends OPEN, FSYNC and RELEASE. */
int inode_probe_write_back(int fd);

/* Returns the letter that ps(1) shows: 'D' if the thread waits for a page or a lock, 'R' if it is runnable,
 * and 'X' if it has exited. Fails if /proc does not show the thread. */
int inode_probe_thread_state(pid_t thread);

#endif
