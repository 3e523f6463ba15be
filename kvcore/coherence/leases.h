/* The lease table, which records what each session may cache until it is recalled. No I/O and no clock.
 *
 * A session, called a holder here, has two kinds of leases:
 *   inode   (id)               the attributes, and whatever a cache validates against them: contents, listing, ACLs
 *   entry   (directory, name)  the inode that the name refers to, or the fact that the name does not exist
 *
 * Recalls: a write ends the leases that it affects, except those of the writer. Each ended lease is reported once
 * (on_recall), with the sequence number of the message that will carry the recall. A holder acknowledges these messages
 * in order, and may serve the old state until then. If a second write affects the same inode or entry in that interval,
 * the same sequence number is reported again without a new recall, because the second reply must wait for the same
 * acknowledgement. The holder may reacquire the lease immediately; the next recall then has a new sequence number.
 *
 *      holder --+-- record (inode 7) -- attributes leased?, recall_seq, hashes of the leased names
 *               +-- record (inode 9) ...        ^ all records of one inode are in one hash chain
 *
 * There is one record per holder and inode. A leased name is stored only as its seeded 64-bit hash, in a set in the
 * directory's record. A million files cached by one session thus take a million records and a million hashes, or less
 * than 64 bytes per lease. If two names in a directory had the same hash (probability 2^-64 per pair), recalling one
 * would silently end the lease on the other. A second hash chain finds a record by inode and holder, so only a recall
 * takes longer if an inode has many holders.
 *
 * Pending entries: until a holder acknowledges the recall of a changed entry, it may resolve that name to the old
 * inode. The table stores such an entry as a record without leases, keyed by a hash of directory and name, and frees it
 * on acknowledgement. coherence.h explains which writes wait for it.
 *
 * Traversal leases: a holder may declare that it caches a directory's attributes only for permission checks during path
 * walks, and caches no listing. Adding or removing a name then makes only the times and the link count stale, so that
 * recall is reported through on_advisory_recall instead of on_recall.
 *
 * Subscriptions: a holder that caches nothing of a file may ask to learn of its next change. That recall is reported
 * through on_subscribed_change, and needs no acknowledgement. A grant turns the subscription into a lease.
 *
 * Permission leases: a holder may instead lease a directory without its times, link count and listing. Adding or
 * removing a name does not recall that lease at all. It never replaces an ordinary lease that is still held.
 *
 * Limit: at `max` leases, the holder with the most leases loses those that were granted least recently. Inodes without
 * entry leases go first (KV_INVAL_ATTR), because the holder keeps their names and pages. Once they are only a quarter
 * of its leases, directories go (KV_INVAL_NAMES); otherwise old names would leave no room for the files in use.
 *
 * Throttling: after an inode or entry was recalled from a holder LEASE_THROTTLE_RECALLS times within LEASE_THROTTLE_MS,
 * that holder gets no lease on it for LEASE_THROTTLE_MS, unless the caller passes `always`. A client that reads a
 * directory which another keeps modifying then pays one round trip per access, and the writer no longer waits for the
 * reader's kernel. The writer keeps its leases, because nothing is recalled from it. A holder that is refused a
 * directory several times at one version reads much more often than others write, and gets the lease after all.
 */
#ifndef KV_COHERENCE_LEASES_H
#define KV_COHERENCE_LEASES_H

#include "kvcore/rpc/notifications.h"

struct lease_bucket;
struct lease_throttle;
struct lease_record;

/* Records in the order of their last grant. */
struct lease_lru {
    uint32_t oldest, newest, count;
};

