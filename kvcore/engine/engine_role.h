/* The engine's interface for replication. The store of a shard member is either the primary, whose records are sent to
 * the other members, or a replica, which applies the primary's records.
 *
 *                        engine_append           engine_apply                         engine_promote
 *    primary ──records──> log (write(2)) ───────> tree, sessions, history     replica ─────────────> primary
 *                         and memory              up to the commit index              <─────────────
 *                                                                                     engine_demote
 *
 * A replica logs a record before applying it, and applies only committed records. Uncommitted records can therefore be
 * truncated from the log without undoing anything in the tree (engine_truncate). All members have the same log and
 * tree, because they store the records byte for byte and apply them with the function that recovery also uses
 * (apply.h).
 *
 * A replica never modifies its store on its own: nothing expires or is evicted, and no session ends. Its table of
 * resumable sessions is exactly what the records describe.
 *
 * No id or index is ever issued twice. If writes were lost, the next epoch starts above everything that was issued
 * (kvcore/persist/aof/epoch.h), and its first record gives the other members the new starting point.
 */
#ifndef KV_ENGINE_ENGINE_ROLE_H
#define KV_ENGINE_ENGINE_ROLE_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/persist/aof/log_end.h"
#include "kvcore/persist/aof/offset_index.h"

#include <uv.h>

struct disk;
struct engine;
struct pending_records;

struct engine_role {
    bool is_member; /* set by the engine's options, or by the first promotion or demotion */
    int error;      /* a record could not be applied, or the log lacks applied writes; only engine_reload clears this */
    struct log_end end;         /* last record in the log; not maintained on a primary */
    uint32_t end_checksum;      /* of that record; 0 if it has not been read */
    uint64_t uncommitted_index; /* the store has applied writes up to this index that may never be committed */
    /* Records that are logged but not yet applied, and their total size. */
    struct pending_records *first, *last;
    uint64_t pending_bytes;
    struct pending_records *partial; /* a large record of which partial_bytes have arrived, or NULL */
    size_t partial_bytes;
    struct offset_entry truncation_entry; /* during engine_truncate: where to start reading the log */
    uint64_t bucket_epoch, bucket_hash;   /* see struct ack; the owner of the engine sets them */
    void (*on_log)(void *user);
    void *on_log_user;
    /* If set, called when the store has become the primary, and when it is about to become a replica. */
    void (*on_change)(void *user, bool is_primary);
    void *on_change_user;
    uv_prepare_t notifier; /* active while a call of on_log is pending */
};

/* Makes the store a replica, which clients cannot modify. `primary` is the HOST:PORT to which clients are redirected,
 * or "" if unknown. A primary is demoted in place: it keeps its tree, and its sessions lose all state that the log does
 * not describe. Call this before closing the client connections, or their cleanup would be logged as writes. */
void engine_demote(struct engine *engine, const char *primary);

/* Appends complete records from the primary to the log, without applying them. Returns -EBADMSG if a record is corrupt
 * or does not follow its predecessor; -ENOMEM if out of memory or if too many records are not yet applied
 * (UNAPPLIED_BYTES_MAX); -ENOSPC, -EIO or KV_LOADING. On failure, none of the records is in the log. */
int engine_append(struct engine *engine, struct bytes records);
/* Like engine_append, for one large record that arrives in parts. `offset` is the position of the part in the record; 0
 * starts a new record and discards an incomplete one. The last part writes the record to the log. `part` must not be
 * empty. */
int engine_append_part(struct engine *engine, uint64_t offset, struct bytes part);
/* Applies the logged records up to the commit index `index`. A store that was just started or demoted may contain
 * uncommitted writes, and serves no reads until the commit index covers them. After -EBADMSG or -ENOMEM, the store is
 * unusable until engine_reload, and replies LOADING to clients. */
int engine_apply(struct engine *engine, uint64_t index);

/* Returns whether the store is unusable until engine_reload. */
bool engine_is_corrupt(const struct engine *engine);

/* Makes the store the primary: applies the rest of the log, writes the first record of `epoch`, sets *ret_index to its
 * index, and starts the grace period for resumable sessions. If the store is already the primary, only starts the
 * epoch. `lost` means that acknowledged writes may be missing here, so that new ids and indexes must start far above
 * the old ones.
 *
 * Returns the errors of engine_append and engine_apply, the error from saving node.conf, or -EINPROGRESS while that
 * save is in progress. The store then keeps its role, and the caller may repeat the call, also with a higher epoch.
 */
int engine_promote(struct engine *engine, uint64_t epoch, bool lost, uint64_t *ret_index);
/* Like engine_promote, for a node that leaves its shard. A primary has lost nothing, so it keeps its write verifier. */
int engine_promote_standalone(struct engine *engine);

/* Restores the original node id in a copied data directory, which was given a new id, so that the copy replaces the
 * original. Returns -errno on failure, or -EINPROGRESS if the call must be repeated when node.conf has been saved. */
int engine_restore_id(struct engine *engine, uint64_t node_id);

/* Called when the node has left its shard. Gives `watch` clients the history id that will be valid after a restart. */
void engine_leave_shard(struct engine *engine);

/* Closes the log and the snapshots, calls `prepare` (which may be NULL) in the thread pool to modify the data
 * directory, and loads the directory again as at startup. Clients get LOADING until then, and afterwards the store is a
 * replica. A primary is demoted during this call, so the caller must close its client connections immediately.
 *
 * Calls on_loaded later. If its rc is negative, its last argument is the error message, and the engine can be closed or
 * reloaded again.
 */
void engine_reload(struct engine *engine, int (*prepare)(void *user, struct disk *disk, struct errmsg *errmsg),
                   void (*on_loaded)(void *user, int rc, const char *error), void *user);

/* Returns whether a replica can truncate its log at `end` and keep its store: it has applied none of the later
 * records. A former primary has applied its whole log, and so has a store that was just loaded. */
bool engine_can_truncate(const struct engine *engine, struct log_end end);
/* Truncates the log as log_truncate does, and keeps the store; requires engine_can_truncate. Clients get LOADING for
 * the time of some syncs, and a running snapshot starts again.
 *
 * Calls on_done later. If its rc is negative, its last argument is the error message, the log may or may not be
 * truncated, and the engine must be closed or reloaded.
 */
void engine_truncate(struct engine *engine, struct log_end end, void (*on_done)(void *user, int rc, const char *error),
                     void *user);

/* Keys expire by the primary's expiry clock (expiry_clock.h). The primary sends the result of
 * engine_time_ns, and its replicas pass it to engine_adopt_time, so that a failover does not change any key's lifetime.
 */
int64_t engine_time_ns(const struct engine *engine);
void engine_adopt_time(struct engine *engine, int64_t time_ns);

/* These return the last record written to the log, and the index up to which the log is synced. */
struct log_end engine_log_end(const struct engine *engine);
uint64_t engine_log_synced(const struct engine *engine);
/* On a replica, returns the checksum of the last record, or 0 if that record is not in the log. The first call after a
 * load or a demotion blocks, and scans at most one segment. */
uint32_t engine_log_checksum(struct engine *engine);
/* Starts syncing everything written so far. */
void engine_sync(struct engine *engine);
/* Registers on_log, which is called when more of the log is written or synced: at most once per loop iteration, and
 * never from inside another call. */
void engine_watch_log(struct engine *engine, void (*on_log)(void *user), void *user);

#endif
