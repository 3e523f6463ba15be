/* Delays a getattr reply until the kernel's inode has the attributes in that reply.
 *
 * read(2), lseek(2), readdir(3) and access checks use the attributes in the kernel's inode, and send a getattr first if
 * those have expired. But the kernel discards the reply if anything has touched the inode since the request: a recall,
 * a local write(2), or the reply to another getattr (in fs/fuse, attr_version is newer or the size is unstable). The
 * program then runs with the inode's previous attributes, however old they are.
 *
 * So if the program could see stale data (attr_state.h), its reply is deferred until a worker thread has verified that
 * the inode is current:
 *
 *   program: getattr ──> the server replies ──> the reply is deferred ··················> the program continues
 *                                                  └──> worker: getattr, until the inode matches the worker's reply
 *
 * The worker's getattr is newer than the program's, so afterwards the kernel discards the program's reply and every
 * older reply that it has not applied yet. The client that made the change does not wait for any of this.
 *
 * The worker opens the inode with open_by_handle_at(2), which only root may use. On another user's mount, on that of a
 * replica, and without a known mount point, a reply is deferred only to drop pages whose change the kernel cannot see
 * (attr_state.hidden_change).
 *
 * A worker is inside the mount only while a program is waiting there, so it does not keep the mount busy. All workers
 * may block in the kernel on pages under write-back, so no reply is deferred for longer than FS_GRACE_MS. If the worker
 * is waiting for the server instead, the program's getattr is retried once. The second reply is sent after at most
 * FS_GRACE_MS in any case, because a server may be permanently slow.
 */
#ifndef KV_FSD_REQUEST_ATTR_BARRIER_H
#define KV_FSD_REQUEST_ATTR_BARRIER_H

#include "fsd/fuse/kernel_conn.h"
#include "kvcore/rpc/request.h"

#include <stdatomic.h>
#include <uv.h>

enum { ATTR_BARRIER_THREADS = 3 }; /* out of the four threads in libuv's pool */

struct attr_state;
struct fs;
struct fs_getattr_args;
struct deferred_getattr;

/* A worker thread that refreshes one inode. */
struct attr_worker {
    struct attr_barrier *barrier;
    uv_work_t work;
    uint64_t id;              /* the inode, or 0 if the worker is idle */
    uint64_t deferred_before; /* the barrier's deferred_count when the worker started */
    /* the last reply that the worker received; its id is 0 before the first */
    struct kv_attr replied;
    bool leased; /* that reply was leased, and the inode has not been recalled since */
    /* flags of the inode's attr_state, restored if the worker fails */
    bool listed, stale_pages, hidden_change, unchecked_reply;
    /* the worker must invalidate cached pages, because they may be stale or a notification is stuck */
    bool drops_pages;
    bool drops_unverified;   /* it does so even if it cannot open the inode */
    bool awaits_server;      /* the server has not replied to the worker's last getattr yet */
    atomic_int thread;       /* the thread id while the worker is inside the mount */
    atomic_bool is_fetching; /* the worker has opened the inode and is fetching its attributes */
    int error;               /* the worker's result: 0 or -errno */
};

struct attr_barrier {
    struct fs *fs;
    struct attr_worker workers[ATTR_BARRIER_THREADS];
    struct deferred_getattr *first, **last; /* the deferred replies, oldest first */
    uint64_t deferred_count;                /* the total number of deferred replies */
    uv_timer_t timer;                       /* fires when the oldest deferred reply is due */
    bool is_unprivileged;                   /* a worker was not permitted to open an inode */
    bool is_stopped;                        /* replies are no longer deferred, because the mount is ending */
};

/* Borrows the loop and `fs`. */
void attr_barrier_init(struct attr_barrier *barrier, uv_loop_t *loop, struct fs *fs);
/* Sends all deferred replies and defers no more. Accepts a zeroed struct. */
void attr_barrier_stop(struct attr_barrier *barrier);
/* Call this after attr_barrier_stop. The loop must run once more afterwards. */
void attr_barrier_close(struct attr_barrier *barrier);

/* Defers the reply to a getattr if necessary. Returns false if the caller must send the reply itself. */
bool attr_barrier_defer(struct attr_barrier *barrier, struct kernel_request *req, const struct kv_attr *attr,
                        const struct fs_getattr_args *deferred);

/* Returns whether the inode with this state may have stale pages, including those that a worker is about to drop. */
bool attr_barrier_has_stale_pages(const struct attr_barrier *barrier, uint64_t id, const struct attr_state *state);

/* Returns the worker that sent this request, or NULL if another program sent it. */
struct attr_worker *attr_barrier_find_worker(struct attr_barrier *barrier, struct kernel_request *req);
/* Records the attributes that are being returned to the worker. */
void attr_barrier_on_reply(struct attr_worker *worker, const struct kv_attr *attr, bool leased);

/* Records that another client has changed the inode, or may change it without a recall. An `id` of 0 means all
 * inodes. */
void attr_barrier_on_recall(struct attr_barrier *barrier, uint64_t id);

#endif
