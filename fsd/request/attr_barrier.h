/* Holds back answers about attributes until the kernel's own inode has these attributes.
 *
 * read(2), lseek(2), readdir(3) and access checks go by the attributes in the kernel's own inode. If those are out of
 * date, the kernel asks the mount first. But it drops the mount's answer if anything has happened to the inode since
 * the question: a recall, a write(2) by another program here, the answer to another question (in fs/fuse the inode's
 * attr_version is newer, or its size is unstable). The program is then served by the inode's previous attributes,
 * however old they are.
 *
 * So if the program could see old data (attr_state.h), the answer waits until a thread has seen the inode to be up to
 * date, whatever else happens to the inode:
 *
 *   program: getattr ──> the server answers ──> the answer waits ·························> the program goes on
 *                                                   └──> thread: getattr, until the inode has what the thread was told
 *
 * The thread asks later than the program, so from then on the kernel drops the program's answer, and every older one
 * that is still on its way to the inode. Whoever made the change does not wait for any of this.
 *
 * The thread gets at the inode by a file handle (open_by_handle_at(2)), which only root may do: on a mount of another
 * user the answer leaves at once. The thread is in the mount only while a program waits there, so it does not keep the
 * mount busy. The kernel may hold all threads up, as they wait for pages that are being written. So no answer waits
 * longer than FS_GRACE_MS. If it is the server that holds the thread up, the program's question is asked once more, and
 * its second answer leaves after FS_GRACE_MS in any case: a server may be slow for good.
 */
#ifndef KV_FSD_REQUEST_ATTR_BARRIER_H
#define KV_FSD_REQUEST_ATTR_BARRIER_H

#include "kvcore/rpc/request.h"

#ifndef FUSE_USE_VERSION
#define FUSE_USE_VERSION 312
#endif
#include <fuse_lowlevel.h>
#include <stdatomic.h>
#include <uv.h>

enum { ATTR_BARRIER_THREADS = 3 }; /* of libuv's pool, which has four */

struct fs;
struct fs_getattr_args;
struct deferred_getattr;

/* One thread, which brings one node up to date. */
struct attr_worker {
    struct attr_barrier *barrier;
    uv_work_t work;
    uint64_t id;                                  /* 0: none */
    struct kv_attr replied;                       /* the last answer that the thread got; id 0: none yet */
    bool leased;                                  /* that answer was leased, and the node has not been recalled since */
    bool listed, unleased_pages, unchecked_reply; /* flags of the node's attr_state, to restore if the thread fails */
    bool drops_pages;        /* the thread must drop cached pages: no recall has, or its notice is held up */
    bool awaits_server;      /* the server has not answered the thread's last question yet */
    atomic_int thread;       /* the thread's number while it is in the mount */
    atomic_bool is_fetching; /* the thread is asking for the attributes, not still on its way to the node */
    int error;               /* why the thread has failed, or 0 */
};

struct attr_barrier {
    struct fs *fs;
    struct attr_worker workers[ATTR_BARRIER_THREADS];
    struct deferred_getattr *first, **last; /* answers that wait */
    uv_timer_t timer;                       /* until the first of them must leave */
    /* answers wait no more: this user may not do this, or the mount ends */
    bool is_stopped;
};

/* Borrows the loop and `fs`. */
void attr_barrier_init(struct attr_barrier *barrier, uv_loop_t *loop, struct fs *fs);
/* Sends all answers that wait. Accepts a zeroed struct. */
void attr_barrier_stop(struct attr_barrier *barrier);
/* After attr_barrier_stop. The loop must run once more. */
void attr_barrier_close(struct attr_barrier *barrier);

/* Takes the answer to this question, to send it later. False: the caller may send it at once. */
bool attr_barrier_defer(struct attr_barrier *barrier, fuse_req_t req, const struct kv_attr *attr,
                        const struct fs_getattr_args *deferred);

/* The thread that has sent this request. NULL: a program has. */
struct attr_worker *attr_barrier_find_worker(struct attr_barrier *barrier, fuse_req_t req);
/* The thread's request is answered with these attributes. */
void attr_barrier_on_reply(struct attr_worker *worker, const struct kv_attr *attr, bool leased);

/* Others have changed this node, or may change it from now on without a recall. `id` 0: that holds for every node. */
void attr_barrier_on_recall(struct attr_barrier *barrier, uint64_t id);

#endif
