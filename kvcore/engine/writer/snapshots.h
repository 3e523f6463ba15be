/* Decides when snapshots are taken, and takes them while the store works.
 *
 *   snapshots_due: pure        rules, state, time ──> why one is due now, or not
 *   the rest: thin             an idle handle walks (snapshot_slice, SNAPSHOTS_SLICE_US a turn of the loop)  ‖  libuv's
 *                              pool writes (snapshot_write), one call at a time
 *
 * The walk does not rest between its slices: with rests a snapshot took a third longer, and no answer came earlier. One
 * node is encoded in one piece, also one with very many hard links, which takes about 20 ns a name.
 *
 * LOG REWRITE. When a snapshot begins, the log begins a new segment (aof_rotate). So the older segments are not needed
 * once the snapshot is safely on disk. Only then are they removed, with the snapshots beyond `keep`. The log behind the
 * oldest kept snapshot is kept too, so that recovery can fall back to it if a newer snapshot is damaged.
 *
 * ROOM ON THE DISK (disk_budget.h) is looked at with each turn of the timer, and before a change that could use up what
 * was seen then (snapshots_admit). Where it becomes short a snapshot makes room, and older ones go.
 *
 * CHANGES THAT OUTRUN THE DISK. A node that changes before it was written is saved first, in memory. Where that comes
 * to more than snapshots_cost_max, a change waits for the disk; where the log has little room left until the snapshot
 * is done, each change does a part of its work first. Neither takes longer than SNAPSHOTS_STALL_MS. A disk that is
 * slower even than that is not waited for: a snapshot that takes too much memory is given up, and tried again later.
 * All changes together wait no longer than SNAPSHOTS_PATIENCE_MS for one piece of the pool's work, such as a long sync,
 * since reads wait with them. Rejected: to refuse changes meanwhile, since programs take ENOSPC for an end; to let
 * memory grow with them, up to as much again as is stored.
 *
 * A BROKEN LOG is mended by a snapshot: one is tried at once, then every SNAPSHOTS_RETRY_MS.
 *
 * FAILURE. A failed snapshot is discarded (snapshot.h) and logged. Its reason makes another one due later. Nothing on
 * the disk is removed.
 */
#ifndef KV_ENGINE_WRITER_SNAPSHOTS_H
#define KV_ENGINE_WRITER_SNAPSHOTS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/base/limits.h"
#include "kvcore/engine/writer/aof_writer.h"
#include "kvcore/engine/writer/disk_budget.h"
#include "kvcore/engine/writer/retention.h"
#include "kvcore/engine/writer/session_walk.h"
#include "kvcore/persist/snapshot/snapshot.h"

#include <stdatomic.h>

enum {
    SNAPSHOTS_KEEP_DEFAULT = 2,
    SNAPSHOTS_SLICE_US = 250,
    SNAPSHOTS_PERIOD_MS = 100,
    SNAPSHOTS_RETRY_MS = 5000,
    SNAPSHOTS_STALL_MS = 250,
    SNAPSHOTS_FOLLOW_MS = 30,
    SNAPSHOTS_PATIENCE_MS = 1000,
    SNAPSHOTS_GROWTH_FACTOR = 2,       /* a log this many times as long as the last snapshot is rewritten, ... */
    SNAPSHOTS_GROWTH_BYTES = 64 << 20, /* ... but not below this */
};

#define SNAPSHOT_RULES_DEFAULT "3600 1 300 100 60 10000"

/* `save 900 1`: after this many seconds, if there were this many changes. */
struct snapshot_rule {
    uint64_t seconds, changes;
};

struct snapshot_policy {
    struct snapshot_rule rules[SNAPSHOT_RULES_MAX];
    unsigned rule_count; /* 0: only by growth and on request */
    unsigned keep;       /* number of snapshots to keep; at least 1 */
    bool at_exit;
};

/* Parses "900 1 60 10000", also with colons between the numbers; "" for no rules. -EINVAL with a sentence in
 * `errmsg`. */
int snapshot_rules_parse(struct snapshot_policy *policy, const char *text, struct errmsg *errmsg);

/* Everything that the decision depends on. */
struct snapshots_state {
    uint64_t index;        /* the store's present index */
    uint64_t last_index;   /* index of the last good snapshot */
    int64_t last_ms;       /* when that snapshot began, or the store was opened */
    int64_t failed_ms;     /* when the last attempt failed; 0: it succeeded */
    uint64_t last_bytes;   /* size of the last snapshot; 0: there is none */
    uint64_t log_bytes;    /* bytes logged since the last snapshot */
    uint64_t wanted_index; /* a requested snapshot must contain this index */
    bool asked;
    bool log_broken;
    bool room_is_short; /* the disk has little room left for the log: a snapshot frees segments (disk_budget.h) */
};

