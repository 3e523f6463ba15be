/* What entries.c, entries_dissolve.c and entries_spared.c share. */
#ifndef KV_STORE_EXEC_ENTRIES_INTERNAL_H
#define KV_STORE_EXEC_ENTRIES_INTERNAL_H

#include "kvcore/store/exec/entries.h"

enum { ENTRY_WARNING_INTERVAL_MS = 10000 };

static inline struct inode *parent_of(const struct inode *dir) { return (struct inode *)inode_dir_parent(dir); }

/* Returns whether the directory separates caches, so that neither it nor its ancestors belong to an entry below it. */
static inline bool is_boundary(const struct store *store, const struct inode *dir)
{
    return !parent_of(dir) || (store->state.tree->has_settings && dir_policy_has_setting(dir)) ||
           store_is_pinned(store, dir);
}

struct entry_cache entries_cache_of(const struct store *store, const struct inode *dir);

/* Record that an entry has gained a descendant, or was published, so that it is evicted last. */
void entries_spare_filled(struct exec *exec, const struct inode *entry);
void entries_spare_published(struct exec *exec, const struct inode *entry);

/* Reports that a program has probably continued to fill an entry after its eviction. */
void entries_warn_of_interrupted(struct store *store, const struct inode *entry);

#endif
