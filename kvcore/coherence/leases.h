/* Leases: what each session may cache until it is recalled. A pure table: no loop, no sockets, no clock.
 *
 * A session (a `lessee` here) has two kinds:
 *   node    (id)              the node's attributes, and what a cache checks against them: bytes, listing, ACLs
 *   entry   (directory, name) the node that the name leads to, or that there is none
 *
 * RECALL. A change ends the leases that it touches, except those of the lessee that made the change. Each end is
 * reported once (leases_tell), with the ticket of the message that will carry the recall. A lessee acknowledges tickets
 * in order. Until then it may still show the old state. So if another change touches the same thing meanwhile, the
 * ticket is reported for that change too, without a new recall: its answer must wait for the same acknowledgement. The
 * lessee may get the lease again at once; the next recall then has a new ticket.
 *
 *      lessee --+-- holder (node 7) -- attributes? ticket, hashes of the names leased in it
 *               +-- holder (node 9) ...                    ^ all holders of one node in one chain of the hash table
 *
 * One holder is one (lessee, node). Only the seeded 64-bit hash of a name is stored, in a set of the directory's
 * holder. So 1 million files cached by one session take 1 million holders and as many hashes, which is less than 64
 * bytes for each lease. If two names in a directory had the same hash (a chance of 2^-64 for a pair), the recall of one
 * would end the lease of the other unnoticed.
 *
 * PENDING ENTRIES. Until a lessee has acknowledged the recall of a changed entry, it may resolve that name to the old
 * inode. The table records such an entry as a holder without leases, under a hash of directory and name, and frees it
 * with the acknowledgement. coherence.h explains which writes wait for it.
 *
 * TRAVERSAL. A lessee may declare that it has a directory's attributes only to check the permissions of paths through
 * it, and caches no listing. A new or removed name then outdates only the times and the link count, and that recall is
 * reported to `advise` instead of `tell`.
 *
 * BOUND. At LEASES_MAX everything is recalled from the holder whose last grant is the oldest (KV_CHANGE_ALL).
 *
 * DAMPING. If a node or entry was recalled from a lessee LEASE_DAMP_RECALLS times within LEASE_DAMP_MS, the lessee gets
 * no lease of it for LEASE_DAMP_MS, unless the caller says `always`. So a client that looks into a directory which
 * another keeps changing asks the server each time, which costs it one round trip, and the writer no longer waits for
 * the reader's kernel. The writer keeps its leases, since nothing is recalled from it. Recalls are counted in a small
 * table in which a new entry replaces an old one; the old entry's node or name is then damped later.
 */
#ifndef KV_COHERENCE_LEASES_H
#define KV_COHERENCE_LEASES_H

#include "kvcore/rpc/recall.h"

struct lease_damp;
struct lease_record;

/* Embedded by its owner. */
struct lessee {
    uint64_t ticket;                     /* ticket of the message that will carry the next recall; from 1 on */
    uint64_t acknowledged;               /* the last acknowledged ticket */
    size_t count;                        /* number of its leases */
    uint32_t index;                      /* this and the fields below are private */
    uint32_t first;                      /* first of its holders */
    uint32_t oldest_ended, newest_ended; /* holders that only wait for an acknowledgement */
    uint32_t pending_hint;               /* its holder of leases.hinted_key, unless that holder has been freed */
    bool is_abandoned;                   /* a copy that outlives its owner until leases_sweep has freed its holders */
    struct lessee *next_abandoned;
};

/* Called for each recall: the lessee must be told of `change` under `ticket`. NULL: it was told before, and has not
 * acknowledged that yet. */
typedef void leases_tell(void *user, struct lessee *lessee, const struct kv_change *change, uint64_t ticket);

struct leases {
    size_t max;   /* LEASES_MAX; less in a test */
    size_t count; /* number of leases */
    uint64_t granted, recalled, damped, pushed_out;
    uint64_t memory_bytes;
    uint64_t steps;           /* holders visited by recalls so far */
    size_t leave_max;         /* holders that leases_leave frees; leases_init sets it to SIZE_MAX */
    struct lessee *abandoned; /* a list; NULL: leases_sweep has no work */
    leases_tell *advise;      /* reports the advisory recalls of traversal leases; leases_init sets it to `tell` */
    leases_tell *tell;
    /* The fields below are private. */
    void *user;
    uint64_t seed;
    struct lease_record **slabs; /* all holders, by index; index 0 means none */
    uint32_t slab_count, record_count, record_top, free;
    uint32_t pending_entries; /* how many of the holders are pending entries */
    uint32_t *buckets;
    /* Linear hashing: the table grows by splitting one bucket at a time, since rehashing millions of holders at once
     * would stall all clients. */
    uint32_t bucket_count; /* allocated; a power of two */
    uint32_t buckets_used; /* more than half of them */
    uint64_t hinted_key;   /* the pending entry whose holders are in lessee.pending_hint */
    uint32_t oldest, newest;
    struct lessee **lessees;
    uint32_t lessee_count;
    struct lease_damp *damp;
};

