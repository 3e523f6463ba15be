/* The store: executes requests on a tree. It does no network or file I/O, and reads the time through an injected clock.
 *
 *   request ──> resolve names ──> build effects ──> tree_apply ──> sinks (log, watchers)
 *                                               └──> reply
 *
 * store_execute runs one request to completion on the store's only thread, so nothing runs between the effects of a
 * request. Every write gets the next log index, which determines the version of the inodes that it changes. It also
 * gets a later timestamp than the previous write, so that no two writes have the same mtime (expiry_clock.h).
 *
 * Expiry: reads change nothing, so an expired inode is only hidden from requests. It is removed by the engine's timer
 * (store_expire), or by a write that needs its name or memory. A program that has the file open can still reach it by
 * id, like a removed file.
 *
 * Memory limit: a full store rejects writes that need more memory with -ENOSPC. With an eviction policy it first
 * removes as many files as the request requires (eviction.h), in the same way as expired files.
 *
 * Durability: a sink writes the effects to disk (aof_writer.h). The store itself only checks beforehand that the disk
 * has space (`storage`), and specifies how durable the writes must be before the reply is sent (store_outcome).
 *
 * Replies point into the tree, and into scratch memory that the next request reuses.
 */
#ifndef KV_STORE_EXEC_STORE_H
#define KV_STORE_EXEC_STORE_H

#include "kvcore/base/buf.h"
#include "kvcore/coherence/coherence.h"
#include "kvcore/coherence/page_owners.h"
#include "kvcore/locks/locks.h"
#include "kvcore/locks/released_turns.h"
#include "kvcore/os/clock.h"
#include "kvcore/redis/refusals.h"
#include "kvcore/redis/unknown_commands.h"
#include "kvcore/rpc/busy_write.h"
#include "kvcore/rpc/durability.h"
#include "kvcore/rpc/op_stats.h"
#include "kvcore/rpc/request.h"
#include "kvcore/store/exec/eviction.h"
#include "kvcore/store/exec/open_inodes.h"
#include "kvcore/store/exec/post_op_attrs.h"
#include "kvcore/store/state/deferred.h"
#include "kvcore/store/state/expiry_clock.h"
#include "kvcore/store/state/prefix_counts.h"
#include "kvcore/store/state/role.h"
#include "kvcore/store/state/scan_pace.h"
#include "kvcore/store/state/shard_runtime.h"
#include "kvcore/store/state/slowlog.h"
#include "kvcore/store/state/state.h"
#include "kvcore/tree/evict.h"
#include "kvcore/tree/ghosts.h"
#include "kvcore/tree/walk_cache.h"

struct kv_fields;
struct store_tier;
struct watches;

/* Receives every effect, in order, after the tree has changed. Either function may be NULL. */
struct store_sink {
    void (*on_effect)(struct store_sink *sink, const struct session *from, const struct effect *effect);
    /* Ends a group of effects: those since the last call belong to one request, or to one action of the store
     * itself. */
    void (*on_end)(struct store_sink *sink, uint64_t index);
    struct store_sink *next;
};

/* Upper bounds on the disk space that a write needs. */
struct storage_need {
    uint64_t record_bytes; /* in the log */
    uint64_t data_bytes;   /* added to the next snapshot */
    bool shrinks;          /* the write makes the store smaller, so it may use the reserve for deletes */
    bool may_wait;         /* the request has changed nothing yet, and can run again later */
};

/* The interface to the store's disk. */
struct store_storage {
    /* Checks that there is space for a write. Returns 0 or a negative error, and sets a message if `reply` is not
     * NULL. */
    int (*admit)(struct store_storage *storage, const struct storage_need *need, struct kv_reply *reply);
    /* Starts a snapshot, after the current one if one is being written. Returns the minimum index that it will have. */
    uint64_t (*snapshot)(struct store_storage *storage);
    /* Returns about how many bytes the data may grow by, or UINT64_MAX if no limit is known. Must be cheap. */
    uint64_t (*free_bytes)(struct store_storage *storage);
    bool has_log; /* false if the store keeps only snapshots */
};

