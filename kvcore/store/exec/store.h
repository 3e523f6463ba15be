/* The store: executes requests on a tree. No network, no files, no clock of its own.
 *
 *   request ──> resolve the names ──> decide: effects ──> tree_apply ──> sinks (log, watchers)
 *                                                     └──> reply
 *
 * store_execute runs one request to its end, in the store's only thread. Every write request gets the next index, which
 * becomes the version of the nodes that it changes. It also gets a time later than that of the request before, so that
 * no two changes have the same mtime (expiry_clock.h). Nothing else runs between the effects of one request.
 *
 * READING CHANGES NOTHING. An expired node is hidden from every request. The engine's timer removes it (store_expire),
 * and so does a writing request that needs its name or its memory. A program that has the file open still reaches it by
 * id, like a removed file.
 *
 * A FULL STORE rejects writes that need more memory (-ENOSPC). With an eviction policy it first removes as many files
 * as the request needs room for (eviction.h), each by an unlink like that of an expired file.
 *
 * DURABILITY. A sink writes the changes to disk (journal.h). The store only says how far on the way to the disk its
 * changes must be before the answer may leave (store_outcome), and asks beforehand whether the disk has room
 * (`backing`).
 *
 * Replies point into the tree, and into scratch memory that the next request reuses.
 */
#ifndef KV_STORE_EXEC_STORE_H
#define KV_STORE_EXEC_STORE_H

#include "kvcore/base/buf.h"
#include "kvcore/coherence/coherence.h"
#include "kvcore/locks/locks.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/durability.h"
#include "kvcore/rpc/request.h"
#include "kvcore/store/exec/eviction.h"
#include "kvcore/store/exec/open_inodes.h"
#include "kvcore/store/exec/post_op_attrs.h"
#include "kvcore/store/state/deferred.h"
#include "kvcore/store/state/expiry_clock.h"
#include "kvcore/store/state/shard_runtime.h"
#include "kvcore/store/state/state.h"
#include "kvcore/tree/evict.h"
#include "kvcore/tree/walk_cache.h"

struct kv_fields;
struct watches;

enum { STORE_PRIMARY_BYTES = 272 }; /* [HOST]:PORT and its end */

/* Receives every effect, in order, after the tree has changed. Either function may be NULL. */
struct store_sink {
    void (*on_effect)(struct store_sink *sink, const struct session *from, const struct effect *effect);
    /* The effects since the last call belong together: they are those of one request, or of one action of the store
     * itself. */
    void (*on_end)(struct store_sink *sink, uint64_t index);
    struct store_sink *next;
};

/* The most that a change needs on the disk. */
struct store_need {
    uint64_t record_bytes; /* in the log */
    uint64_t data_bytes;   /* by which it makes the next snapshot longer */
    bool shrinks;          /* it makes the store smaller, and may use a reserve */
};

/* The store's disk. */
struct store_backing {
    /* Is there room for a change? 0, or a negative error, with a text if `reply` is not NULL. */
    int (*admit)(struct store_backing *storage, const struct store_need *need, struct kv_reply *reply);
    /* Begins a snapshot, after the present one if one is being written. *ret_index is the least index that it will
     * contain. Negative with a text in the reply. */
    int (*snapshot)(struct store_backing *storage, struct kv_reply *reply, uint64_t *ret_index);
    /* By about how many bytes the data may grow; UINT64_MAX: no limit is known. Cheap. */
    uint64_t (*room)(struct store_backing *storage);
};

/* Keeps nodes that are in use here when another session removes their last name. `wants` is asked before each such
 * effect. */
struct store_keeper {
    bool (*wants)(struct store_keeper *holder, uint64_t id);
    /* For eviction: may the inode be in a cache? With `recall`, the cache then drops its attributes. */
    bool (*is_cached)(struct store_keeper *holder, uint64_t id, bool recall);
    /* Asks `session` for a new report (open_inodes.h). Called during a request, so the report must come later. */
    void (*query_open_inodes)(struct store_keeper *holder);
    struct session *session; /* the session that then holds these nodes */
};

/* Adds fields to the answer of `info`. */
struct store_info_source {
    void (*add)(struct store_info_source *source, struct kv_fields *fields);
    struct store_info_source *next;
};

/* The part of a record about a lasting session: the session that made the request, or that begins or ends with it. */
struct store_note {
    uint64_t session;    /* 0: none */
    uint64_t message;    /* the request's number; 0: the note is about `event` */
    struct bytes result; /* the answer to the request, or an encoded event */
    enum session_event event;
    const struct resumable_session *lasting; /* the session that the event is about */
};

TAILQ_HEAD(lock_requests, lock_request);

