/* Eviction: chooses the next inode to remove when the store is out of memory. No I/O; the store removes the victim
 * (kvcore/store/exec/eviction.c).
 *
 * Candidates are regular files, units and entries (subtrees that are evicted as a whole, see dir_policy.h), and empty
 * directories that were emptied by expiry or eviction or created implicitly by a key operation. Symlinks, special files
 * and other empty directories are secondary candidates. Programs rely on them, so they are evicted only when they
 * occupy a quarter of the memory, and never at the top level.
 *
 * LRU and LFU: as in CLOCK, a hand sweeps over all inodes in id order, and builds a histogram of the candidates'
 * idleness (lrulfu.h). The histogram determines a cutoff, and the next pass evicts the candidates at or beyond it. They
 * are the idlest sixteenth and, under LRU, those of the idlest quarter that have at least two thirds of that age. A
 * victim thus takes four to six steps, or up to 16 if nearly all files are hot. The hand reads inodes in batches, so
 * that their cache misses overlap.
 *
 * Rejected: random sampling as in Redis, because ids have gaps; a pool of the idlest inodes seen, which drains during a
 * long run of hot files; and SIEVE, whose one bit gives a new or probed file no minimum time, because ids are in
 * creation order only within a slot.
 *
 * Probes: a kernel reads a cached file without sending a request, so the file looks idle while it is in use. When a
 * cached file reaches a quarter of the cutoff age, its lease is recalled, which makes the next read visible. Under the
 * store's LRU hand, the age of a single file then starts again, because it may have been read until then. A file that
 * is still cached at the cutoff is probed, and its eviction is deferred. Access through a mount and access by key are
 * thus ranked alike. The top directory of an entry is probed in every pass, because a small cache can replace all its
 * entries while a program reads one of them.
 *
 *   access ───────────── probe ──────────────────────── cutoff
 *     reads are invisible  |  a read counts as an access  |  evicted
 *
 * volatile-ttl evicts the file that expires next, and emptied directories. noeviction removes only emptied directories
 * that were created implicitly. Both find these directories in tree->emptied.
 *
 * A directory with a limit (dir_limit.h) has a hand of its own, which walks only its subtree. It too evicts at a cutoff
 * from its previous pass (evict_below.c). It moves only to evict, so a second cursor probes the directory while that
 * grows towards its limit. The first victims would otherwise be chosen before any cached read is visible.
 */
#ifndef KV_TREE_EVICT_H
#define KV_TREE_EVICT_H

#include "kvcore/tree/lrulfu.h"

enum evict_policy {
    EVICT_NONE, /* a full store rejects writes that need memory */
    EVICT_LRU,
    EVICT_LFU,
    EVICT_TTL,
};

enum { EVICT_STEPS_PER_VICTIM = 16, EVICT_BLOCKED_MAX = 61 };

enum {
    EVICT_HAND_SHARE = 8, /* one pass of a limit's hand evicts about an eighth of the candidates */
    EVICT_HAND_RANKS = 32,
};

/* A search has one stage for each priority up to EVICT_LAST, and advances only if a stage has no victim. A unit has the
 * highest priority of its inodes. */
enum evict_priority {
    EVICT_NORMAL,
    EVICT_NEW,        /* a file that a program has just created */
    EVICT_RECENT_DIR, /* a directory that a program has just filled or looked up */
    EVICT_LAST,       /* a file that is open for writing */
    EVICT_NOT_NOW,    /* temporarily exempt */
    EVICT_LOCKED,     /* exempt indefinitely, and counted as protected */
};

/* The store's information about inodes that the tree lacks. The callbacks must not modify the tree. */
struct evict_owner {
    enum evict_priority (*priority)(struct evict_owner *owner, const struct inode *inode);
    /* If a client has cached the inode, recalls the lease so that the next access is visible, and returns true. */
    bool (*probe)(struct evict_owner *owner, struct inode *inode);
    /* Updates the layout of an entry (dir_layout.h), which may then be no entry any more. */
    void (*classify)(struct evict_owner *owner, const struct inode *entry);
    uint64_t memory_bytes_max;
    int64_t recent_ns; /* a file modified after this time may belong to a unit that is still being written */
    bool has_deferred; /* `probe` has changed priorities, so the passes so far do not show that there is no victim */
    int64_t now_ns;
    /* Returns whether only a pending in-use query holds the unlinked inode. May be NULL. */
    bool (*is_only_queried)(struct evict_owner *owner, const struct inode *inode);
    bool spares_idle;      /* `priority` also exempts inodes that are not in use, so an exempt one must keep its age */
    uint64_t walked_names; /* `priority` adds the names that it has visited, which a search then counts as steps */
};

/* Statistics of one pass of the clock hand. */
struct evict_pass {
    uint64_t candidates, victims;
    uint64_t protected_bytes; /* see evict_protected_bytes */
    uint64_t secondary_bytes;
    uint64_t queried_bytes; /* the part of protected_bytes that only in-use queries held */
};

/* The next dentry to visit below a directory with a limit. A zeroed position is the start. */
struct evict_position {
    uint64_t dir_id;
    char name[NAME_BYTES_MAX];
    size_t name_len;
};

/* The cursor of evict_probe_below. It is separate from the hand, because a search that has yielded relies on whole
 * passes. */
struct evict_prober {
    struct evict_position position;
    int64_t due_bytes; /* the charges that it still has to pass; negative after a large file */
};

/* Below a limit, the highest rank is evicted first: the highest idleness, and among equals the earliest time. */
struct evict_rank {
    int64_t idleness; /* minus the current LRU tick, so that a rank stays valid when a tick ends */
    int64_t time_ns;  /* of the birth, or under volatile-ttl of the expiry */
};

