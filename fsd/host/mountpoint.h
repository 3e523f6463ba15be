/* Validates a mount point before mounting, and probes and tunes the mount afterwards. */
#ifndef KV_FSD_HOST_MOUNTPOINT_H
#define KV_FSD_HOST_MOUNTPOINT_H

#include "kvcore/base/buf.h"
#include "kvcore/base/errmsg.h"

#include <stddef.h>

/* Checks that kvfs can be mounted on `path`, and stores the canonical path in ret_path. On failure sets `errmsg` and
 * returns -ENOENT, -ENOTDIR, -ENOTEMPTY (unless `nonempty`), -EBUSY (a kvfs is already mounted there), or the error
 * from resolving the path. */
int mountpoint_check(const char *path, bool nonempty, char *ret_path, size_t path_bytes, struct errmsg *errmsg);

/* Lists the first entries of a directory for a message, such as "a, b, c, ...". Writes "" if there are none. */
void mountpoint_list_entries(const char *path, char *ret_names, size_t names_bytes);

/* Returns whether /etc/fstab mounts a kvfs at the canonical `path` through mount.fuse3(8). */
bool mountpoint_has_fuse_line(const char *path);

/* Lazily unmounts a kvfs at `path` whose FUSE connection has ended, and returns whether it did. Leaves a live mount and
 * any other file system in place. */
bool mountpoint_detach_dead(const char *path);

/* Returns whether an absolute path leads through the canonical `mountpoint`, which may be NULL. Sends no request to the
 * mount. Stores the remainder of the path in `ret_rest`, which is NULL or has PATH_MAX bytes. A path that is too long
 * to check counts as inside, and leaves `ret_rest` unchanged. */
bool mountpoint_contains(const char *mountpoint, const char *path, char *ret_rest);

/* The current mount points of one FUSE file system, including its bind mounts. Both members are string lists. */
struct mountpoint_set {
    struct buf paths;
    struct buf other_paths; /* of the other file systems that may block */
};

/* `mountpoint` is where `device` was mounted first. Returns 0 or -ENOMEM; close the set in either case. */
int mountpoint_set_init(struct mountpoint_set *set, const char *mountpoint, const char *device);
/* Like mountpoint_contains. Ignores the symlinks below `other_paths`. */
bool mountpoint_set_contains(const struct mountpoint_set *set, const char *path);
void mountpoint_set_close(struct mountpoint_set *set);

/* Opens and closes the file `name` below the mount point. Ignores errors. */
void mountpoint_open(const char *path, const char *name);

/* Returns whether the permissions of the mount's root forbid the current user to create files there. */
bool mountpoint_denies_write(const char *path);

/* Sets the readahead of the mount with this device number. The default is 128 KiB, and only root can change it. */
void mountpoint_set_readahead(const char *device, unsigned kib);

/* Returns -ENOTCONN for a dead mount, -ETIMEDOUT if the mount does not reply within a second, and otherwise 0. */
int mountpoint_probe(const char *path);

#endif
