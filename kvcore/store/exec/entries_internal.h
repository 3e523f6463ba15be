/* What entries.c, entries_dissolve.c and entries_spared.c share. */
#ifndef KV_STORE_EXEC_ENTRIES_INTERNAL_H
#define KV_STORE_EXEC_ENTRIES_INTERNAL_H

#include "kvcore/store/exec/entries.h"

enum {
    ENTRY_SHARE = 8,      /* an entry is large above 1/8 of the capacity */
    ENTRY_DEPTH_MAX = 64, /* ancestors that are examined for one file */
    ENTRY_WARNING_INTERVAL_MS = 10000,
};

static inline struct inode *parent_of(const struct inode *dir) { return (struct inode *)inode_dir_parent(dir); }

/* The cache in which a directory is stored: the store, or the lowest limit above the directory if that is smaller. */
struct entry_cache {
    uint64_t capacity;
    const struct evict_recent *recent;
};

struct entry_cache entries_cache_of(const struct store *store, const struct inode *dir);

/* Record that an entry has gained a descendant, or was published, so that it is evicted last. */
void entries_spare_filled(struct exec *exec, const struct inode *entry);
void entries_spare_published(struct exec *exec, const struct inode *entry);

/* Reports that a program has probably continued to fill an entry after its eviction. */
void entries_warn_of_interrupted(struct store *store, const struct inode *entry);

/* Call this for each marked directory that has gained a descendant. */
void entries_measure_growth(struct exec *exec, const struct entry_cache *cache, const struct inode *dir);
/* Then call this for the outermost one. Returns whether it has dissolved the entry. */
bool entries_dissolve_if_growing(struct exec *exec, const struct entry_cache *cache, struct inode *entry);

#endif
