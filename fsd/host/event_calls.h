/* The system calls by which a thread of kvfs raises inotify events on its own mount (fsd/notify/replay.h).
 *
 * Each would really change a file system, unless the event loop intercepts it. So the thread must first enter the mount
 * and announce itself (inode_probe.h), and may pass only descriptors from event_calls_open. Each function returns a
 * negative errno on failure.
 */
#ifndef KV_FSD_HOST_EVENT_CALLS_H
#define KV_FSD_HOST_EVENT_CALLS_H

/* Returns an O_PATH descriptor for inode_probe_close. The path is relative to `dir_fd`, which may be AT_FDCWD, and can
 * leave it neither by a symlink nor by a nested mount. */
int event_calls_open(int dir_fd, const char *path);

/* Raises IN_ATTRIB by a REMOVEXATTR, which needs no permission. Fails with -ENOSYS without /proc. */
int event_calls_attrib(int fd);
/* Raises IN_MODIFY by a SETATTR of the mtime alone, which needs ownership. */
int event_calls_modify(int fd);
/* Raises IN_CLOSE_WRITE by an open for writing, during which execve(2) of the file fails with ETXTBSY. */
int event_calls_close_write(int fd);

/* These need write permission for the directories. */
int event_calls_create(int dir_fd, const char *name, bool is_dir);
int event_calls_delete(int dir_fd, const char *name, bool is_dir);
/* Does not replace an existing name. */
int event_calls_move(int from_fd, const char *from, int to_fd, const char *to);

#endif
