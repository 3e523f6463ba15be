/* The journal writes the store's changes to the log, and says when an answer may leave.
 *
 *   record_builder.h ──> one record ──aof_append──> [memory]
 *   once a turn of the loop, before answers leave: aof_write, one write(2)   ──> written
 *   in libuv's pool, one at a time: aof_sync                                 ──> synced ──> the gate opens
 *
 * A TURN. Whoever sends answers calls journal_write first. If nobody does, the journal's own idle handle calls it
 * before the loop waits. So a pipeline of many requests, or one request from each of many connections, is one write(2).
 *
 * GROUP COMMIT. A sync covers all records written before it began. Later records wait for the next sync, which begins
 * as soon as the first has ended. So the disk is never idle while an answer waits, and has only one sync to do at a
 * time. If no answer waits, one sync a second bounds what a power loss can take.
 *
 * A SHARED LOG (journal_share) is repeated by the replicas of a shard. Then each answer that tells of a change waits at
 * least until the shard has committed that change, and one that has to be synced until every member has synced it. The
 * shard says how far it is (journal_committed).
 *
 * FAILURE. A disk that is full refuses the request before it runs (journal_room reserves JOURNAL_RESERVE_BYTES for
 * requests that make the store smaller). If a write or sync fails, the log is broken: the answers that wait for it
 * become errors, further changes are refused, and reads go on; in a shard not those of changes that the log has lost,
 * which are committed only when the log is mended. A snapshot mends the log: when one is safely on disk,
 * journal_mend begins a new segment behind it.
 */
#ifndef KV_ENGINE_WRITER_AOF_WRITER_H
#define KV_ENGINE_WRITER_AOF_WRITER_H

#include "kvcore/engine/writer/commit_queue.h"
#include "kvcore/engine/writer/record_builder.h"
#include "kvcore/persist/aof/aof.h"
#include "kvcore/store/exec/store.h"

#include <uv.h>

enum { JOURNAL_RESERVE_BYTES = 1 << 20, JOURNAL_SYNC_PERIOD_MS = 1000 };

struct journal {
    uv_loop_t *loop;
    struct aof *aof; /* NULL: the journal is closed */
    struct recorder recorder;
    uint64_t writes, syncs, bytes; /* counters: writes of records, syncs, bytes of records */
    int last_error;                /* 0: none so far */
    uint64_t errors;
    bool full;                                   /* a request was refused because the disk is full */
    void (*on_failure)(struct journal *journal); /* the log could not be written or synced; NULL: nobody cares */
    void (*on_news)(struct journal *journal);    /* more is written or synced, or is to be synced; NULL: nobody cares */
    /* The fields below are private. */
    struct sync_gate synced, replicated; /* answers that wait; `replicated`: for the shard */
    uint64_t sync_wanted;                /* somebody waits until the log is synced up to here */
    uint64_t news_written;               /* how far the log was written at the last on_news */
    bool shared;
    uint64_t committed, committed_synced; /* if shared: how far the shard is */
    bool told;                            /* it was logged that the log is broken */
    uv_idle_t turn;
    uv_timer_t timer;
    uv_work_t work;
    bool syncing;
    int sync_error;
    int open_handles;
    int end_error; /* after the end: 0, or why the last records are not safely on disk */
    void (*on_closed)(void *user);
    void *user;
};

/* Records all changes of the store from now on. Takes the aof, which must be at the store's present index. */
void journal_open(struct journal *journal, uv_loop_t *loop, struct store *store, struct aof *aof, uint64_t epoch);

/* Writes and syncs everything; the store must not change any more. Answers that still wait end with -ECANCELED.
 * on_closed fires when the loop no longer uses the journal. */
void journal_close(struct journal *journal, void (*on_closed)(void *user), void *user);

/* Is there room on the disk for a record of this size? 0, or negative with a text in the reply (may be NULL). */
int journal_room(struct journal *journal, uint64_t bytes, bool shrinks, struct kv_reply *reply);

/* Writes all pending records. Returns 0 or an error; after an error the answers that wait for `written` must become
 * errors. Costs nothing if no record is pending. */
int journal_write(struct journal *journal);

/* Writes whole records that are not the recorder's, by one write(2) (aof_write_records): those of another node, or the
 * first one of an epoch. */
int journal_take(struct journal *journal, const struct log_end *last, struct bytes records);
/* Syncs what is written by now, as soon as a running sync has ended. */
void journal_sync(struct journal *journal);
/* The log is synced further than before, perhaps not by the journal: who removes old segments syncs it, too. */
void journal_heed_sync(struct journal *journal);

/* Is there a record that is not written yet? A closed journal has none. */
static inline bool journal_has_unwritten(const struct journal *journal)
{
    return journal->aof && aof_written(journal->aof) < aof_appended(journal->aof);
}

/* When may an answer leave? */
enum journal_answer {
    JOURNAL_LEAVES, /* now */
    JOURNAL_WRITES, /* as soon as journal_write has returned 0 */
    JOURNAL_WAITS,  /* when its gate opens (journal_await) */
};
enum journal_answer journal_judge(const struct journal *journal, const struct store_wait *wait);

/* on_open fires when the change is safe, or never will be. The caller sets only wait->on_open and wait->answers. A
 * `wait` that waits already, for an earlier change, stays where it is; but the log is synced as far as `what`
 * requires. */
void journal_await(struct journal *journal, const struct store_wait *what, struct sync_wait *wait);

/* What becomes of an answer that waits while the log fails? */
enum journal_failure {
    JOURNAL_TELLS, /* the answer becomes an error: the change may be lost */
    JOURNAL_SHOWS, /* the answer leaves: it only reads, and a snapshot will save what it has read */
    JOURNAL_KEEPS, /* the answer waits on (journal_await_more) for others, who may not have what it tells of */
};
enum journal_failure journal_after_failure(const struct journal *journal, const struct store_wait *what);
/* The same as journal_await, but does not try to write or sync anything. */
void journal_await_more(struct journal *journal, const struct store_wait *what, struct sync_wait *wait);

/* From now on the log is shared with the replicas of a shard, or no longer. Nothing counts as committed before
 * journal_committed says so. */
void journal_share(struct journal *journal, bool shared);
/* Every member in sync has the log up to `index`, and up to `synced` on its disk. Lets answers out. */
void journal_committed(struct journal *journal, uint64_t index, uint64_t synced);
/* Up to here somebody waits until every member has synced the log; 0: nobody has so far. */
static inline uint64_t journal_sync_wanted(const struct journal *journal) { return journal->sync_wanted; }

void journal_add_info(const struct journal *journal, struct kv_fields *fields);

/* The error for which changes are refused; 0: they are not. */
int journal_error(const struct journal *journal);
/* Writes a text for the client whose change is refused. */
void journal_explain(int error, char *text, size_t text_bytes);
/* Is the log broken, and would a snapshot of this index mend it? */
bool journal_is_mendable(const struct journal *journal, uint64_t snapshot_index);
/* A snapshot of this index is safely on disk. Mends a broken log if the snapshot has everything that the log has
 * lost. */
int journal_mend(struct journal *journal, uint64_t snapshot_index);

#endif
