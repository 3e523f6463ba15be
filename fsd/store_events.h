/* Applies the store's unsolicited events to the kernel's caches and the mount's state.
 *
 *   embedded store   changes by `kv` or by expiry ──> kernel notifications ──> drained ──> the writer gets its reply
 *   server           leases, recalls (recalls.h), in-use queries, and the reclaiming of held inodes and locks
 *
 * The kernel caches without a timeout, so everything that it caches must be invalidated by this module, or by the
 * keeper if this process cannot run (keeper.h).
 */
#ifndef KV_FSD_STORE_EVENTS_H
#define KV_FSD_STORE_EVENTS_H

#include "fsd/cache/notifier.h"
#include "fsd/coherence/attr_barrier.h"
#include "fsd/host/open_reporter.h"
#include "fsd/leases/dir_follower.h"
#include "fsd/leases/recalls.h"
#include "kvcore/client/client.h"
#include "kvcore/rpc/busy_write.h"

struct store_events {
    struct fs *fs;
    struct notifier notifier;
    struct open_reporter reporter;
    struct dir_follower follower;
    /* For an embedded store: */
    void (*pause_replies)(void *user, bool held);
    void *user;
    bool replies_paused;
    struct attr_wait append_wait; /* for the end of a program's append; idle if its id is 0 */
    bool is_notifying;            /* the paused replies wait for the notifier, and not only for the follower */
    /* For a server: */
    struct client *client; /* NULL for an embedded store */
    struct recalls recalls;
    uint64_t delayed_seq;               /* the recall whose acknowledgement waits for the follower, or 0 */
    uint32_t timeout_ms;                /* with the option soft; otherwise 0 */
    int64_t lease_end_ms, cache_end_ms; /* the last deadlines, which may precede fs_init */
    int64_t connect_ms;                 /* when a shard last replied to `hello` */
    uint64_t early_query;               /* the number of an in-use query that arrived before the mount was up, or 0 */
    uv_timer_t overdue_timer;           /* runs while a cluster's in-use queries wait (inuse_replies_send_overdue) */
    uv_timer_t unpin_timer;             /* fires when inuse_replies_on_unpinned is due */
    uv_timer_t check_timer;
    void (*on_stopped)(void *user);
    void *stopped_user;
};

/* Initializes for an embedded store. Borrows all arguments, and `fs` need not be initialized yet. `pause_replies`
 * withholds the replies to the store's other clients, so that a writer gets its reply only after the kernel has dropped
 * the stale data. */
void store_events_init_embedded(struct store_events *events, struct fs *fs,
                                void (*pause_replies)(void *user, bool held), void *user);
/* Invalidates the kernel's caches after a change by another client of the embedded store, or by expiry. */
void store_events_on_change(struct store_events *events, const struct kv_invalidation *change);
/* Returns whether another client's write to the file must wait: while the kernel gets a new size, for a reader
 * (small_reads.h), and between the requests of one append. The kernel does not mark the last of those, so this starts a
 * wait for the inode's lock. */
enum store_busy store_events_poll_busy(struct store_events *events, uint64_t id, enum store_reader_wait wait);
/* Handles a write that succeeded after its caller had already received an error or been interrupted. The kernel still
 * has the old state cached, and the store may hold a newly unlinked inode for this mount. */
void store_events_on_late_reply(struct store_events *events, enum kv_op op, const struct kv_reply *reply);
/* Initializes for a server, and sets the callbacks in `options`. The caller then creates the client and sets
 * events->client before the loop runs. */
void store_events_init_server(struct store_events *events, struct fs *fs, uv_loop_t *loop,
                              struct client_options *options);

/* Connects this module to `fs`. Call it after fs_init. */
void store_events_attach(struct store_events *events);
/* Starts the notifier and the open-inode reporter. Call it when the kernel starts to use the mount. */
void store_events_start(struct store_events *events, uv_loop_t *loop);
/* Stops sending notifications, and calls on_stopped either immediately or later from the loop. The loop must keep
 * serving requests until then. */
void store_events_stop(struct store_events *events, void (*on_stopped)(void *user), void *user);
/* Call this after the device has been closed, or if it was never opened. The loop must run once more afterwards. */
void store_events_close(struct store_events *events);

#endif
