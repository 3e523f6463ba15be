/* Keeps a process that has lost a lock from reading or writing the file: its calls fail with EIO until it unlocks or
 * closes the file. kvcore/store/session/fencing.h describes the store's side.
 *
 *   a request ──> the caller has lost a lock on the file ──> EIO
 *             ──> the mount holds locks on the file ──> sent with `locked` ──> rejected twice ──> the locks are lost
 *                                                                                 └──> the request starts over
 *
 * One rejection proves nothing, since the request may have been resent after a regular unlock by another process.
 *
 * THE CALLER. FUSE does not say through which descriptor a request comes, only from which thread. So a lost POSIX lock
 * fences its process, and a lost flock(2) or OFD lock fences every process that has its open file description. The
 * write-back of a mapping has no thread, and fails for all processes.
 *
 * CACHED READS. The kernel may cache no attributes of a file with a lost lock. It then sends a getattr before each
 * read(2), also if it has the pages, and that getattr fails.
 */
#ifndef KV_FSD_REQUEST_FENCE_H
#define KV_FSD_REQUEST_FENCE_H

#include "kvcore/base/buf.h"
#include "kvcore/rpc/request.h"

struct fs;
struct fs_call;

/* The fence's part of a call. Zeroed: no request with `locked` is in flight. */
struct fence_call {
    uint64_t id; /* the locked file; 0: none */
    unsigned rejections;
    struct kv_request request; /* a copy, for a retry */
    struct buf bytes;          /* what the copy borrows */
};

void fence_call_close(struct fence_call *fence);

/* Call it before each request to a server. Returns the reply if the request must fail. Otherwise it may add
 * KV_OPT_LOCKED to *options, and records a lock request as in flight (lock_calls.h). */
const struct kv_reply *fence_prepare(struct fs_call *call, const struct kv_request *request, uint64_t *options);
/* Call it for each reply. Returns the request to send again; NULL: the reply is final. */
const struct kv_request *fence_retry(struct fs_call *call, const struct kv_reply *reply);

/* For lock_mount.on_loss: drops the file from the kernel's cache. `user` is the struct fs. */
void fence_invalidate(void *user, uint64_t id);

/* Must the kernel ask for the file's attributes at each use? */
bool fence_forbids_caching(const struct fs *fs, uint64_t id);

#endif
