/* Decides which handles bypass the page cache, and keeps that cache coherent with their writes.
 *
 * The kernel combines cached pages with its own size of the file, and splits a cached write at page boundaries. Both go
 * wrong while another host changes the size. So only the readers of quiet files (quiet_time.h) use pages.
 *
 * The kernel invalidates the written range before it sends a direct write. For an asynchronous write (AIO, io_uring) it
 * does not invalidate the range again when the reply arrives. A buffered read in between would put the old data, or the
 * old size and mtime, back into the cache permanently.
 *
 * So the mount invalidates the range and the attributes before it replies to a direct write. The attributes are
 * invalidated inline. Invalidating pages needs the notifier thread, which doubles the latency of a small write, so it
 * is done only for a file that has had buffered I/O. If that was DIRECT_IO_COLD_MINUTES ago or more, the whole file is
 * invalidated once, and its later direct writes are fast again.
 *
 * A buffered read may keep a page locked while the kernel withholds its request because too many requests are in
 * flight. The notifier would then wait for that page, and the write replies for the notifier. To avoid this deadlock,
 * only half of the requests that the kernel allows may wait for the notifier. Further writes get their reply while the
 * invalidation is still in progress.
 *
 * Rejected: making all direct writes synchronous (no FUSE_CAP_ASYNC_DIO), which halves the throughput at queue depth
 * 16.
 */
#ifndef KV_FSD_COHERENCE_DIRECT_IO_H
#define KV_FSD_COHERENCE_DIRECT_IO_H

#include "fsd/fuse/kernel_reply.h"

struct client;
struct fs;
struct fs_call;
struct kv_attr;
struct open_inode;

enum { DIRECT_IO_COLD_MINUTES = 2 };

struct direct_io {
    unsigned waiting, waiting_max; /* the number of direct writes that wait for the notifier, and its limit */
    const struct client *client;   /* borrowed; NULL for an embedded store */
};

/* Returns whether a new handle with these open(2) flags gets FOPEN_DIRECT_IO. */
bool direct_io_is_needed(struct fs *fs, const struct open_inode *inode, int flags);
/* Returns whether every handle with O_RDWR gets it. Such a handle then reads pages only for a mapping or splice(2). */
bool direct_io_covers_writers(const struct fs *fs);
/* Call this for each new version of an inode that the kernel references. */
void direct_io_record_version(struct fs *fs, const struct kv_attr *attr);

/* Returns whether a read or write is direct. The kernel sets lock_owner only for direct I/O. */
static inline bool direct_io_is_direct(const struct kernel_file *file) { return file->lock_owner; }

/* Records that the page cache may get data of this file, unless the read or write is direct. */
void direct_io_record_buffered(struct fs *fs, uint64_t id, const struct kernel_file *file);

/* Call this after each successful direct write. If it returns true, wait for the notifier (fs_await_kernel), call
 * direct_io_on_notified, and only then reply to the write. */
bool direct_io_on_written(const struct fs_call *call, uint64_t offset, uint64_t size);
void direct_io_on_notified(struct direct_io *direct_io);

#endif
