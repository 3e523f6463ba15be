/* The embedded store: a storage engine inside the mount's process. The mount uses it as a backend, and `kv` reaches it
 * through the Unix socket in its data directory.
 *
 * Backend requests normally complete synchronously, unless the reply must wait for a disk sync. A change that only
 * needs to be written gets its own write(2) inside the call, which takes less time than the kernel needs to deliver the
 * request. Other clients may use the socket concurrently. struct embedded_hooks reports their writes, so that the mount
 * can invalidate its caches and keep its open files alive.
 */
#ifndef KV_SERVER_EMBEDDED_H
#define KV_SERVER_EMBEDDED_H

#include "kvcore/base/errmsg.h"
#include "kvcore/coherence/invalidations.h"
#include "kvcore/engine/engine.h"
#include "kvcore/rpc/backend.h"
#include "kvcore/rpc/busy_write.h"

#include <uv.h>

struct embedded;

/* Locks the data directory, creating it if needed, and loads its contents, with a progress bar on a terminal. Returns a
 * negative error and sets `errmsg` on failure. */
int embedded_open(uv_loop_t *loop, const char *dir, const struct store_config *config, struct embedded **ret_embedded,
                  struct errmsg *errmsg);

/* Like embedded_open, for a read-only store with the directory's state at an earlier moment. The directory is neither
 * locked nor changed, and the store has no socket. */
int embedded_open_past(uv_loop_t *loop, const char *dir, const struct moment *moment, struct embedded **ret_embedded,
                       struct errmsg *errmsg);

/* Like embedded_open, for the successor of a mount's daemon. The unlinked inodes that were in use stay until the loop
 * runs, so that the caller can hold them. */
int embedded_reopen(uv_loop_t *loop, const char *dir, const struct store_config *config, struct embedded **ret_embedded,
                    struct errmsg *errmsg);
/* Holds such an inode for the backend's session. Returns false for any other inode. */
bool embedded_hold_orphan(struct embedded *embedded, uint64_t id);

struct embedded_recovery {
    uint64_t index;   /* of the last write that was loaded */
    bool is_complete; /* the log is known to contain every write that the previous process acknowledged */
};
struct embedded_recovery embedded_recovery(const struct embedded *embedded);

/* Writes all records to the log, so that they survive the process, and gets the index of the last one. Returns -ENOTSUP
 * without a log, or the log's error. */
int embedded_flush(struct embedded *embedded, uint64_t *ret_index);

/* Returns the store's backend interface, which is valid until embedded_close. */
struct backend *embedded_backend(struct embedded *embedded);

/* Returns the store, for its status (kvcore/store/ops/status.h). It is valid until embedded_close. */
struct store *embedded_store(struct embedded *embedded);

/* Writes the key of an inode to `out` (KEY_BYTES_MAX bytes). Returns its length, or a negative error if it has none. */
int embedded_key_of(const struct embedded *embedded, uint64_t id, char *out);

/* Sets the HOST:MOUNTPOINT under which the backend appears in `clients` and the slow log. */
void embedded_set_label(struct embedded *embedded, const char *label);

/* Callbacks into the backend's user (the mount), which caches replies and has files open. */
struct embedded_hooks {
    /* Another client has modified the store, or inodes have expired. The mount must invalidate these items. */
    void (*on_change)(struct embedded_hooks *hooks, const struct kv_invalidation *changes, size_t count);
    /* Called before another client removes an inode's last link. Returns whether the mount uses the inode. If so, the
     * inode is held for the backend's session, as if the backend had unlinked it with the option `hold`, and must be
     * released in the same way. */
    bool (*is_in_use)(struct embedded_hooks *hooks, uint64_t id);
    /* Returns whether the kernel has the inode cached. */
    bool (*is_cached)(struct embedded_hooks *hooks, uint64_t id);
    /* A write was applied although its call failed, because the call was cancelled while waiting for the disk or the
     * log has failed. `reply` is borrowed for the call. */
    void (*on_failed_write)(struct embedded_hooks *hooks, enum kv_op op, const struct kv_reply *reply);
    /* Memory is low. The mount should submit KV_OP_INUSE soon, but not from this callback. Called only if the mount has
     * submitted that operation before. */
    void (*on_inuse_query)(struct embedded_hooks *hooks);
    /* Returns whether another client's write to the file must wait. The write is retried in each loop iteration. */
    enum store_busy (*is_busy)(struct embedded_hooks *hooks, uint64_t id, enum store_reader_wait wait);
};

/* Borrows `hooks` until embedded_close. */
void embedded_set_hooks(struct embedded *embedded, struct embedded_hooks *hooks);

/* Pauses or resumes replies to socket clients. The mount pauses them while it still has cached data that would
 * contradict those replies. Backend requests are not affected. */
void embedded_pause_replies(struct embedded *embedded, bool paused);

/* Stops listening and frees the store. on_closed, which may be NULL, fires when the loop no longer uses the store. A
 * nonzero `error`, which has already been logged, means that the last writes are not durable. */
void embedded_close(struct embedded *embedded, void (*on_closed)(void *user, int error), void *user);

#endif