/* The interface to the snapshots that are streamed to clients. */
struct store_dumper {
    /* Executes a `dump` request, and appends its result to `out`. May set a message in the reply on failure. */
    int (*execute)(struct store_dumper *dumper, const struct kv_request *request, struct kv_reply *reply,
                   struct buf *out);
};

/* The interface to an embedded mount, which holds the inodes that it uses when another session removes their last name.
 * `wants` is called before each such effect, and returns whether the inode is in use. */
struct store_holder {
    bool (*wants)(struct store_holder *holder, uint64_t id);
    /* For eviction: returns whether the inode may be cached. With `recall`, the cache also drops the inode's
     * attributes. */
    bool (*is_cached)(struct store_holder *holder, uint64_t id, bool recall);
    /* Asks `session` for a new report (open_inodes.h). Called during a request, so the report must come later. */
    void (*query_open_inodes)(struct store_holder *holder);
    struct session *session; /* the session that holds these inodes */
    /* Returns whether another session's write to the file must yield, and why. */
    enum store_busy (*is_busy)(struct store_holder *holder, uint64_t id, enum store_reader_wait wait);
};

/* Adds fields to the reply to `info`. */
struct store_info_source {
    void (*add)(struct store_info_source *source, struct kv_fields *fields);
    struct store_info_source *next;
    /* Fills in what the source knows about the store's readiness. May be NULL. */
    void (*describe)(struct store_info_source *source, struct node_condition *condition);
    /* Adds fields to a session's row in the reply to `clients`. May be NULL. */
    void (*describe_session)(const struct session *session, struct kv_fields *fields);
};

/* The part of a log record that concerns a resumable session: the reply to its request, or a session event. */
struct session_entry {
    uint64_t session;    /* session id, or 0 if there is no entry */
    uint64_t message;    /* request number, or 0 if the entry is for `event` */
    struct bytes result; /* the encoded reply or event */
    enum session_event event;
    const struct resumable_session *resumable; /* the session that the event is about */
};

TAILQ_HEAD(lock_requests, lock_request);

struct store_options {
    uint64_t memory_bytes_max;  /* beyond this, writes that need memory fail with ENOSPC */
    uint64_t system_bytes;      /* the memory of the machine or container; 0 if unknown */
    enum evict_policy eviction; /* selects files to evict before a write fails */
    bool allows_scripts;        /* Redis clients may send EVAL */
    bool allows_flush;          /* Redis clients may send FLUSHALL, and FLUSHDB in database 0 */
    bool needs_login;           /* a session may do nothing until store_session_login */
    uint64_t hash_seed;
    uint32_t root_uid, root_gid, root_mode;
    struct clock *clock;
    const char *mode;              /* "server" or "embedded", for info */
    enum durability durability;    /* level that replies wait for; has no effect without `storage` */
    const char *standalone_reason; /* static text: why the store cannot join a cluster; NULL if it can */
};

/* The work that execution delegates to the layers above it. store_init fills it in. */
struct store_hooks {
    void (*revoke_access)(struct store *store, const struct effect *effect); /* session_auth_after_effect */
    bool (*purge_slots)(struct store *store, size_t max);                    /* store_purge_slots */
};

/* The background removal of detached directories and orphans (exec_detach.c), and of transient directories. */
struct store_reaper {
    struct radix detached; /* ids of detached directories that await store_reap */
    uint64_t dir;          /* the directory where store_reap continues */
    unsigned orphan_slot;  /* with orphan_sequence: where store_release_orphans continues */
    uint64_t orphan_sequence;
    uint64_t next_transient;   /* the id at which transient_dirs_sweep continues */
    int64_t transient_pass_ms; /* when its last pass ended */
};

