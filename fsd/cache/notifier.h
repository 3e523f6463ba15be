/* Tells the kernel to drop what it has cached of a node that changed behind its back, and to write back what a program
 * has changed through a mapping. The kernel caches without a limit. But an embedded store is also open to `kv` and
 * drops expired keys by itself, and a server has other mounts.
 *
 * The kernel may let a notice wait for a request that this daemon has yet to answer: it takes the directory's lock, or
 * waits for a page that is being read. So a separate thread writes the notices while the loop goes on serving. Notices
 * stay in order. The author of a change must have no answer before on_drained says that all notices have been told.
 *
 * A notice may be about an inode that the kernel does not know yet, but is just making from an older answer of ours.
 * Then the kernel would keep what that answer says. So the notice is repeated until the kernel knows the inode, or has
 * forgotten it.
 */
#ifndef KV_FSD_CACHE_NOTIFIER_H
#define KV_FSD_CACHE_NOTIFIER_H

#include "kvcore/rpc/recall.h"

#include <stdatomic.h>
#include <uv.h>

enum {
    NOTIFIER_BYTES_MAX = 64 << 20, /* of waiting notices; beyond that a notice is dropped, and the log says so */
    NOTIFIER_RETRY_US = 200,       /* until missed notices are told again */
    NOTIFIER_RETRIES_MAX = 5000,   /* times; then all cached names become invalid, which waits for nothing */
};

struct fuse_session;

struct notifier {
    struct fuse_session *session;
    uv_thread_t thread;
    uv_mutex_t mutex;
    uv_cond_t work; /* there is something to tell, or it is time to end */
    struct buf queue;
    bool is_sending;   /* the thread is writing notices */
    struct buf missed; /* notices of inodes that the kernel did not know; the thread's, while it is telling */
    unsigned retries;  /* how often the missed notices have been told again */
    bool no_epochs;    /* begin no epochs, since no names are cached (recalls.h) */
    bool started;
    bool ended; /* the thread is about to return */
    atomic_bool stopping;
    uv_async_t wakeup; /* from the thread to the loop */
    bool (*has_inode)(void *user, uint64_t id);
    void (*on_drained)(void *user);
    void (*on_stopped)(void *user);
    void *user;
};

/* Borrows the session. on_drained is called in the loop whenever all notices so far have been told. has_inode says
 * whether the kernel knows an inode, or is about to make it from an answer of ours. libuv's error. */
int notifier_start(struct notifier *notifier, uv_loop_t *loop, struct fuse_session *session,
                   bool (*has_inode)(void *user, uint64_t id), void (*on_drained)(void *user), void *user);
/* Begins to stop: waiting notices are dropped, and on_drained is not called any more. True: on_stopped is called from
 * the loop as soon as the kernel lets go of the notice being told. That notice may wait for an answer of this daemon,
 * so requests must be served until then. False: the notifier never started, there is nothing to stop. */
bool notifier_stop(struct notifier *notifier, void (*on_stopped)(void *user));

/* The node's attributes have changed, and with `data` its bytes too. False: the kernel will not be told, because the
 * notifier has not started or NOTIFIER_BYTES_MAX is reached. */
bool notifier_inode(struct notifier *notifier, uint64_t id, bool data);
/* Makes the kernel write back what programs have changed through a mapping in this range, and drop the range from its
 * cache. Length 0: to the end of the file. */
bool notifier_range(struct notifier *notifier, uint64_t id, uint64_t offset, uint64_t length);
/* The name in this directory leads to another node now, or to none, and the directory has changed. */
bool notifier_entry(struct notifier *notifier, uint64_t dir, struct bytes name);
/* Makes the kernel look the name up again at its next use, without dropping it. Needs Linux 6.2. */
bool notifier_expire_entry(struct notifier *notifier, uint64_t dir, struct bytes name);
/* Any change, except KV_CHANGE_ALL. */
bool notifier_change(struct notifier *notifier, const struct kv_change *change);

#endif
