/* Recognizes the directories that a cache must evict whole, and keeps eviction from damaging those that are still being
 * written. Applies under LRU and LFU. Internal to the store.
 *
 * A package manager trusts a directory that exists, so evicting one of its files breaks the package. Every directory
 * below the top level is therefore an entry (kvcore/tree/dir_policy.h), unless a key operation has created it, and the
 * outermost entry is evicted whole. When a clock hand reaches an entry, the store checks whether it is a tool's whole
 * cache instead (kvcore/tree/dir_layout.h). Its children are then the outermost entries. That result is only cached,
 * until the directory loses its first file: it is then dissolved in the log, because it can never be whole again.
 *
 *   an entry ───────────────────────> published: renamed, or made read-only, in its first hour
 *      │ ^ by its layout                ^
 *      v │                              │
 *   a tool's cache ─────────────────────┘
 *      │ a file is evicted
 *      v
 *   dissolved; in its first hour also incomplete, so that its rename fails
 *
 * Rejected: watching a directory grow. A full cache prevents growth, and a copy or a failover hides it.
 *
 * Two kinds of files are evicted last, so that a program rarely loses a directory that it is working on: those in the
 * few entries that were just being filled or looked up, and the newest files. Each kind is limited to a share of the
 * capacity. But one new file spares its whole entry, so the second kind can cover the cache, and ranks below the first.
 */
#ifndef KV_STORE_EXEC_ENTRIES_H
#define KV_STORE_EXEC_ENTRIES_H

#include "kvcore/store/exec/exec.h"
#include "kvcore/tree/dir_policy.h"

static inline bool entries_are_used(const struct store *store) { return store->evict.lrulfu.kind != LRULFU_NONE; }

/* Call this for each directory that mkdir has created. */
void entries_after_mkdir(struct exec *exec, struct inode *dir);
/* Call this after an inode was created in `dir`, or linked or renamed into it. */
void entries_after_add(struct exec *exec, struct inode *dir);
/* Call this after a directory has got a setting. The entries around it are dissolved. */
void entries_after_setting(struct exec *exec, struct inode *dir);
/* Call this after an inode was renamed, or has lost its last write permission. */
void entries_publish(struct exec *exec, struct inode *inode);
/* Returns -ENOSPC with a message if the inode is an incomplete directory, and must not be renamed. */
int entries_check_rename(struct exec *exec, const struct inode *inode, bool to_top_level);
/* Call this in the record that evicts a file or a subtree from `dir`. */
void entries_mark_incomplete(struct exec *exec, struct inode *dir);
/* Call this before a directory is evicted. If it has not been published, the next directory with its key is incomplete,
 * because a program that creates missing parents could otherwise publish the rest of its files. */
void entries_record_lost(struct exec *exec, const struct inode *victim);

/* Like dir_policy_scope, but an entry counts as a unit. */
enum evict_scope entries_scope(const struct store *store, const struct inode *inode, const struct inode **ret_unit);
/* Call this for a mount's stat. A program that has found an entry is about to read it. Rejected: ignoring the stats
 * after a listing of the parent, as from du(1), because mounts also list directories to cache missing names. */
void entries_record_stat(struct exec *exec, struct inode *inode);
/* Call this when eviction has found an inode in a mount's cache. Returns whether the inode is an entry or an emptied
 * directory. It may be in use, and is spared after those that are known to be. */
bool entries_record_probe(struct store *store, const struct inode *inode);

/* Calls dir_layout_update with the cache in which the directory is stored. */
enum dir_layout entries_classify(const struct store *store, const struct inode *dir);
/* Makes the directory an ordinary one, in the current record. */
int entries_dissolve(struct exec *exec, struct inode *dir);
/* Returns the entry at or above the inode if it may be dissolved when nothing else can be evicted, or NULL. A small
 * published entry may not. */
const struct inode *entries_find_dissolvable(const struct store *store, const struct inode *inode);

/* The next three write records of their own. Call the first before a name is evicted from `dir`. It dissolves the
 * tools' caches at and above `dir`. It returns false if one has become a package, so that the name must stay. */
bool entries_dissolve_above(struct store *store, struct inode *dir);
/* Dissolves the outermost entry around evict.configured_id, which could never be evicted. Returns whether it did. */
bool entries_dissolve_around_configured(struct store *store);
/* Dissolves a dissolvable entry, and returns whether it did. */
bool entries_dissolve_blocked(struct store *store, uint64_t id);
/* Returns how many entries were dissolved with a warning. The count restarts after an hour without one. */
uint64_t entries_recently_dissolved(const struct store *store);

/* Counts an admitted write for the periods (evict_recent) of the store and, if it `has_charges`, of its limits. Also
 * records those limits for eviction_prepare. */
void entries_count_write(struct exec *exec, uint64_t bytes, bool has_charges);

/* The files that one eviction takes last. */
struct spared_files {
    int64_t born_ns;                               /* those that were created at this time or later */
    const struct inode *dirs[3 * RECENT_DIRS_MAX]; /* only compared, because eviction may free them */
    size_t dir_count;
};

/* Finds them for the store, or for `limit` if that is not NULL. */
void entries_find_spared(const struct store *store, const struct dir_limit *limit, struct spared_files *ret_spared);
bool entries_is_spared_entry(const struct spared_files *spared, const struct inode *dir);

static inline enum evict_priority entries_priority(const struct spared_files *spared, const struct inode *inode)
{
    if (!inode_is_file(inode))
        return spared->dir_count && entries_is_spared_entry(spared, inode) ? EVICT_RECENT_DIR : EVICT_NORMAL;
    /* An unmodified mtime is not before the birth time, and is much cheaper to read. */
    bool may_be_new = spared->born_ns != INT64_MAX &&
                      (inode->mtime_ns >= spared->born_ns || inode->flags & (INODE_CTIME | INODE_EXT));
    return may_be_new && inode_btime_ns(inode) >= spared->born_ns ? EVICT_NEW : EVICT_NORMAL;
}

#endif
