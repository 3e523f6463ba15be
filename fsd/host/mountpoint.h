/* Checks whether a directory may be mounted on, and does other things at a mount point. */
#ifndef KV_FSD_HOST_MOUNTPOINT_H
#define KV_FSD_HOST_MOUNTPOINT_H

#include "kvcore/base/errmsg.h"

#include <stdbool.h>
#include <stddef.h>

/* Puts the mount point's real path in ret_path. -ENOENT, -ENOTDIR, -ENOTEMPTY (unless `nonempty`), -EBUSY (a kvfs is
 * mounted there already), or the error of reading it, with a sentence in `errmsg`. */
int mountpoint_check(const char *path, bool nonempty, char *ret_path, size_t path_bytes, struct errmsg *errmsg);

/* Opens the file `name` below the mount point, and closes it. */
void mountpoint_open(const char *path, const char *name);

/* Do the permissions that the mount shows forbid this user to make files in its root? */
bool mountpoint_denies_write(const char *path);

/* Lets the kernel read ahead as much as one message carries, if we may set that (as root). The kernel's default is 128
 * KiB. */
void mountpoint_set_readahead(const char *path, unsigned kib);

#endif
