/* Mounts and unmounts through libfuse, which runs fusermount3 for a user who is not root. No other module uses libfuse,
 * and libfuse never reads or writes the device.
 */
#ifndef KV_FSD_MOUNTER_H
#define KV_FSD_MOUNTER_H

#include "fsd/options.h"

struct fuse_session;

/* Returns the version of libfuse. */
const char *mounter_version(void);

/* Returns whether mounter_mount has the kernel check permissions. */
bool mounter_uses_default_permissions(const struct options *options);

/* Mounts on options->mountpoint. The caller owns the device in *ret_fd; the session has a second descriptor of it. On
 * failure, sets `errmsg` and returns -EIO. */
int mounter_mount(const struct options *options, struct errmsg *errmsg, struct fuse_session **ret_session, int *ret_fd);

/* Closes a descriptor of the device by replacing it with a broken pipe, so that a late write cannot reach another file.
 * The kernel fails all outstanding requests once the last descriptor is closed. */
void mounter_disconnect_fd(int fd);

/* Closes the session's descriptor in the same way. mounter_unmount then does not touch the mount point, where another
 * file system may be mounted by now. Accepts NULL. */
void mounter_disconnect(struct fuse_session *session);

/* Unmounts unless the connection has ended, and frees the session. Accepts NULL. */
void mounter_unmount(struct fuse_session *session);

#endif