/* The locks that sessions have lost (fencing.h). */
struct store_fencing {
    struct locks expired_locks;             /* locks of expired sessions, until a conflicting lock is granted */
    LIST_HEAD(, session) expiring_sessions; /* sessions whose locks are still being moved to expired_locks */
    uint64_t revoked_index;                 /* the last record in which a session lost locks; grants wait for it */
    bool has_unlogged_revocations;
    struct released_turns released_turns;
};

/* Counters for `info` and for the log. */
struct store_stats {
    uint64_t requests, op_counts[KV_OP_COUNT];
    uint64_t hits, misses;          /* keys that reads have found, and not found */
    uint64_t expired;               /* inodes removed by expiry */
    uint64_t evicted, evicted_dirs; /* evicted files and directories */
    uint64_t rejected;              /* writes rejected because the store was full */
    uint64_t incomplete_renames;    /* renames rejected because eviction had removed files from the directory */
    const char *rejected_advice;    /* static text: the cause of the last rejected write, and what to do */
};

enum { ACTIVITY_LABELS = 64 };

/* See activity.h. */
struct store_activity {
    struct request_label redis_label; /* of the last `resp` or `resp_read` */
    struct slowlog slowlog;
    struct op_stats ops;
    struct histogram recall_waits;
    uint64_t slow_recalls; /* the replies that an unresponsive mount has delayed */
    struct prefix_counts prefixes;
    struct session_label labels[ACTIVITY_LABELS]; /* indexed by session id, modulo the size */
};

/* Saves clock reads for requests that were received together. Any moment after their arrival is a correct timestamp for
 * them, so those that start in the same millisecond share one reading of the wall clock. */
struct batch_time {
    bool is_current; /* mono_ms is the start of the request that is being executed; otherwise the clocks are read */
    int64_t mono_ms;
    int64_t real_ns; /* 0 until a request needs it; the server resets it for each batch and each millisecond */
};

/* The state of shown_xattrs_digest. */
struct xattr_digests {
    struct hashed_xattrs {
        struct buf set;
        struct kv_xattr_digest digest;
    } last[2]; /* of the last other inode, and of the last directory */
    struct buf scratch;
};

