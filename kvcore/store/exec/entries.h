/* Recognizes the directories that a cache must evict whole, and keeps eviction from damaging those that are still being
 * written. Applies under LRU and LFU. Internal to the store.
 *
 * A package manager trusts a directory that exists, so evicting one of its files breaks the package. Such programs
 * fill a new directory and then publish it, and the store follows these steps with flags (kvcore/tree/dir_policy.h):
 *
 *   mkdir ──> being filled ──> renamed, or made read-only ──> an entry, which is evicted whole
 *                  │                                             │ it is large, and a write into it must evict
 *                  v a file is evicted                           v
 *              incomplete: the rename fails                   an ordinary directory
 *
 * A directory can be published only in its first hour. Below user.kv.evict=entries, every new directory is an entry
 * from the start, for programs that fill it in place. It stops being one if it grows large, or still grows after a
 * minute.
 *
 * Two kinds of files are evicted last, so that a program rarely loses a directory that it is working on: those in the
 * few directories that were just being filled or looked up, and the newest files. LFU would rank those lowest, and a
 * limit's hand, which compares only adjacent names, would take them under LRU too. Each kind is limited to a share of
 * the capacity, because a cache of single files also consists of new directories at first.
 */
#ifndef KV_STORE_EXEC_ENTRIES_H
#define KV_STORE_EXEC_ENTRIES_H

#include "kvcore/store/exec/exec.h"
#include "kvcore/tree/dir_policy.h"

static inline bool entries_are_used(const struct store *store) { return store->evict.lrulfu.kind != LRULFU_NONE; }

/* Call this after an inode was created in `dir`, or linked or renamed into it. */
void entries_after_add(struct exec *exec, struct inode *dir, struct inode *inode);
/* Call this after an inode was renamed, or has lost its last write permission. */
void entries_publish(struct exec *exec, struct inode *inode);
/* Returns -ENOSPC with a message if the inode is an incomplete directory, and must not be renamed. */
int entries_check_rename(struct exec *exec, const struct inode *inode, bool to_top_level);
/* Call this in the record that evicts a file or a subtree from `dir`. */
void entries_mark_incomplete(struct exec *exec, struct inode *dir);
/* Call this before an empty directory is evicted. If it is incomplete, so is the next directory with its key, because a
 * program that creates missing parents could otherwise publish the rest of its files. */
void entries_record_lost(struct exec *exec, const struct inode *dir);

/* Like dir_policy_scope, but an entry counts as a unit. */
enum evict_scope entries_scope(const struct store *store, const struct inode *inode, const struct inode **ret_unit);
/* Call this for a mount's stat. A program that has found an entry is about to read it. Rejected: ignoring the stats
 * after a listing of the parent, as from du(1), because mounts also list directories to cache missing names. */
void entries_record_stat(struct exec *exec, struct inode *inode);
/* Call this when eviction has found an inode in a mount's cache. Returns whether the inode is an entry or an emptied
 * directory. It may be in use, and is spared after those that are known to be. */
bool entries_record_probe(struct store *store, const struct inode *inode);

/* These turn entries back into ordinary directories, in records of their own. The first does so for the large entries
 * that the current request has charged (charges.h). The second does so for those around store->evict.configured_id,
 * which could never be evicted, and returns whether there were any. */
void entries_dissolve_large(struct store *store);
bool entries_dissolve_configured(struct store *store);

/* Returns the large entry at or above the inode, or NULL. */
const struct inode *entries_find_large(const struct store *store, const struct inode *inode);
/* Dissolves the entry with this id if it is large, and returns whether it did. */
bool entries_dissolve_if_large(struct store *store, uint64_t id);

/* Counts an admitted write for the periods (evict_recent) of the store and, if it `has_charges`, of its limits. Also
 * records those limits for eviction_prepare. */
void entries_count_write(struct exec *exec, uint64_t bytes, bool has_charges);

/* The files that one eviction takes last. */
struct spared_files {
    int64_t born_ns;                                /* those that were created at this time or later */
    const struct inode *dirs[3 * FILLING_DIRS_MAX]; /* only compared, because eviction may free them */
    size_t dir_count;
};

/* Finds them for the store, or for `limit` if that is not NULL. */
void entries_find_spared(const struct store *store, const struct dir_limit *limit, struct spared_files *ret_spared);
bool entries_is_spared_entry(const struct spared_files *spared, const struct inode *dir);
bool entries_is_in_spared_dir(const struct spared_files *spared, const struct inode *file);

static inline bool entries_is_spared(const struct spared_files *spared, const struct inode *inode)
{
    if (!inode_is_file(inode))
        return spared->dir_count && entries_is_spared_entry(spared, inode);
    /* An unmodified mtime is not before the birth time, and is much cheaper to read. */
    bool may_be_new = spared->born_ns != INT64_MAX &&
                      (inode->mtime_ns >= spared->born_ns || inode->flags & (INODE_CTIME | INODE_EXT));
    return (may_be_new && inode_btime_ns(inode) >= spared->born_ns) ||
           (spared->dir_count && entries_is_in_spared_dir(spared, inode));
}

#endif