static inline bool snapshots_just_failed(const struct snapshots_state *state, int64_t now_ms)
{
    return state->failed_ms && now_ms - state->failed_ms < SNAPSHOTS_RETRY_MS;
}

enum snapshot_reason {
    SNAPSHOT_NOT_DUE,
    SNAPSHOT_ASKED,  /* on request */
    SNAPSHOT_MENDS,  /* the log is broken */
    SNAPSHOT_RULE,   /* a rule of `save` */
    SNAPSHOT_GROWTH, /* the log has grown long */
    SNAPSHOT_ROOM,   /* the disk has little room left for it */
};
enum snapshot_reason snapshots_due(const struct snapshot_policy *policy, const struct snapshots_state *state,
                                   int64_t now_ms);

struct snapshots {
    uv_loop_t *loop;
    struct store *store;
    struct disk *disk;
    struct journal *journal; /* NULL: no log is kept */
    struct snapshot_policy policy;
    struct snapshots_state state;
    struct disk_budget budget;   /* as of the last look at the disk */
    struct snapshot_files files; /* complete snapshots on the disk; while `working`, the pool may change this */
    uint64_t taken, failed;      /* counters since the start */
    int last_error;
    /* The fields below are private. */
    struct snapshot *current;
    struct snapshot_info info;    /* of the current snapshot */
    struct session_walk sessions; /* walk of the current snapshot; the sessions come before the nodes */
    enum snapshot_reason reason;
    int64_t begun_ms, took_ms;
    uint64_t log_bytes_then;
    uint64_t log_bytes_begun; /* journal->bytes when the current snapshot began */
    uint64_t planned_bytes;   /* the most that the current snapshot may take on the disk */
    uint64_t missing_bytes;   /* room that the last snapshot lacked when it failed for that; UINT64_MAX: it did not */
    uint64_t allowed_bytes;   /* changes of so many bytes are admitted without another look at the disk */
    int64_t refused_ms;       /* when the log last told that changes are refused for lack of room; 0: never */
    atomic_bool busy;         /* the pool still has to finish writing or removing */
    unsigned stalled_ms;      /* how long changes have waited for that piece of work */
    int walk;                 /* enum snapshot_state: the result of the last slice */
    uv_idle_t walker;
    uv_timer_t timer;
    uv_work_t work;
    unsigned keep; /* number of snapshots to keep now */
    bool working;
    int work_rc;
    int open_handles;
    int end_error; /* after the end: 0, or why the last snapshot is missing */
    void (*on_closed)(void *user);
    void *user;
};

/* Borrows all arguments. `last`: the snapshot that recovery has loaded, or zeros; `log_bytes`: size of the log behind
 * it. */
void snapshots_open(struct snapshots *snapshots, uv_loop_t *loop, struct store *store, struct disk *disk,
                    struct journal *journal, const struct snapshot_policy *policy, const struct snapshot_info *last,
                    uint64_t log_bytes);

/* Admits a change that needs up to record_bytes in the log and makes the next snapshot up to data_bytes longer. May
 * delay the change by up to SNAPSHOTS_STALL_MS. -ENOSPC with a text in the reply (may be NULL). Deletes need not
 * ask. */
int snapshots_admit(struct snapshots *snapshots, uint64_t record_bytes, uint64_t data_bytes, struct kv_reply *reply);
/* For a store that follows, with each group of changes: if they outrun the disk, waits for it, but for so short a time
 * that the primary does not miss the replica. */
void snapshots_follow(struct snapshots *snapshots);
/* The most memory that a running snapshot may take beside the data. */
uint64_t snapshots_cost_max(const struct snapshots *snapshots);

/* Updates snapshots->budget. */
void snapshots_look(struct snapshots *snapshots);
/* The most that a snapshot of the present state may take on the disk. */
uint64_t snapshots_bytes_max(const struct snapshots *snapshots);
/* For snapshots_admit: begins a snapshot now if one is due; encodes a part of the current one. */
void snapshots_hurry(struct snapshots *snapshots);
void snapshots_work(struct snapshots *snapshots);

/* Requests a snapshot of the present state. Returns the index that it will contain. */
uint64_t snapshots_ask(struct snapshots *snapshots);

/* Aborts the running snapshot. Takes a last one if the policy says so; that blocks. on_closed fires when the loop no
 * longer uses the snapshots. */
void snapshots_close(struct snapshots *snapshots, void (*on_closed)(void *user), void *user);

void snapshots_add_info(const struct snapshots *snapshots, struct kv_fields *fields);

#endif
