/* The storage engine: runs a store in a libuv loop, together with its data directory, log, snapshots and expiry timer.
 * kvcored and the embedded mount each run one engine, and send it requests.
 *
 *    engine_open ──> engine_load: recovery in the thread pool ──> on_loaded ──> logging, snapshots ... engine_close
 *                    (role.is_loading: only operations with the flag L are served)
 *
 * Without a data directory, or with persistence none, the store is ready immediately and writes nothing to disk.
 */
#ifndef KV_ENGINE_ENGINE_H
#define KV_ENGINE_ENGINE_H

#include "kvcore/base/errmsg.h"
#include "kvcore/engine/clock_checkpoint.h"
#include "kvcore/engine/datadir.h"
#include "kvcore/engine/engine_role.h"
#include "kvcore/engine/memory.h"
#include "kvcore/engine/past.h"
#include "kvcore/engine/reservations.h"
#include "kvcore/engine/store_config.h"
#include "kvcore/engine/writer/aof_writer.h"
#include "kvcore/engine/writer/dumps.h"
#include "kvcore/persist/aof/nodeconf.h"
#include "kvcore/persist/recovery/recovery.h"
#include "kvcore/store/exec/store.h"
#include "kvcore/store/session/watches.h"
#include "kvcore/text/progress.h"

#include <stdatomic.h>
#include <uv.h>

struct engine_options {
    const char *dir;   /* data directory, or NULL */
    struct disk *disk; /* for tests: a disk to use instead of `dir`; borrowed */
    const char *mode;  /* reported by `info`: "server" or "embedded" */
    struct store_config config;
    uint32_t lease_ms;       /* lease duration; 0 to grant no leases */
    uint32_t cache_lease_ms; /* 0 to offer no cache lease */
    uint32_t leases_max;     /* 0 for LEASES_DEFAULT */
    uint64_t history_bytes;  /* size limit of the write history that `watch` reads; 0 for no history */
    bool is_member;          /* the node belongs to a shard, and its store starts as a replica (engine_role.h) */
    bool rejects_copy;       /* loading fails if the directory was copied from a cluster node, or has a bucket */
    bool has_bucket;      /* the caller adds a tier after loading; otherwise loading fails if files are in a bucket */
    bool renews_empty_id; /* the node is about to enter a shard, so it takes a new id if its store is empty */
};

/* The state of loading. The recovery thread writes to it until loading has finished. */
struct engine_loading {
    struct log_progress progress; /* must be first, because a pointer to it is cast back */
    struct recovery_target target;
    struct store_state state; /* the recovered state; its tree is set when the first record is applied */
    _Atomic uint64_t done, total;
    struct nodeconf conf;
    uint64_t saved_node_id;       /* the id that node.conf had; a copy gets a new one */
    bool is_new;                  /* the directory had no node.conf */
    struct initial_state initial; /* used if the store is new */
    /* first record of the epoch that this start begins; empty if the last epoch continues */
    struct buf epoch_record;
    bool is_complete; /* no write was ever lost */
    struct recovery recovery;
    /* earlier base sequence numbers of the tree, which log records have replaced; newest first */
    uint64_t former_bases[HISTORY_FORMER_IDS_MAX];
    size_t former_base_count;
    int placement_rc; /* result of decoding the snapshot's cluster metadata */
    /* For opening the files: the log's epoch, conf.last_segment as it was found, and the result of saving `conf`. */
    uint64_t log_epoch, found_segment;
    int save_rc;
    /* For engine_reload: the callback that modifies the directory before recovery, and the store's previous state. */
    int (*prepare)(void *user, struct disk *disk, struct errmsg *errmsg);
    void *prepare_user;
    bool is_reload;
    bool closed; /* everything up to closed_index was durable before the reload */
    uint64_t closed_index;
    struct store_state old;
    struct errmsg errmsg;
    int rc;
};

/* What a shard requires of its primary's writes. Zeroed on any other node. */
struct engine_admission {
    bool expects_switchover; /* on a full or failed disk, a write waits instead of failing */
    bool needs_full_replica; /* only writes that shrink the store are admitted */
};