/* The clock hand of a directory with a limit. A zeroed hand is at the start. Its sizes are charges (file_counts.h). */
struct evict_hand {
    struct evict_position position;
    struct evict_hand_pass {
        uint64_t candidate_bytes, secondary_bytes, protected_bytes;
        uint64_t ranked, sampled; /* the candidates for the next pass, and those of them in the sample */
        bool has_allowed;         /* some candidate was not exempt */
    } current, last;
    struct evict_rank ranks[EVICT_HAND_RANKS]; /* the highest of the current sample, in descending order */
    struct evict_rank cutoff;                  /* minimum rank of a victim */
    enum evict_policy policy;                  /* of `ranks` and `cutoff` */
    uint64_t blocked_id;       /* for the store: a large entry in which something is locked or in use, or 0 */
    bool has_passed;           /* a pass has ended, or evict_scan_below has run */
    unsigned fruitless_passes; /* since the last victim */
    uint64_t fruitless_steps;
};

enum { EVICT_RECENT_PERIODS = 11 }; /* a turnover and a quarter, and the current period */

/* Identifies the newest files of a store or a limit by their birth time. A period ends when an eighth of the capacity
 * has been written. Index 0 is the current period, and 1 the previous one. */
struct evict_recent {
    int64_t start_ns[EVICT_RECENT_PERIODS]; /* 0 for a period before the first */
    uint64_t bytes[2];
    uint64_t small_bytes; /* with a bucket: the part of bytes[0] that probably stays in memory */
};

struct evict {
    enum evict_policy policy;
    struct lrulfu lrulfu;
    struct tree_cursor hand;
    uint64_t queue[TREE_CURSOR_BATCH]; /* ids of probable victims that the hand has passed, but not yet visited */
    size_t queue_at, queue_end;
    struct evict_pass current, last; /* the pass in progress, and the last complete pass */
    uint64_t counts[LRULFU_MAX + 1]; /* the current pass's candidates by idleness */
    unsigned cutoff;                 /* minimum idleness of a victim; above LRULFU_MAX if unknown */
    uint64_t ticks;                  /* the LRU tick to which `counts` and `cutoff` are relative */
    bool exhausted;                  /* the last search found no victim, and no candidate has appeared since */
    uint64_t next_id;                /* an inode to consider before the hand advances, or 0 */
    uint64_t configured_id; /* a directory whose setting has kept a unit or an entry from being evicted, or 0 */
    uint64_t blocked_id;    /* as in struct evict_hand */
    uint64_t next_emptied;  /* cursor in tree->emptied */
    struct expiry_key next_expiring; /* cursor in the expiry index of files */
    uint64_t victims_until_rewind;   /* of that cursor */
    uint64_t blocked[2]
                    /* volatile-ttl: ids of exempt units; [true] if exempt even as a last resort */
                    [EVICT_BLOCKED_MAX];
};

void evict_init(struct evict *evict, enum evict_policy policy);

/* Switches the policy of a store with data. The inodes' counters are reinterpreted, not reset. */
void evict_set_policy(struct evict *evict, enum evict_policy policy);

/* The names that Redis gives these policies, indexed by policy. Ends with NULL. */
extern const char *const evict_policy_names[];

/* Record that an inode was created or accessed. Both are cheap. */
void evict_record_create(struct evict *evict, const struct tree *tree, struct inode *inode);
void evict_record_access(struct evict *evict, const struct tree *tree, struct inode *inode);

/* Records that removing a victim has emptied `dir`, which is then considered next. If `was_cached` is set, a client may
 * be using the directory without sending requests, so its eviction is deferred instead. */
void evict_record_emptied(struct evict *evict, struct inode *dir, bool was_cached);

/* Returns the next victim; a directory is evicted with its contents. Performs at most *steps steps, and subtracts them
 * from *steps. Returns NULL if the steps ran out or there is no victim. The latter sets evict->exhausted, which the
 * caller clears when an inode may have become a candidate. */
struct inode *evict_next(struct evict *evict, struct tree *tree, struct evict_owner *owner, uint64_t *steps);

/* Like evict_next, for the names below `top`. Returns the victim's name, because only that link of a file is evicted.
 * If there is no victim, returns NULL and leaves *steps above 0. */
const struct dentry *evict_next_below(struct evict *evict, const struct tree *tree, struct evict_owner *owner,
                                      const struct inode *top, struct evict_hand *hand, uint64_t *steps);
/* Ages and probes the candidates below `top`, including the members of units, at the pace of a hand that evicts
 * `grown_bytes`. The next call continues what does not fit into `steps`. */
void evict_probe_below(struct evict *evict, const struct tree *tree, struct evict_owner *owner, const struct inode *top,
                       struct evict_prober *prober, uint64_t grown_bytes, uint64_t steps);
/* Measures the contents of `top` for hand->last, unless that takes more than `steps`. Does not move the hand. */
void evict_scan_below(struct evict *evict, const struct tree *tree, struct evict_owner *owner, const struct inode *top,
                      struct evict_hand *hand, uint64_t steps);

/* Advances the hand without evicting: probes cached files, and updates the cutoff and the statistics. */
void evict_scan(struct evict *evict, const struct tree *tree, struct evict_owner *owner, uint64_t steps);

/* Returns the memory of protected inodes as last measured by the hand. An inode is protected if it is locked, unlinked,
 * or excluded by a directory setting or the policy. */
uint64_t evict_protected_bytes(const struct evict *evict);
/* Likewise, but without the unlinked inodes that were only waiting for an in-use query. */
uint64_t evict_protected_bytes_after_queries(const struct evict *evict);
/* Returns whether the inode is protected (see evict_protected_bytes). */
bool evict_is_protected(struct evict *evict, const struct tree *tree, struct evict_owner *owner,
                        const struct inode *inode);

#endif