/* -ENOMEM. */
int leases_init(struct leases *leases, uint64_t seed, leases_tell *tell, void *user);
void leases_close(struct leases *leases);

/* -ENOMEM. The lessee need not be cleared. */
int leases_join(struct leases *leases, struct lessee *lessee);
/* Ends all leases of the lessee without a recall. Beyond leave_max they are abandoned: they have no effect, but are
 * counted and take memory until leases_sweep frees them. */
void leases_leave(struct leases *leases, struct lessee *lessee);
/* Frees up to `max` abandoned holders. */
void leases_sweep(struct leases *leases, size_t max);

/* False: no lease was granted (damped, or no memory). With `always` damping does not count, and only a lack of memory
 * prevents the lease. */
bool leases_grant(struct leases *leases, struct lessee *lessee, uint64_t id, bool always, int64_t now_ms);
bool leases_grant_entry(struct leases *leases, struct lessee *lessee, uint64_t dir, struct bytes name, bool always,
                        int64_t now_ms);
/* Makes the lessee's lease of the directory a traversal lease, or an ordinary one again. */
void leases_set_traversal(struct leases *leases, const struct lessee *lessee, uint64_t dir, bool is_traversal);

/* Does any lessee have a lease of this node's attributes? */
bool leases_has(const struct leases *leases, uint64_t id);
/* Is the node among those of leases_each_node? */
bool leases_has_record(const struct leases *leases, const struct lessee *lessee, uint64_t id);
bool leases_has_entry(const struct leases *leases, const struct lessee *lessee, uint64_t dir, struct bytes name);

/* Records that the lessee may show the entry's old state until it acknowledges `ticket`. False: no memory. */
bool leases_add_pending(struct leases *leases, struct lessee *lessee, uint64_t dir, struct bytes name, uint64_t ticket);
/* Calls on_pending, with the table's `user`, for each lessee that has yet to acknowledge a change of the entry. */
void leases_each_pending(const struct leases *leases, uint64_t dir, struct bytes name,
                         void (*on_pending)(void *user, struct lessee *lessee, uint64_t ticket));

/* Records that the lessee itself has linked the inode under a name that it had cached. The mark is stored with a lease
 * of the inode, which this grants. False: no memory. */
bool leases_mark_linker(struct leases *leases, struct lessee *lessee, uint64_t id);
/* Clears one such mark of the inode and returns its lessee. NULL: only `except`, which may be NULL, has one. */
struct lessee *leases_take_linker(struct leases *leases, uint64_t id, const struct lessee *except);

/* Calls on_node for each node of which the lessee may still show attributes or entries: it has a lease, or has not
 * acknowledged the recall. */
void leases_each_node(const struct leases *leases, const struct lessee *lessee,
                      void (*on_node)(void *user, uint64_t id), void *user);

/* Recalls the leases that a change touches. `by`: the lessee that made the change; NULL: none. */
void leases_recall(struct leases *leases, const struct kv_change *change, const struct lessee *by, int64_t now_ms);

/* The same, but passes over each lessee for which `is_spared` says so; it gets the table's `user`. */
void leases_recall_except(struct leases *leases, const struct kv_change *change, const struct lessee *by,
                          bool (*is_spared)(void *user, const struct lessee *lessee), int64_t now_ms);

/* Recalls everything about a directory from the lessees that have leased entries in it. */
void leases_recall_entries(struct leases *leases, uint64_t dir);

/* Recalls everything about each node for which `is_recalled` says so. Looks at all leases. */
void leases_recall_where(struct leases *leases, bool (*is_recalled)(void *user, uint64_t id), void *user);
/* The same for the leases of one lessee. */
void leases_recall_of(struct leases *leases, struct lessee *lessee, bool (*is_recalled)(void *user, uint64_t id),
                      void *user);

/* The message with the open ticket has been sent. */
void leases_sent(struct lessee *lessee);
/* The lessee has forgotten everything that tickets up to this one named. False: there was no such ticket. */
bool leases_acknowledged(struct leases *leases, struct lessee *lessee, uint64_t ticket);

#endif
