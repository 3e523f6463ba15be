/* Finds the inodes of one mount that programs use, by reading /proc (proc(5)):
 *
 *   by id    each process's working directory and root, its open directories, and its files that are open for writing
 *            or locked
 *   by key   directories that are the source of a bind mount or have something mounted on them, in any mount namespace,
 *            and those that the option `notify` names, because an inotify watch ends with its directory
 *
 * The scan sees the processes that this daemon may inspect: for root all of its PID namespace, for another user that
 * user's own. It uses cached attributes only (AT_STATX_DONT_SYNC), so it sends no request to this daemon, or to another
 * FUSE or NFS server. Mounted directories are named by key because finding their ids would take a path walk.
 *
 * Files with a FUSE handle for writing are included whichever process has them. Handles cannot replace the scan: some
 * mounts have none, and FUSE has no request for chdir.
 */
#ifndef KV_FSD_HOST_OPEN_SCAN_H
#define KV_FSD_HOST_OPEN_SCAN_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

#include <stdatomic.h>

/* The result of a scan. A zeroed struct is an empty result. */
struct open_scan {
    struct buf refs; /* one struct kv_ref for each inode; at most OPEN_INODES_MAX, and directories come first */
    struct buf keys; /* the memory that keys in `refs` point to */
    bool truncated;  /* more inodes are in use than a report can hold */
};

/* Scans for inodes of the file system with this device number, such as "0:39". `subdir` is the key of the mounted
 * directory, or empty for the store's root. Ids are the st_ino values that the kernel reports, and the mount's root is
 * omitted. Returns early once *cancelled is set, and omits inodes if memory runs out. A scan is slow on a large host,
 * so call this in a worker thread. `watched` is a string list of paths relative to the mount point, and `writers` an
 * array of uint64_t ids; both are included. */
void open_scan_run(const char *device, struct bytes subdir, struct bytes watched, const struct buf *writers,
                   const atomic_bool *cancelled, struct open_scan *ret_scan);
void open_scan_close(struct open_scan *scan);

#endif