/* A session's state in the lease table. Embedded in the caller's struct. */
struct lease_holder {
    /* sequence number of the message that will carry the next recall; starts at 1 */
    uint64_t recall_seq;
    uint64_t acknowledged;               /* highest acknowledged sequence number */
    size_t count;                        /* number of leases held */
    uint32_t index;                      /* this and the fields below are private */
    uint32_t first;                      /* head of the list of its records */
    struct lease_lru inodes, dirs;       /* its records with leases; `dirs` have had entry leases */
    uint32_t oldest_ended, newest_ended; /* list of its records that only await an acknowledgement */
    bool is_abandoned;                   /* a copy that outlives the session until leases_purge has freed its records */
    struct lease_holder *next_abandoned;
};

/* Reports a recall: the caller must send `change` to the holder in the message with this sequence number. `change` is
 * NULL if the recall was issued earlier and is still unacknowledged. */
typedef void leases_recall_fn(void *user, struct lease_holder *holder, const struct kv_invalidation *change,
                              uint64_t recall_seq);

struct leases {
    size_t max;   /* the setting max-leases; may change at any time */
    size_t count; /* number of leases */
    uint64_t granted, recalled, throttled, evicted;
    uint64_t memory_bytes;
    uint64_t steps;                         /* total number of records visited by recalls */
    size_t leave_max;                       /* maximum number of records that leases_leave frees; SIZE_MAX by default */
    struct lease_holder *abandoned;         /* list of holders for leases_purge; NULL if there are none */
    leases_recall_fn *on_advisory_recall;   /* reports advisory recalls of traversal leases; on_recall by default */
    leases_recall_fn *on_subscribed_change; /* on_recall by default */
    leases_recall_fn *on_recall;
    /* The fields below are private. */
    void *user;
    uint64_t seed;
    struct lease_record **slabs; /* all records, addressed by index; index 0 means none */
    uint32_t slab_count, record_count, record_top, free;
    uint32_t pending_entries; /* number of records that are pending entries */
    struct lease_bucket *buckets;
    /* Linear hashing: the table grows by splitting one bucket at a time, since rehashing millions of records at once
     * would stall all clients. */
    uint32_t bucket_count; /* allocated buckets; a power of two */
    uint32_t buckets_used; /* buckets in use; more than half of bucket_count */
    uint32_t victim;       /* index of the holder from which a full table recalls */
    struct lease_holder **holders;
    uint32_t holder_count;
    struct lease_throttle *throttle;
};

/* Returns -ENOMEM on failure. */
int leases_init(struct leases *leases, uint64_t seed, leases_recall_fn *on_recall, void *user);
void leases_close(struct leases *leases);

/* Initializes and registers a holder. Returns -ENOMEM on failure. */
int leases_join(struct leases *leases, struct lease_holder *holder);
/* Ends all of the holder's leases without recalling them. Records beyond leave_max are abandoned: they have no effect,
 * but are counted and occupy memory until leases_purge frees them. */
void leases_leave(struct leases *leases, struct lease_holder *holder);
/* Frees up to `max` abandoned records. */
void leases_purge(struct leases *leases, size_t max);

/* Grant an inode lease or an entry lease. Both return false if the lease is throttled or memory is exhausted. `always`
 * bypasses throttling. */
bool leases_grant(struct leases *leases, struct lease_holder *holder, uint64_t id, bool always, int64_t now_ms);
bool leases_grant_entry(struct leases *leases, struct lease_holder *holder, uint64_t dir, struct bytes name,
                        bool always, int64_t now_ms);

enum dir_grant {
    DIR_GRANT_ORDINARY,
    DIR_GRANT_PERMISSIONS, /* at least a permission lease; never throttled */
    DIR_GRANT_POST_OP,     /* an ordinary lease, unless the holder has a permission lease */
};

/* Like leases_grant, for a directory with this version. */
bool leases_grant_dir(struct leases *leases, struct lease_holder *holder, uint64_t id, uint64_t version,
                      enum dir_grant grant, int64_t now_ms);
/* Subscribes to a file. Returns false, and changes nothing, if the holder has a lease on it or memory is exhausted. */
bool leases_subscribe(struct leases *leases, struct lease_holder *holder, uint64_t id);
/* Turns the holder's lease on the directory into a traversal lease, or back into an ordinary lease. */
void leases_set_traversal(struct leases *leases, const struct lease_holder *holder, uint64_t dir, bool is_traversal);