struct store {
    struct store_options options;
    struct store_hooks hooks;
    struct store_state state;
    struct role role;
    struct store_sink *sinks;
    struct store_info_source *info_sources;
    struct store_holder *holder; /* borrowed; may be NULL */
    struct radix holder_counts;  /* id of each held inode -> number of holders (exec_hold.c) */
    struct radix grace_holds;    /* the inodes that the store holds until the grace period ends, like session.held */
    const struct users *users;   /* borrowed; NULL if there are no users */
    struct radix queried_inodes; /* with users or eviction: id of each inode in an in-use query -> its number */
    struct store_reaper reaper;
    struct store_dumper *dumper;   /* borrowed; if NULL, `dump` is rejected */
    struct store_storage *storage; /* borrowed; NULL if the store is only in memory */
    struct store_tier *tier;       /* borrowed; NULL without a bucket (store_tier.h) */
    /* the log is replicated, so replies wait until the replicas have the writes that they report (aof_writer.h) */
    bool is_replicated;
    uint64_t committed; /* if is_replicated: the index up to which the replicas have the log */
    struct {
        uint64_t after, last;
    } session_only_run;  /* the newest run of session-only records: indexes above `after`, up to `last` */
    bool awaits_disk;    /* set by storage->admit: its KV_BUSY for the current request lasts until store_wake_parked */
    uint64_t disk_wait;  /* while requests wait for the disk: 1 + ownership.generation; 0 after store_wake_parked */
    uint64_t last_write; /* index of the last request with effects that this process has executed, or 0 */
    struct live_config *live_config; /* serves the operation `config`; borrowed; may be NULL */
    uint64_t run_id;                 /* a random number for this process */
    bool has_been_primary;           /* with data loaded from a disk */
    uint64_t start_version;          /* of the last write when has_been_primary was set */
    uint64_t node_id;                /* id of the data directory; 0 if there is none or it is not known yet */
    bool (*may_log)(void *user);     /* see store_may_log; NULL if the node needs no lease */
    void *may_log_user;
    bool has_postponed_ends; /* resumable sessions have sent `bye` and disconnected while store_may_log was false */
    struct buf ended_holds;  /* `held` (struct radix) of ended sessions whose release is postponed (cleanup.h) */
    void (*on_cleanup)(void *user); /* see cleanup.h */
    void *cleanup_user;
    struct coherence *coherence; /* borrowed; NULL if no leases are granted */
    struct deferred_queue deferred;
    struct locks locks;
    struct store_fencing fencing;
    struct page_owners page_owners;
    struct lock_requests grace_lock_requests; /* lock requests that wait for the grace period to end */
    struct post_op_attrs post_op_attrs;       /* inodes that the current request has changed */
    struct watches *watches;                  /* borrowed; if NULL, `watch` is rejected */
    struct shard_runtime runtime;
    struct evict evict;
    struct eviction eviction;
    struct open_inodes open_inodes;
    int64_t started_ms;
    struct expiry_clock expiry_clock;
    struct batch_time batch_time;
    uint64_t next_session;
    uint64_t session_count; /* number of sessions of all kinds */
    struct session_list all_sessions;
    struct bytes request_value;         /* the current request's value; valid until the sinks' on_end has returned */
    size_t nlink_steps;                 /* the current request's remaining budget for expiry_due_subdirs */
    struct session_entry session_entry; /* for the current request's record; cleared when the request ends */
    struct store_stats stats;
    struct walk_cache walk_cache;
    struct scan_pace scan_pace;
    struct refusals refusals;
    struct unknown_commands unknown_commands; /* of the node's Redis clients, and of scripts */
    struct script_engine *scripts;            /* NULL until the first script */
    struct xattr_digests xattr_digests;
    struct buf scratch[3]; /* memory that replies point to: rows (pieces, entries, fields), text, and RESP */
    struct store_activity activity;
    struct ghosts ghosts;
};

/* What the caller must do for a request, in addition to sending the reply. */
struct store_outcome {
    /* The index and durability level that the log must reach before the reply is sent. */
    struct durability_wait commit_wait;
    /* The lease recalls that the reply must wait for, or NULL. The caller parks the encoded reply with them. */
    struct wait *recalls;
    /* If not NULL, the reply comes later (deferred.h), and the caller now owns this struct. */
    struct deferred *deferred;
    /* If not empty, the request is a retransmission and this is the complete cached reply message; `reply` is empty.
     * Valid until the next request. */
    struct bytes replayed;
    /* The request must wait for a migration or the disk, and can safely run again. When state.ownership.generation
     * changes, the caller executes it again before any newer request, and then calls store_finish_unparking. A caller
     * that cannot park requests sends the reply, which is KV_BUSY. */
    bool parks;
    /* Set only with session->may_yield: the request has done one slice of lengthy preparation, and has no reply yet.
     * The caller serves other clients, and executes it again before any later request of this session. */
    bool yields;
    /* With `yields`: the request waits for the bucket until store_wake_parked. This is also set without
     * session->may_yield, and the caller must then park the request. */
    bool awaits_bucket;
    bool awaits_uploads;     /* it waits for memory, and not for a fetch */
    uint64_t awaited_object; /* the last object that is fetched for it, or 0 */
    /* The approximate size of the reply if it exceeds LARGE_REPLY_BYTES, or 0. With `yields`, the reply was discarded
     * because of session->lacks_read_budget. */
    uint64_t large_reply_bytes;
    struct resumable_session *session; /* the connection's new session, or NULL if unchanged */
    void *killed;                      /* a connection that the caller must close, or NULL */
};

/* Raises the durability level to the minimum for a reply about the store's contents. */
static inline struct durability_wait store_wait_least(const struct store *store, struct durability_wait wait)
{
    if (store->is_replicated && wait.level < DURABILITY_REPLICATED)
        wait.level = DURABILITY_REPLICATED;
    return wait;
}
/* Returns whether the reply to a read must itself wait for the writes that it reports. On a single node at lower levels
 * it need not, because no reply is sent before all earlier writes have reached the level. */