struct store_options {
    uint64_t memory_bytes_max;  /* beyond this, changes that need memory fail with ENOSPC, ... */
    enum evict_policy eviction; /* ... unless this policy finds files to evict */
    bool needs_login;           /* a session may do nothing until store_session_login */
    uint64_t hash_seed;
    uint32_t root_uid, root_gid, root_mode;
    struct clock *clock;
    const char *mode;           /* "server" or "embedded", for info */
    enum durability durability; /* level that answers wait for; without a backing it has no effect */
    const char *stays_alone;    /* why the store cannot join a cluster; NULL: it can; static */
};

/* The work that execution delegates to the layers above it. store_init fills it in. */
struct store_hooks {
    void (*revoke_access)(struct store *store, const struct effect *effect); /* logins_after_effect */
    bool (*purge_slots)(struct store *store, size_t max);                    /* store_sweep */
};

struct store {
    struct store_options options;
    struct store_hooks hooks;
    struct store_state state;
    struct store_sink *sinks;
    struct store_info_source *info_sources;
    struct store_keeper *keeper; /* NULL: none; borrowed */
    struct radix keepers;        /* ids of held nodes -> number of their keepers (exec_hold.c) */
    const struct users *users;   /* NULL: there are none; borrowed */
    struct radix parting;        /* with users: ids of nodes that mounts are asked about -> the question's number */
    struct radix detached;       /* ids of directories to be taken apart (exec_detach.c) */
    uint64_t reaped_dir;         /* the directory where that continues */
    unsigned searched_slot;      /* where store_release_orphans continues */
    uint64_t searched_sequence;
    struct store_backing *backing; /* NULL: the store is only in memory; borrowed */
    bool shared; /* replicas repeat the log, so answers wait until they have what the answers tell of (journal.h) */
    uint64_t committed; /* while `shared`: the index up to which the replicas have the log */
    struct {
        uint64_t after, last;
    } minor_run;  /* the newest run of minor records: behind `after`, up to `last` */
    bool loading; /* only operations with the flag KV_OP_L are answered; loaded_percent is the progress */
    unsigned loaded_percent;
    /* Another node leads the shard, and this store only repeats its changes: clients may read, and nothing that
     * happens here changes the data (kvcore/engine/follow.h). */
    bool follows;
    bool is_ahead; /* it follows, and has changes that may never be committed: nobody may read them yet */
    /* Why no key may be read or written: a shard takes this node for a member whose disk was lost. NULL: they may. */
    const char *suspended;
    uint64_t last_write;   /* index of the last request with effects that this process has executed; 0: none */
    const char *refusal;   /* why clients' changes are refused now; NULL: they are not; borrowed */
    const char *hindrance; /* why the shard serves nobody, and what to do; NULL: nothing is known; borrowed */
    char primary[STORE_PRIMARY_BYTES]; /* while it follows: HOST:PORT of the primary; "": none is known */
    const char *members;  /* HOST:PORT of each member of the node's shard, separated by spaces; NULL: none; borrowed */
    uint64_t shard_id;    /* counts while there are `members` */
    uint64_t shard_epoch; /* likewise: by the newest roster that the node knows */
    uint64_t node_id;     /* of the data directory; 0: there is none, or it is not known yet */
    bool (*may_log)(void *user); /* see store_may_log; NULL: the node needs no lease */
    void *may_log_user;
    bool has_postponed_ends;     /* lasting sessions have said bye and disconnected while store_may_log was false */
    struct buf ended_holds;      /* `held` of ended sessions, as struct radix: likewise, or if large (cleanup.h) */
    struct coherence *coherence; /* NULL: no leases are granted; borrowed */
    struct deferred_queue deferred;
    struct locks locks;
    struct locks expired_locks;             /* of expired sessions, until a conflicting lock is granted (fencing.h) */
    LIST_HEAD(, session) expiring_sessions; /* those whose locks are still being moved there */
    void (*on_cleanup)(void *user);         /* see cleanup.h */
    void *cleanup_user;
    uint64_t revoked_index; /* the last record by which a session has lost locks; grants wait for it */
    bool has_unlogged_revocations;
    struct lock_requests early_locks; /* requested while sessions of the last run may still claim their locks */
    struct touched touched;           /* nodes that the running request has changed */
    struct watches *watches;          /* waiting watchers; NULL: `watch` is refused; borrowed */
    struct shard_runtime cluster;
    struct evict evict;
    struct eviction eviction;
    struct open_inodes open_inodes;
    int64_t started_ms;
    struct expiry_clock timeline;
    uint64_t next_session;
    uint64_t session_count; /* number of sessions of all kinds */
    struct session_list all_sessions;
    struct bytes request_value; /* of the running request: it stays valid until the sinks' on_end has returned */
    size_t nlink_steps;         /* what the running request may still spend on expiry_due_subdirs */
    struct store_note note;     /* for the record of the running request; cleared when that ends */
    uint64_t requests;          /* counts all requests so far */
    uint64_t expired;           /* counts nodes removed because they expired */
    uint64_t evicted;           /* counts files removed because the store was full, ... */
    uint64_t evicted_dirs;      /* ... and directories */
    uint64_t refused;           /* counts changes refused because the store was full */
    const char *refused_advice; /* the cause of the last of those, and what to do; static */
    uint64_t op_counts[KV_OP_COUNT];
    struct walk_cache walk_cache;
    struct buf scratch[2]; /* memory that replies point to: rows (pieces, entries, fields), and text */
};

