/* Eviction: chooses the victim that a full store removes next. Pure; the owner removes it
 * (kvcore/store/exec/eviction.c).
 *
 * CANDIDATES are regular files, units (dir_policy.h), and empty directories that expiry or eviction has emptied or that
 * a key operation has created. Symlinks, special files and other empty directories are CLUTTER: programs count on them,
 * so they become candidates only when they take a quarter of the memory, and never at the top level.
 *
 * LRU AND LFU. A hand passes over all inodes by id, as in CLOCK, and counts the candidates by coldness (lrulfu.h). At
 * the end of a pass the coldest sixteenth of them gives the CUTOFF, and the next pass evicts those at or beyond it. So
 * a victim costs about 16 steps, and a long run of hot files loses none. Rejected: random samples, as in Redis, since
 * ids have gaps; and a pool of the coldest inodes seen, which runs empty in such a run.
 *
 * PROBES. A kernel that has cached a file reads it without a request, so the file cools although it is in use. When a
 * cached file has reached a third of the cutoff age, its lease is recalled, and the next read is visible. A cached file
 * at the cutoff is probed and spared for the moment. So files and keys are ranked by the same rule.
 *
 *   use ──────────── probe ─────────────────────── cutoff
 *    reads are invisible | a read heats the file  |  evicted
 *
 * VOLATILE-TTL evicts the file that expires next, and emptied directories. NOEVICTION removes only emptied directories
 * that a key operation has created. Both find the directories in tree->emptied.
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

enum evict_priority {
    EVICT_NORMAL,
    EVICT_LAST,    /* only if there is no other victim */
    EVICT_NOT_NOW, /* needed for the moment */
    EVICT_LOCKED,  /* needed until further notice, so it counts as protected */
};

/* What only the tree's owner knows about an inode. The callbacks must not change the tree. */
struct evict_owner {
    enum evict_priority (*priority)(struct evict_owner *owner, const struct node *node);
    /* If a client has cached the inode: recalls its lease, so that the next use is visible, and returns true. */
    bool (*probe)(struct evict_owner *owner, struct node *node);
    uint64_t memory_bytes_max;
    int64_t recent_ns; /* a file that has changed since then may belong to a unit that is still being written */
};

/* The counts of one pass of the hand. */
struct evict_pass {
    uint64_t candidates, victims;
    uint64_t protected_bytes; /* see evict_protected_bytes */
    uint64_t clutter_bytes;
};

struct evict {
    enum evict_policy policy;
    struct heat heat;
    struct tree_cursor hand;
    struct evict_pass present, last; /* the running pass, and the last complete one */
    uint64_t counts[HEAT_MAX + 1];   /* the running pass's candidates by coldness */
    unsigned cutoff;                 /* the least coldness of a victim; above HEAT_MAX: not known */
    uint64_t ticks;                  /* the tick by which `counts` and `cutoff` give ages */
    bool exhausted;                  /* the last search found no victim, and no candidate has appeared since */
    uint64_t next_id;                /* an inode to consider before the hand moves on; 0: none */
    uint64_t next_emptied;           /* position in tree->emptied */
    size_t next_expiring;            /* position in the heap of expiring files */
    uint64_t blocked[2]
                    [EVICT_BLOCKED_MAX]; /* volatile-ttl: ids of units that may not go; [true]: not even as the last */
};

void evict_init(struct evict *evict, enum evict_policy policy);

/* "noeviction", "allkeys-lru", "allkeys-lfu", "volatile-ttl", the names of Redis. Static; NULL: no such policy. */
const char *evict_policy_name(unsigned policy);

/* Call these when an inode was created or used. Cheap. */
void evict_born(struct evict *evict, const struct tree *tree, struct node *node);
void evict_use(struct evict *evict, const struct tree *tree, struct node *node);

/* Call it when a victim's removal has emptied this directory. `was_cached`: a client may have been using the directory
 * invisibly, so the directory is spared for a while. Otherwise it is considered next. */
void evict_emptied(struct evict *evict, struct node *dir, bool was_cached);

/* The next victim; a directory goes with its contents. Takes up to *steps steps, and subtracts them. NULL: there is no
 * victim (evict->exhausted), or *steps has reached 0. The owner clears `exhausted` when an inode may have become a
 * candidate. */
struct node *evict_next(struct evict *evict, struct tree *tree, struct evict_owner *owner, uint64_t *steps);

/* Advances the hand without evicting: probes cached files, and updates the cutoff and the counts. */
void evict_survey(struct evict *evict, const struct tree *tree, struct evict_owner *owner, uint64_t steps);

/* Memory of the inodes that are locked, unlinked, or excluded by a setting or the policy, as the hand has seen them. */
uint64_t evict_protected_bytes(const struct evict *evict);
/* Does the inode count towards that? */
bool evict_is_protected(const struct evict *evict, const struct tree *tree, struct evict_owner *owner,
                        const struct node *node);

#endif