static inline bool store_reads_wait(const struct store *store, enum durability level)
{
    return store->storage && !store->role.is_replica && (store->is_replicated || level == DURABILITY_SYNCED);
}

/* Returns false if this primary's lease has ended. It may then have been replaced, and must not append to its log. The
 * store postpones its own work, and the caller postpones each request for which store_needs_lease is true. */
static inline bool store_may_log(const struct store *store)
{
    return !store->may_log || store->may_log(store->may_log_user);
}

/* Releases the unlinked inodes that sessions of an earlier run held and that were not reclaimed. Call this after the
 * grace period. Examines up to `max` inodes, adds the number released to *released, and returns whether more remain. */
bool store_release_orphans(struct store *store, size_t max, size_t *released);

/* Releases the unlinked inodes that all mounts have reported as unused. */
void store_release_unused(struct store *store);
/* Stops waiting for unresponsive mounts if a cache's allowance for unlinked inodes is nearly used up. */
void store_release_overdue(struct store *store);

/* Returns the memory of the tree, without memory that is about to be freed (eviction.h). */
uint64_t store_memory_used(const struct store *store);
/* Returns what counts against store_limit: that memory, and any excess of a bucket (store_tier.h). */
uint64_t store_used(const struct store *store);
/* Like store_used, but also excludes the unlinked inodes beyond their allowance, if their queries will end soon. */
uint64_t store_used_after_queries(const struct store *store);
/* Returns the limit for store_used: memory_bytes_max, plus up to a quarter while a migration fills a cache. It is
 * lower with a bucket. */
uint64_t store_limit(const struct store *store);
/* Returns store_memory_used plus the objects in the bucket, and the setting that bounds this: maxmemory or max-size. */
uint64_t store_size(const struct store *store);
uint64_t store_max_size(const struct store *store);
/* Returns the store_size at which eviction is expected to start, for the rules that take a share of the cache. */
uint64_t store_capacity(const struct store *store);
/* Returns how much memory of the inodes in pending in-use queries is excluded from store_used (allowance.h). */
uint64_t store_unlinked_allowance(const struct store *store);

/* Call this after all parked requests have been executed again. */
static inline void store_finish_unparking(struct store *store) { store->runtime.rename_results.len = 0; }

/* Removes up to `max` expired inodes, and returns their number. */
size_t store_expire(struct store *store, size_t max);
/* Returns whether store_expire would remove an inode if the log had space. */
bool store_has_expired(const struct store *store);
/* Returns the time until the next inode expires: 0 if one has expired, UINT64_MAX if none has an expiry. */
uint64_t store_expires_in_ms(const struct store *store);

/* Frees up to `max` inodes of detached directories, and returns their number. Call this periodically. */
size_t store_reap(struct store *store, size_t max);
static inline bool store_is_reaping(const struct store *store) { return store->reaper.detached.count; }

/* Returns whether the store may expire or evict the inode now. It may not while the inode is frozen or being
 * imported. */
bool store_may_remove(const struct store *store, const struct inode *inode);
/* Returns whether the inode is a directory below the root that is spread or has a pin, and so must keep its key. */
bool store_is_pinned(const struct store *store, const struct inode *inode);
/* Returns whether this directory, or one below it, is being renamed to another shard. */
bool store_sends_dir_below(const struct store *store, const struct inode *dir);
/* Returns whether the inode is in the migrating set. The root counts as slot 0. */
bool store_is_migrating(const struct store *store, const struct migrating_set *migrating, uint64_t id);

void store_add_sink(struct store *store, struct store_sink *sink);
void store_remove_sink(struct store *store, struct store_sink *sink);
void store_add_info_source(struct store *store, struct store_info_source *source);
void store_remove_info_source(struct store *store, struct store_info_source *source);

#endif
