/* A store in a libuv loop: the store itself, its data directory with log and snapshots, and the timer that removes
 * expired nodes. kvcored and the embedded mount both run an engine, and send it requests.
 *
 *   engine_open ──> loading: recovery in libuv's pool ──> on_loaded ──> journal, snapshots ... engine_close
 *                   (store->loading: only operations with the flag L are answered)
 *
 * Without a data directory, or with persistence none, the store is ready at once, and writes nothing to disk.
 */
#ifndef KV_ENGINE_ENGINE_H
#define KV_ENGINE_ENGINE_H

#include "kvcore/base/errmsg.h"
#include "kvcore/engine/clock_checkpoint.h"
#include "kvcore/engine/datadir.h"
#include "kvcore/engine/engine_role.h"
#include "kvcore/engine/memory.h"
#include "kvcore/engine/reservations.h"
#include "kvcore/engine/store_config.h"
#include "kvcore/engine/writer/aof_writer.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/recovery/recovery.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/session/watches.h"
#include "kvcore/text/progress.h"

#include <stdatomic.h>
#include <uv.h>

struct engine_options {
    const char *dir;   /* data directory; NULL: none */
    struct disk *disk; /* for tests: a disk to use instead of `dir`; borrowed */
    const char *mode;  /* for info: "server", "embedded" */
    struct store_config config;
    uint32_t lease_ms;      /* term of leases; 0: no leases are granted */
    uint64_t history_bytes; /* bound of the history of changes, for watchers; 0: no history */
    bool member;            /* the node belongs to a shard: once loaded, its store follows (engine_role.h) */
    bool guards_slots;      /* loading fails in a copy of the directory of a cluster's node */
};

/* State of loading. While it goes on, the thread of recovery writes here. */
struct engine_loading {
    struct log_progress progress; /* first, since a pointer to it is cast back */
    struct recovery_target target;
    struct store_state state; /* the state after the last run; its tree is set when the first record is applied */
    _Atomic uint64_t done, total;
    struct nodeconf conf;
    bool is_new;                 /* the directory had no node.conf */
    struct initial_state origin; /* of a store that begins now */
    struct buf epoch;            /* the first record of the epoch that begins with this start; empty: none does */
    bool whole;                  /* there is everything that was ever written */
    struct recovery recovery;
    uint64_t former_origins[HISTORY_FORMER_IDS_MAX]; /* of the tree, replaced by records of the log; the latest first */
    size_t former_origin_count;
    int placement_rc; /* of reading the snapshot's placement */
    /* For engine_reload: what changes the directory before, and the state that the store had. */
    int (*prepare)(void *user, struct disk *disk, struct errmsg *errmsg);
    void *prepare_user;
    bool reloads;
    bool closed; /* everything up to closed_index was safely on disk before */
    uint64_t closed_index;
    struct store_state old;
    struct errmsg errmsg;
    int rc;
};

struct engine {
    uv_loop_t *loop;
    struct store store;
    struct datadir datadir;
    struct store_config config;
    uint64_t history_bytes;
    uint64_t refusals; /* changes that were refused because the disk is full or broken */
    struct disk *disk; /* NULL: nothing is written to disk */
    bool borrows_disk, guards_slots;
    struct aof_writer journal; /* valid if has_journal */
    struct marks marks;
    struct expiry_checkpoint anchor; /* as it was saved last */
    struct snapshots snapshots;
    struct follower follower; /* used by a member of a shard */
    bool has_journal, has_snapshots, closing;
    struct memory memory;
    struct coherence coherence; /* used if leases are granted */
    struct watches watches;
    struct store_storage backing;
    struct store_info_source info;
    uv_timer_t expiry_timer; /* runs while any node has an expiry */
    struct store_sink sink;  /* starts that timer, and watches the memory */
    struct engine_loading loading;
    uv_work_t load_work;
    uv_timer_t load_timer; /* shows the progress of loading; later waits for claims */
    size_t orphans;        /* nodes without a name that were released since the store leads */
    struct progress bar;
    void (*on_loaded)(void *user, int rc, const char *why);
    void *loaded_user;
    void (*on_files_closed)(struct engine *engine);
    uint64_t last_index; /* of the log or the last snapshot, when they were closed */
    int end_error;
    void (*on_closed)(void *user);
    void *user;
};

/* Opens the data directory and makes the store. Negative with a sentence in `errmsg`. */
int engine_open(struct engine *engine, uv_loop_t *loop, const struct engine_options *options, struct errmsg *errmsg);

/* Begins to load the contents of the directory. True: on_loaded fires later. If its rc is negative, `why` is a
 * sentence, and the engine can only be closed. False: there is nothing to load. */
bool engine_load(struct engine *engine, void (*on_loaded)(void *user, int rc, const char *why), void *user);
/* The same, but returns when loading is done. Negative with a sentence in `errmsg`. */
int engine_load_now(struct engine *engine, struct errmsg *errmsg);
bool engine_is_loading(const struct engine *engine);
/* Was the directory copied since a node last ran in it, or does it lack node.conf? To be asked before loading. */
bool engine_is_copied(const struct engine *engine);
/* Has the start proved that there is everything that was ever written? */
bool engine_is_whole(const struct engine *engine);

/* The journal that answers wait for; NULL: answers wait for nothing. Valid once the engine is loaded. */
struct aof_writer *engine_journal(struct engine *engine);

/* Writes and syncs everything. on_closed fires when the loop no longer uses the engine. Then engine->end_error is 0, or
 * says why the last changes are not safely on disk, which has been logged. Must not be called while loading. */
void engine_close(struct engine *engine, void (*on_closed)(void *user), void *user);

#endif
