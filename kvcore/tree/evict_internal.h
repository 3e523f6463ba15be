/* What the store's clock hand (evict.c) shares with the hands of directories that have a limit (evict_below.c). */
#ifndef KV_TREE_EVICT_INTERNAL_H
#define KV_TREE_EVICT_INTERNAL_H

#include "kvcore/containers/dir.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/evict.h"

enum {
    PROBE_AGE_MIN = 2,
    LFU_PROBE_PERIOD = 4, /* average number of passes between two probes of a file */
    DECAY_TURNOVERS = 2,  /* LFU counters drop by one while the whole cache is replaced this many times */
    SECONDARY_SHARE = 4,
};

enum inode_class {
    CLASS_CANDIDATE,
    CLASS_SECONDARY,
    CLASS_UNIT_MEMBER,
    CLASS_PROTECTED,
    CLASS_OTHER, /* a non-empty directory */
};

enum victim_check { CHECK_READY, CHECK_PROBED, CHECK_BLOCKED };

/* The state of one search or scan. */
struct evict_search {
    struct evict *evict;
    const struct tree *tree;
    struct evict_owner *owner;
    bool evicts;
    enum evict_priority stage;     /* the highest priority that may be evicted */
    const struct inode *scope_dir; /* below a limit: the directory whose files have `file_scope`, or NULL */
    enum evict_scope file_scope;
};

static inline bool is_empty_dir(const struct inode *inode)
{
    return inode_is_dir(inode) && dir_count(inode_dir(inode)) == 0;
}

static inline enum evict_priority priority_of(enum inode_class kind, struct evict_owner *owner,
                                              const struct inode *inode)
{
    return kind == CLASS_PROTECTED ? EVICT_LOCKED : owner->priority(owner, inode);
}

static inline bool allows(const struct evict_search *search, enum evict_priority priority)
{
    return priority <= search->stage;
}

static inline bool is_last_resort(const struct evict_search *search) { return search->stage > EVICT_NORMAL; }

/* LRU and LFU treat an entry like a unit. An empty entry is an ordinary directory. */
enum evict_scope evict_scope_by_entry(const struct evict_search *search, const struct dentry *name);
/* Without LRU or LFU, an emptied directory inside a unit is classified like any other, because expiry has already made
 * the unit incomplete. */
enum inode_class evict_classify_in_scope(const struct evict *evict, const struct inode *inode, enum evict_scope scope);
/* Returns the inode's memory plus its share of its ancestors, which cannot be removed while the inode exists. */
uint64_t evict_secondary_bytes(const struct inode *inode);
/* Performs the final check of a victim and, for a unit, of all its inodes. volatile-ttl ignores accesses, so it probes
 * only empty directories. */
enum victim_check evict_check_victim(const struct evict_search *search, struct inode *victim);
/* Every path walk into an entry checks its top directory, so this one probe shows whether a program is reading it. */
void evict_probe_if_entry(const struct evict_search *search, struct inode *candidate);

#endif
