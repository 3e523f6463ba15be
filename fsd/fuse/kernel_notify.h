/* Encodes and sends the notifications that invalidate the kernel's caches. Each function returns 0 or a negative errno,
 * which is -ENOENT if the kernel does not have the inode or the dentry.
 *
 * A notification that can block may wait for a reply from the event loop, so only another thread may send it.
 */
#ifndef KV_FSD_FUSE_KERNEL_NOTIFY_H
#define KV_FSD_FUSE_KERNEL_NOTIFY_H

#include "fsd/fuse/kernel_conn.h"
#include "kvcore/base/bytes.h"

/* Invalidates an inode's attributes. Never blocks. */
int kernel_notify_attrs(struct kernel_conn *conn, uint64_t ino);

/* Invalidates an inode's attributes, and its pages from `offset` unless that is negative. A length of 0 means the rest
 * of the file. Blocks on pages that are being read or written. */
int kernel_notify_inode(struct kernel_conn *conn, uint64_t ino, int64_t offset, int64_t length);

/* Writes data into an inode's pages, and raises its size to the end of the data. Blocks on a page being read. */
int kernel_notify_store(struct kernel_conn *conn, uint64_t ino, uint64_t offset, struct bytes data);

/* Drops a dentry, which unmounts whatever is mounted on it and makes getcwd(2) fail there. With `expire_only`
 * (kernel_features.can_expire_entries), the kernel only looks the name up again. Blocks on the directory's lock. */
int kernel_notify_entry(struct kernel_conn *conn, uint64_t parent, const char *name, bool expire_only);

/* Increments the connection's epoch, so that the kernel looks up each cached name again at its next use. Never blocks.
 * Fails before Linux 6.16. FUSE epochs are unrelated to a shard's epoch. */
int kernel_notify_epoch(struct kernel_conn *conn);

#endif
