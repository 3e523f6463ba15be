/* Checks a FUSE device that another program has mounted and passed to kvfs as /dev/fd/N, and finds its mount point.
 * Does not access the mount, where every call blocks until kvfs serves it.
 */
#ifndef KV_FSD_HOST_PASSED_DEVICE_H
#define KV_FSD_HOST_PASSED_DEVICE_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

/* Checks that `fd` is a mounted FUSE device that awaits its daemon, and keeps child processes from inheriting it. On
 * failure, sets `errmsg` and returns -EBADF. */
int passed_device_accept(int fd, struct errmsg *errmsg);

/* If `path` is empty, stores the mount point there, provided that the kernel names the device's connection (Linux 6.16)
 * and this mount namespace has the mount. Otherwise checks `path`, and on failure sets `errmsg` and returns -EINVAL. */
int passed_device_locate(int fd, char *path, size_t path_bytes, struct errmsg *errmsg);

#endif
