/* The store of a member of a shard. It leads, and its changes go to the others; or it follows, and repeats the changes
 * of the primary.
 *
 *                       engine_append           engine_apply                     engine_lead
 *   primary ──records──> log (write(2)) ───────> tree, sessions, history   FOLLOWS ─────────> LEADS
 *                        and memory             as far as all members have them    <─────────
 *                                                                                engine_follow
 *
 * A record is in the log before the store shows it, and only what is committed is shown. So records that were never
 * committed can be cut off the log without going back in the tree. Log and tree are the same on all members, since the
 * records are: byte for byte in the log, and applied by the one function that a restart uses, too (apply.h).
 *
 * A store that FOLLOWS changes nothing by itself: nothing expires or is evicted, no session ends. Its table of lasting
 * sessions is as the records describe it.
 *
 * NO ID AND NO INDEX IS GIVEN TWICE. Where changes are lost, the next epoch begins behind all that was given
 * (kvcore/persist/aof/epoch.h). Its first record tells the others from where on.
 */
#ifndef KV_ENGINE_ENGINE_ROLE_H
#define KV_ENGINE_ENGINE_ROLE_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/errmsg.h"
#include "kvcore/persist/aof/log_end.h"

#include <uv.h>

struct disk;
struct engine;
struct waiting_records;

struct follower {
    bool member; /* by its options, or since it was told to lead or follow */
    int error;   /* a record could not be applied, or the log lacks what the store has: only engine_reload helps */
    struct log_end end;  /* the last record that the log has taken; not up to date while the store leads */
    uint64_t sure_index; /* the store has changes up to this index that may never be committed */
    /* Records that the log has and the store has not applied, and how many bytes they are. */
    struct waiting_records *first, *last;
    uint64_t waiting_bytes;
    struct waiting_records *partial; /* a large record, of which partial_bytes have arrived; NULL: none */
    size_t partial_bytes;
    void (*on_log)(void *user);
    void *on_log_user;
    uv_prepare_t news; /* runs while on_log is to be called */
};

/* FOLLOWS: no client changes the store. `primary`: HOST:PORT for those who ask, "" while none is known. A store that
 * leads does so in place: the tree stays, and all sessions lose what a log does not describe. Call it before the
 * clients' connections are closed: what their ends would change is recorded otherwise. */
void engine_follow(struct engine *engine, const char *primary);

/* Puts whole records of the primary into this log, and applies none. -EBADMSG: a record is damaged, or
 * does not follow the one before; -ENOSPC, -EIO; -ENOMEM: also if too many records wait to be applied
 * (FOLLOW_BYTES_MAX); KV_LOADING. After an error none of these records is in the log. */
int engine_append(struct engine *engine, struct bytes records);
/* The same for one large record that arrives in parts. `offset` is the position of the part in the record; 0 starts a
 * new record and discards an incomplete one. The last part writes the record to the log. `part` must not be empty. */
int engine_append_part(struct engine *engine, uint64_t offset, struct bytes part);
/* Records up to this index are committed: applies what the log has of them. A store that has led, or was started, may
 * have changes that were never committed; it lets nobody read before it is told that they were. -EBADMSG, -ENOMEM: the
 * store is useless until engine_reload, and says LOADING to clients. */
int engine_apply(struct engine *engine, uint64_t index);

/* Is the store useless until engine_reload? */
bool engine_is_spoilt(const struct engine *engine);

/* LEADS: applies the rest of the log, writes the first record of `epoch`, whose index is *ret_index, and expects the
 * lasting sessions back. `lost`: acknowledged changes may be missing here, so ids and indexes go on far behind. If the
 * store leads already, it only begins the epoch. After an error it does what it did before: as engine_append and
 * engine_apply, or node.conf cannot be written. */
int engine_lead(struct engine *engine, uint64_t epoch, bool lost, uint64_t *ret_index);

/* A copied data directory, which was given a new node id, takes the place of the original. -errno. */
int engine_restore_id(struct engine *engine, uint64_t node_id);

/* The node has left its shard: watchers are told the id that its history will have after a restart. */
void engine_stand_alone(struct engine *engine);

/* Closes log and snapshots, lets `prepare` change the data directory (in libuv's pool; may be NULL), and loads it again
 * as at a start. Meanwhile clients are told LOADING. Then the store follows. A store that leads begins to follow at the
 * call, so the connections of its clients are to be closed at once. on_loaded fires later; if its rc is negative, `why`
 * is a sentence, and the engine can be closed, or reloaded again. */
void engine_reload(struct engine *engine, int (*prepare)(void *user, struct disk *disk, struct errmsg *errmsg),
                   void (*on_loaded)(void *user, int rc, const char *why), void *user);

/* Keys expire by the primary's clock (kvcore/store/state/expiry_clock.h). It tells what engine_time_ns returns, and its
 * replicas go by that, so that a key lives as long as it should, whoever leads. */
int64_t engine_time_ns(const struct engine *engine);
void engine_heed_time(struct engine *engine, int64_t time_ns);

/* The last record that is written to the log, and the index up to which the log is synced. */
struct log_end engine_log_end(const struct engine *engine);
uint64_t engine_log_synced(const struct engine *engine);
/* Begins to sync what is written. */
void engine_sync(struct engine *engine);
/* on_log is called when more is written or synced, at most once a turn of the loop, and never inside another call. */
void engine_watch_log(struct engine *engine, void (*on_log)(void *user), void *user);

#endif