/* What the caller has to do about a request, beside sending its reply. */
struct store_outcome {
    /* How far the changes that the answer tells of must be on their way to the disk before it leaves. */
    struct store_wait safe;
    /* The recalls that the answer waits for. The caller parks the encoded answer with them. NULL: none. */
    struct wait *recalls;
    /* Gives the answer later (deferred.h); now belongs to the caller. NULL: the answer is in the reply. */
    struct deferred *deferred;
    /* The request was carried out before, and this is the whole message that answered it; the reply is empty. Borrowed
     * until the next request. Empty: the request is new. */
    struct bytes repeated;
    /* The request must wait for a slot or a file that is on its way, and has done nothing that a second run would
     * repeat. The caller executes it again when state.placement.changes has moved, before any newer request, and then
     * calls store_unparked. A caller that cannot do that sends the reply, which is KV_BUSY. */
    bool parks;
    /* Only with session->may_yield: the request has done a slice of long preparatory work, and has no reply yet. The
     * caller serves other clients, and executes it again before any later request of this session. */
    bool yields;
    struct resumable_session *session; /* the connection's session from now on; NULL: unchanged */
    void *killed;                      /* a connection to close; NULL: none */
};

/* Raises the level to the least that an answer about the store's contents has. */
static inline struct store_wait store_wait_least(const struct store *store, struct store_wait wait)
{
    if (store->shared && wait.level < DURABILITY_REPLICATED)
        wait.level = DURABILITY_REPLICATED;
    return wait;
}
/* Must an answer that only reads wait for the changes that it tells of? At lower levels no answer leaves before all
 * changes are safe enough. */
static inline bool store_reads_wait(const struct store *store, enum durability level)
{
    return store->backing && !store->follows && (store->shared || level == DURABILITY_SYNCED);
}

/* False: this primary's lease has ended, so it may have been replaced, and must add nothing to its log. Work that the
 * store starts by itself is postponed; the owner postpones each request for which store_needs_lease is true. */
static inline bool store_may_log(const struct store *store)
{
    return !store->may_log || store->may_log(store->may_log_user);
}

/* Once no session is expected any more: releases the nameless nodes that sessions of an earlier run held and nobody has
 * claimed. Looks at up to `max` nodes, and counts the released ones in *released. False: it has looked at all. */
bool store_release_orphans(struct store *store, size_t max, size_t *released);

/* Releases the nameless nodes that no mount uses, as far as all mounts have answered by now. */
void store_part(struct store *store);

/* Bytes of memory that count against memory_bytes_max. Memory that is about to be freed does not count (eviction.h). */
uint64_t store_used(const struct store *store);
/* The most that store_used may be: memory_bytes_max, and a quarter more at most while a migration fills a cache. */
uint64_t store_limit(const struct store *store);

/* All parked requests have been executed again. */
static inline void store_unparked(struct store *store) { store->cluster.rename_results.len = 0; }

/* Removes up to `max` expired nodes. Returns how many. */
size_t store_expire(struct store *store, size_t max);
/* Is there an expired node that store_expire would remove if the log had room? */
bool store_has_expired(const struct store *store);
/* The time until the next node expires; 0: a node has expired; UINT64_MAX: no node has an expiry. */
uint64_t store_expires_in_ms(const struct store *store);

/* Frees up to `max` nodes of expired directories. Returns how many. The owner calls this now and then. */
size_t store_reap(struct store *store, size_t max);
static inline bool store_reaps(const struct store *store) { return store->detached.count; }

/* May the store itself remove the node now, because it has expired or to make room? */
bool store_may_remove(const struct store *store, const struct inode *inode);
/* Is the inode among those that `leaving` names? The root counts as slot 0. */
bool store_is_leaving(const struct store *store, const struct migrating_set *migrating, uint64_t id);

void store_add_sink(struct store *store, struct store_sink *sink);
void store_remove_sink(struct store *store, struct store_sink *sink);
void store_add_info_source(struct store *store, struct store_info_source *source);
void store_remove_info_source(struct store *store, struct store_info_source *source);

#endif
