/* Makes the kernel's copy of an open file current although no program has sent a getattr.
 *
 * A mapping, sendfile(2) and splice(2) use the kernel's pages and size unchecked. So when the lease of an open file
 * ends, the mount fetches its attributes again after INODE_REFRESH_MS, which renews the lease, and repairs the inode
 * (attr_barrier.h). A lock is granted only after such a refresh, as in NFS.
 *
 * If the kernel has no pages of the file, only its size has to follow. The scheduled refresh then requests a
 * subscription instead of a lease, so that no writer waits for an idle descriptor. The next read takes a lease.
 *
 * Other recalled inodes and entries are fetched only into the mount's cache, and only if a program will probably use
 * them (prefetch_recalled.c).
 */
#ifndef KV_FSD_REQUEST_INODE_REFRESH_H
#define KV_FSD_REQUEST_INODE_REFRESH_H

#include "fsd/fuse/kernel_conn.h"
#include "kvcore/base/buf.h"

#include <uv.h>

enum { INODE_REFRESH_MS = 20 };

struct fs;
struct kv_attr;
struct kv_recall;

struct inode_refresh {
    struct fs *fs;
    struct buf ids; /* the files to refresh when the timer fires */
    uv_timer_t timer;
    unsigned refetches; /* in flight */
};

void inode_refresh_init(struct inode_refresh *refresh, uv_loop_t *loop, struct fs *fs);
/* The loop must run once more afterwards. */
void inode_refresh_close(struct inode_refresh *refresh);

/* Schedules a refresh, if the file is open and may be stale. */
void inode_refresh_soon(struct inode_refresh *refresh, uint64_t id);

/* Fetches what programs will probably use of a recall. Call this after recalls_on_recall. */
void inode_refresh_on_recall(struct inode_refresh *refresh, const struct kv_recall *recall);

/* Returns whether the kernel's copy of the file needs no refresh. */
bool inode_refresh_is_current(const struct fs *fs, uint64_t id);

/* Repairs the inode, and then replies with success to `lock` unless that is NULL. `attr` is from fs_record_attr. */
void inode_refresh_repair(struct fs *fs, const struct kv_attr *attr, struct kernel_request *lock);

#endif
