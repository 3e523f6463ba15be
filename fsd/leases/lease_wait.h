/* Delays the getattrs and opens after which the kernel would use cached data that may be stale.
 *
 *   request ──> waits for the cache lease ──> waits for the directory's unleased names ──> dispatched
 *               (cache_lease.h)               (unleased_names.h, timed_names.h, taken_names.h)
 *
 * Requests wait before they are dispatched, so that contended_dirs.h sees them after the recalls that have arrived
 * meanwhile. Other requests never wait here, because notifications need their callers' locks. For the same reason a
 * getattr under a directory's lock does not wait for names. If the mount cannot read the caller's kernel stack, such a
 * wait ends when the server has confirmed the names (name_checks.h).
 *
 * If a name has changed, the caller's system call decides. A listing uses no dentry, and continues. A call that may
 * change a name gets ESTALE once, so it releases its locks and resolves its paths again (retry_estale in fs/namei.c).
 * The kernel does that only once, so a call that has had ESTALE for another reason is not restarted. Any other
 * deadlock ends with an epoch.
 *
 * Signals and the option soft end a wait as they end a call to the store.
 */
#ifndef KV_FSD_LEASES_LEASE_WAIT_H
#define KV_FSD_LEASES_LEASE_WAIT_H

#include "fsd/fuse/kernel_conn.h"
#include "kvcore/base/buf.h"

#include <uv.h>

enum {
    LEASE_WAIT_POLL_MS = 5,
    LEASE_WAIT_STUCK_MS = 1000,     /* how long the expiry of names may make no progress */
    LEASE_WAIT_LOCKED_MS = 250,     /* likewise, if the caller may hold the directory's lock */
    LEASE_WAIT_CHECK_DIVISOR = 8,   /* the names are checked at the server after this fraction of those times */
    LEASE_WAIT_RESTART_MS = 120000, /* a restarted call may wait for an outage, or end without a request */
    LEASE_WAIT_RESTARTS_MAX = 1024, /* a further restarted call replaces the oldest */
    LEASE_WAIT_OPEN_MS = 20,        /* the attributes of a file get a timeout once it has been open for this long */
};

struct fs;

struct lease_wait {
    uint32_t timeout_ms; /* with the option soft; otherwise 0 */
    uint64_t count;      /* requests that have waited for the cache lease */
    /* The fields below are private. */
    struct buf opens;     /* an array of struct recent_open, oldest first */
    struct buf restarts;  /* an array of struct restarted_call */
    int64_t restarted_ms; /* when this module last restarted a call, on clock_now_ms */
    uv_timer_t open_timer;
};

void lease_wait_init(struct fs *fs, uv_loop_t *loop);
/* The loop must run once more afterwards. */
void lease_wait_close(struct fs *fs);

/* Returns true if the request is deferred (deferred_requests.h). */
bool lease_wait_defer(struct kernel_request *req, const struct fuse_in_header *message);
/* Checks the waiting requests in the next loop iteration. Call it when the notifier has drained its queue. */
void lease_wait_wake(struct fs *fs);
/* Call this before any reply with ESTALE. `unique` is the kernel's number of the request. */
void lease_wait_on_estale(struct fs *fs, uint64_t unique);
/* Returns whether a request to an unreachable shard may keep a directory locked, and so block the notifier. */
bool lease_wait_has_locked_dir(const struct fs *fs);
/* Like fs_awaits_store, but includes the wait for the cache lease. */
bool lease_wait_awaits_store(const struct kernel_request *req);
/* Call this before replying to an open. The kernel may have the file's attributes without a timeout. */
void lease_wait_on_open(struct fs *fs, uint64_t id, uint64_t fh);

#endif