struct engine {
    uv_loop_t *loop;
    struct store store;
    struct datadir datadir;
    struct store_config config;
    uint64_t history_bytes;
    uint64_t disk_rejections; /* writes rejected because the disk is full or has failed */
    struct disk *disk;        /* NULL if nothing is written to disk */
    struct engine_admission admission;
    bool borrows_disk, rejects_copy, renews_empty_id, has_bucket;
    bool defers_orphans;      /* loading releases no unlinked inode before the loop runs */
    struct aof_writer writer; /* valid if has_writer */
    struct aof *pool_aof;     /* the log while the thread pool opens or closes it */
    struct reservations reservations;
    struct expiry_checkpoint checkpoint; /* as last saved */
    struct clock_steps clock_steps;
    struct past past; /* zeros except after engine_load_past */
    struct snapshots snapshots;
    struct dumps dumps;
    struct engine_role role; /* used if the node belongs to a shard */
    bool has_writer, has_snapshots, closing;
    struct memory memory;
    struct coherence coherence; /* used if leases are granted */
    struct watches watches;
    struct store_storage backing;
    struct store_info_source info;
    uv_timer_t expiry_timer; /* runs while any inode has an expiry time */
    struct store_sink sink;  /* starts that timer, and tracks memory usage and issued ids */
    struct engine_loading loading;
    uv_work_t load_work;
    uv_timer_t load_timer; /* shows the loading progress, and later times the grace period */
    size_t orphans;        /* unlinked inodes released since the store became primary */
    struct progress bar;
    void (*on_loaded)(void *user, int rc, const char *error);
    void *loaded_user;
    void (*on_files_closed)(struct engine *engine);
    uint64_t last_index; /* last index in the log or snapshot when the files were closed */
    int end_error;
    void (*on_closed)(void *user);
    void *user;
};

/* Locks the data directory, and creates an empty store. On failure, returns a negative error and sets `errmsg`. */
int engine_open(struct engine *engine, uv_loop_t *loop, const struct engine_options *options, struct errmsg *errmsg);

/* Starts loading the data directory in the background. Returns false if there is nothing to load, and otherwise calls
 * on_loaded later. If its rc is negative, its last argument is the error message, and the engine can only be closed. */
bool engine_load(struct engine *engine, void (*on_loaded)(void *user, int rc, const char *error), void *user);
/* Like engine_load, but blocks until loading has finished. On failure, returns a negative error and sets `errmsg`. */
int engine_load_now(struct engine *engine, struct errmsg *errmsg);
/* Loads the state that `disk` had at an earlier moment into an engine without a data directory. The store is then
 * read-only, and its clock stands still. Blocks, and returns the errors of past_recover. */
int engine_load_past(struct engine *engine, struct disk *disk, const struct moment *moment, struct errmsg *errmsg);
bool engine_is_loading(const struct engine *engine);
/* Returns whether the directory was copied since a node last ran in it, or has no node.conf. Call it before loading. */
bool engine_is_copied(const struct engine *engine);
/* Returns whether loading has proved that no write was lost. */
bool engine_is_complete(const struct engine *engine);

enum disk_health engine_disk_health(const struct engine *engine);

/* Sets the rules for writes, and retries the writes that are waiting. A shard member must call this periodically. */
void engine_set_admission(struct engine *engine, struct engine_admission admission);

/* Puts the live settings of `config` into effect. */
void engine_configure(struct engine *engine, const struct store_config *config);

/* Returns the AOF writer for which replies must wait, or NULL if the store has no log. Valid once the engine is
 * loaded. */
struct aof_writer *engine_aof_writer(struct engine *engine);

/* Writes and syncs everything, and calls on_closed when the loop no longer uses the engine. engine->end_error is then
 * 0, or the already logged reason why the last writes are not durable. Must not be called while loading. */
void engine_close(struct engine *engine, void (*on_closed)(void *user), void *user);

#endif