/* Returns whether any holder has a lease on the inode's attributes. */
bool leases_has(const struct leases *leases, uint64_t id);
/* Returns whether leases_each_inode would report the inode for this holder. */
bool leases_has_record(const struct leases *leases, const struct lease_holder *holder, uint64_t id);
bool leases_has_entry(const struct leases *leases, const struct lease_holder *holder, uint64_t dir, struct bytes name);

/* Records that the holder may serve the entry's old state until it acknowledges recall_seq. Returns false if out of
 * memory. */
bool leases_add_pending(struct leases *leases, struct lease_holder *holder, uint64_t dir, struct bytes name,
                        uint64_t recall_seq);
/* Calls on_pending, with the table's `user`, for each holder that has yet to acknowledge a change to the entry. */
void leases_each_pending(const struct leases *leases, uint64_t dir, struct bytes name,
                         void (*on_pending)(void *user, struct lease_holder *holder, uint64_t recall_seq));

/* Flags the holder as a linker of the inode: it has itself linked the inode under a name that it had cached. Also
 * grants an inode lease, in which the flag is stored. Returns false if out of memory. */
bool leases_mark_linker(struct leases *leases, struct lease_holder *holder, uint64_t id);
/* Finds a linker of the inode other than `except`, which may be NULL, clears its flag and returns it. Returns NULL if
 * there is none. */
struct lease_holder *leases_take_linker(struct leases *leases, uint64_t id, const struct lease_holder *except);

/* Calls on_inode for each inode whose attributes or entries the holder may still serve, because it has a lease or an
 * unacknowledged recall. */
void leases_each_inode(const struct leases *leases, const struct lease_holder *holder,
                       void (*on_inode)(void *user, uint64_t id), void *user);

/* Recalls the leases that a change affects. `by` is the holder that made the change, or NULL. */
void leases_recall(struct leases *leases, const struct kv_invalidation *change, const struct lease_holder *by,
                   int64_t now_ms);

/* Like leases_recall, but skips each holder for which is_exempt, called with the table's `user`, returns true. */
void leases_recall_except(struct leases *leases, const struct kv_invalidation *change, const struct lease_holder *by,
                          bool (*is_exempt)(void *user, const struct lease_holder *holder), int64_t now_ms);

/* Recalls all leases on a directory and its entries from the holders that have entry leases in it. */
void leases_recall_entries(struct leases *leases, uint64_t dir);

/* Recalls all leases on an inode, and on its entries if it is a directory. `kind` is KV_INVAL_NAMES, or KV_INVAL_ALL if
 * the holders must also drop the entries further down. */
void leases_recall_inode(struct leases *leases, uint64_t id, enum kv_invalidation_kind kind);

/* Recalls all leases on each inode for which is_recalled returns true. Scans the whole table. */
void leases_recall_where(struct leases *leases, bool (*is_recalled)(void *user, uint64_t id), void *user);
/* Like leases_recall_where, for a single holder. */
void leases_recall_holder(struct leases *leases, struct lease_holder *holder,
                          bool (*is_recalled)(void *user, uint64_t id), void *user);

/* Ends the holder's lease on an inode, or on an entry if `returned` has a name, and sends the holder that item as a
 * recall. Does nothing if there is no such lease. */
void leases_return(struct leases *leases, const struct lease_holder *holder, const struct kv_invalidation *returned);

/* Advances the holder's sequence number. Must be called after each recall message is completed. */
void leases_advance_seq(struct lease_holder *holder);
/* Processes the holder's acknowledgement of all recalls up to recall_seq. Returns false if that was never sent. */
bool leases_acknowledge(struct leases *leases, struct lease_holder *holder, uint64_t recall_seq);

#endif
