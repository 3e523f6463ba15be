/* Sends FUSE notifications, which make the kernel drop its cached copy of an inode or dentry, or write back pages that
 * were modified through a mapping. They are needed because the kernel caches without a timeout, while the store also
 * changes in other ways: through `kv`, by expiry, or from other mounts of a server.
 *
 * A notification may block on a request to which this daemon has not replied yet, because it takes the directory's lock
 * or waits for a page that is being read. So a separate thread writes the notifications, in order, while the event loop
 * keeps serving requests. The client that made a change must not get its reply before on_drained is called.
 *
 * A notification may refer to an inode that the kernel is still creating from an earlier reply, and the kernel would
 * then cache that reply's stale attributes. So the notification is retried until the kernel has created the inode or
 * forgotten it.
 */
#ifndef KV_FSD_CACHE_NOTIFIER_H
#define KV_FSD_CACHE_NOTIFIER_H

#include "kvcore/rpc/notifications.h"

#include <stdatomic.h>
#include <uv.h>

enum {
    NOTIFIER_BYTES_MAX = 64 << 20, /* the queue's size; further notifications are dropped and an error is logged */
    NOTIFIER_RETRY_US = 200,       /* the delay before missed notifications are retried */
    NOTIFIER_RETRIES_MAX = 5000,   /* after that, an embedded store needs a FUSE epoch */
};

struct kernel_conn;

struct notifier {
    struct kernel_conn *conn;
    uv_thread_t thread;
    uv_mutex_t mutex;
    uv_cond_t work; /* signalled when the queue gets an entry or the thread must stop */
    struct buf queue;
    bool is_sending; /* the thread is writing notifications */
    /* notifications for inodes that the kernel did not have; owned by the thread while is_sending */
    struct buf missed;
    unsigned retries;     /* how often the missed notifications have been retried */
    bool has_timed_names; /* every dentry times out by itself, so the last retry needs no epoch */
    uint64_t epochs;      /* how often the FUSE epoch was incremented */
    bool started;
    bool ended; /* the thread is about to return */
    atomic_bool stopping;
    atomic_size_t unsent_entries; /* dentry notifications that are queued or being sent */
    uint64_t queued_entries;      /* all dentry notifications so far */
    uv_async_t wakeup;            /* lets the thread wake the event loop */
    bool (*has_inode)(void *user, uint64_t id);
    void (*on_drained)(void *user);
    void (*on_stopped)(void *user);
    void *user;
};

/* Starts the thread. Borrows `conn`. on_drained is called from the loop whenever all queued notifications have
 * been sent. has_inode returns whether the kernel has an inode or is about to create it from a reply. Returns a libuv
 * error on failure. */
int notifier_start(struct notifier *notifier, uv_loop_t *loop, struct kernel_conn *conn,
                   bool (*has_inode)(void *user, uint64_t id), void (*on_drained)(void *user), void *user);
/* Starts to shut down: drops the queued notifications and stops calling on_drained. Returns true if on_stopped will be
 * called from the loop, once the notification in progress has returned. That notification may be blocked on a request,
 * so keep serving requests until then. Returns false if the notifier was never started. */
bool notifier_stop(struct notifier *notifier, void (*on_stopped)(void *user));

/* Invalidates the inode's attributes, and with `data` also its pages. Like the functions below, returns false if
 * nothing was queued because the notifier is not running or NOTIFIER_BYTES_MAX is reached. */
bool notifier_inode(struct notifier *notifier, uint64_t id, bool data);
/* Makes the kernel write back the dirty mapped pages in this range and drop the range from its cache. A length of 0
 * extends to the end of the file. */
bool notifier_range(struct notifier *notifier, uint64_t id, uint64_t offset, uint64_t length);
/* Invalidates the dentry and its directory's attributes, after the name was removed or now refers to another inode. */
bool notifier_entry(struct notifier *notifier, uint64_t dir, struct bytes name);
/* Makes the kernel look the name up again at its next use, without dropping it. Needs Linux 6.2. */
bool notifier_expire_entry(struct notifier *notifier, uint64_t dir, struct bytes name);
/* Queues the notification that matches `change`. It covers no dentry unless `change` has a name. */
bool notifier_change(struct notifier *notifier, const struct kv_invalidation *change);

/* Has on_drained called once the queue is empty, even if it is empty now. */
void notifier_report_drain(struct notifier *notifier);

/* Returns whether a notification is queued or being sent. */
bool notifier_is_busy(struct notifier *notifier);

/* Returns the number of the last dentry notification that was sent. They are numbered by `queued_entries`. */
static inline uint64_t notifier_sent_seq(const struct notifier *notifier)
{
    return notifier->queued_entries - notifier->unsent_entries;
}

/* Increments the FUSE epoch without blocking, and counts and logs that. This is a last resort, because it unmounts
 * nested mounts. `cause` completes "invalidated all cached names because". */
void notifier_begin_epoch(struct notifier *notifier, const char *cause);

#endif
