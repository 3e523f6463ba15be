/* The embedded store: an engine in this process. The mount uses it as a backend, and `kv` through the Unix socket in
 * its data directory.
 *
 * Requests through the backend are answered at once, unless the answer has to wait until the disk has synced a change.
 * A change that only has to be written is written inside the call, by a write(2) of its own, which takes less time than
 * the kernel needs to deliver the request. Other clients may use the socket meanwhile. local_watch reports their
 * changes, so that the owner can drop its caches and keep its open files.
 */
#ifndef KV_SERVER_EMBEDDED_H
#define KV_SERVER_EMBEDDED_H

#include "kvcore/base/errmsg.h"
#include "kvcore/coherence/invalidations.h"
#include "kvcore/engine/engine.h"
#include "kvcore/rpc/backend.h"

#include <uv.h>

struct local;

/* Takes the data directory (created if missing) and loads its contents, with a progress bar on a terminal. Negative
 * with a sentence in `errmsg`. */
int local_open(uv_loop_t *loop, const char *dir, const struct store_config *config, struct local **ret_local,
               struct errmsg *errmsg);

/* The store as a backend; valid until local_close. */
struct backend *local_backend(struct local *local);

/* The owner's side: it caches what the backend has answered, and has files open. */
struct local_watcher {
    /* Another client has changed the store, or nodes have expired: the owner must forget these things. */
    void (*on_change)(struct local_watcher *watcher, const struct kv_invalidation *changes, size_t count);
    /* Another client is about to remove a node's last name. True: the owner uses the node. It is then held for the
     * backend's session, as if the backend had unlinked it with the option `hold`, and must be released in the same
     * way. */
    bool (*wants)(struct local_watcher *watcher, uint64_t id);
    /* Does the owner's kernel know the inode? */
    bool (*knows)(struct local_watcher *watcher, uint64_t id);
    /* A change has happened although its call has ended without success: it was cancelled while waiting for the disk,
     * or the log has failed. Borrowed for the call. */
    void (*on_late)(struct local_watcher *watcher, enum kv_op op, const struct kv_reply *reply);
    /* Memory is short. The owner should submit KV_OP_INUSE soon, but not from this callback. Only an owner that has
     * reported before is queried. */
    void (*on_inuse_query)(struct local_watcher *watcher);
};

/* Borrows the watcher until local_close. */
void local_watch(struct local *local, struct local_watcher *watcher);

/* While held, clients at the socket get no answers, since the owner still has caches to drop that contradict these
 * answers. Requests through the backend are not affected. */
void local_hold_answers(struct local *local, bool held);

/* Stops listening, and frees the store. on_closed (may be NULL) fires when the loop no longer uses it. `error`: 0, or
 * why the last changes are not safely on disk, which has been logged. */
void local_close(struct local *local, void (*on_closed)(void *user, int error), void *user);

#endif
