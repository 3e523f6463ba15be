/* The in-memory file system tree: resolves keys to inodes, and inodes to values. It is deterministic, and uses no I/O,
 * clock or randomness.
 *
 *   key ──walk──> dentry ──> inode ──> value, xattrs
 *                  ^          ^
 *     dir (by hash, by name)  slots[origin slot].inodes (by sequence)
 *
 * An inode's id consists of its origin slot, which is the hash slot of its key at creation, and a sequence number.
 *
 * Only tree_apply modifies the inodes (effect.h). An inode pointer is valid until the next tree_apply or
 * defrag_step; to refer to an inode for longer, store its id.
 *
 * Invariants, which tests/support/tree_verify.c checks:
 * - Every inode except the root is in the id map under its own id.
 * - Every dentry in a directory refers to an inode that has this dentry among its names.
 * - nlink is the number of names. For a directory it is 2 plus the number of subdirectories, or 0 if unlinked.
 * - A directory's file counts are the sum over its entries (file_counts.h).
 * - tree->limits contains exactly the directories with a valid user.kv.limit (dir_limit.h).
 * - An unlinked inode has a hold and no expiry time.
 * - The expiry index contains exactly the inodes with INODE_EXPIRES.
 * - tree->cold contains exactly the objects that extents refer to, with the number of those extents.
 */
#ifndef KV_TREE_TREE_H
#define KV_TREE_TREE_H

#include "kvcore/base/id.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/spread.h"
#include "kvcore/containers/radix.h"
#include "kvcore/tree/cold.h"
#include "kvcore/tree/dir_path.h"
#include "kvcore/tree/effect.h"
#include "kvcore/tree/expiry.h"
#include "kvcore/tree/inode_alloc.h"
#include "kvcore/tree/walk_batch.h"

struct tree_slot {
    uint64_t next_sequence; /* the next sequence number to allocate */
    struct radix inodes;    /* keyed by sequence number minus base_sequence (id_map.h) */
};

/* Bytes that have yet to be added to the counts of `dir` and its ancestors (file_counts.h). */
struct pending_bytes {
    struct inode *dir; /* NULL if there are none */
    uint64_t bytes;    /* wraps around for a decrease */
};

struct tree {
    struct mem mem;
    struct mem order_mem; /* the name indexes (dir.h); separate, so that a listing never fills the store */
    uint64_t hash_seed;
    uint64_t base_sequence;  /* lower bound for the sequence number of every inode except the root */
    uint64_t first_sequence; /* lower bound for the sequence numbers of new inodes */
    struct inode *root;
    uint64_t inode_count;
    struct expiry expiry;
    bool has_settings;    /* some directory has, or once had, a policy setting (dir_policy.h) */
    bool has_set_setting; /* the same for user.kv.set alone */
    bool has_entries;     /* some directory may be, or may have been, an entry (dir_policy.h) */
    struct radix limits;  /* id of each directory with a limit -> struct dir_limit */
    struct pending_bytes pending_bytes;
    struct radix deferred_bytes;        /* id of a file -> growth that its names do not count yet (file_counts.h) */
    struct radix emptied;               /* ids of directories with DIR_EMPTIED; may omit those that cannot be evicted */
    struct radix empty_transient;       /* ids of empty directories with DIR_TRANSIENT; the values are the store's */
    uint64_t pending_transient;         /* an id that has yet to be added to empty_transient (dir_policy.h), or 0 */
    struct cow_hook *cow_hook;          /* NULL unless a snapshot is in progress (cow_hook.h) */
    struct dir_path *path;              /* a cache, which read-only functions also update */
    struct walk_batch batch;            /* the resolved keys of pipelined requests */
    const struct spread_table *spreads; /* borrowed from the slot map; NULL unless it has spread directories */
    struct cold_table cold;
    struct tree_slot slots[SLOTS];
};

/* Allocates a tree with an empty root directory. The seed determines the readdir order, and must be secret from
 * clients, to prevent hash flooding. Returns NULL if out of memory. */
struct tree *tree_new(uint64_t hash_seed, uint32_t root_uid, uint32_t root_gid, uint32_t root_mode, int64_t time_ns);
void tree_free(struct tree *tree);

/* Starts the ids of a new tree at this sequence number in every slot. A random base keeps them distinct from the ids of
 * an earlier store at the same address. */
void tree_set_base_sequence(struct tree *tree, uint64_t sequence);
/* Raises the sequence number of all future ids to at least `sequence`, because lower ones may have been allocated and
 * then lost. */
void tree_skip_ids(struct tree *tree, uint64_t sequence);

/* Returns a sequence number greater than any allocated so far, in any slot. */
uint64_t tree_next_sequence(const struct tree *tree);

/* Returns the inode with this id, whether linked or not, or NULL if there is none. */
struct inode *tree_find(const struct tree *tree, uint64_t id);
/* Returns the first inode of this origin slot with a sequence number >= `from`, or NULL if there is none. */
struct inode *tree_next(const struct tree *tree, unsigned slot, uint64_t from, uint64_t *ret_sequence);

/* A cursor over all inodes but the root, ordered by slot and sequence number. A zeroed cursor is at the start. */
struct tree_cursor {
    unsigned slot;
    uint64_t key; /* in the slot's map */
    uint64_t end; /* inodes created after the cursor entered the slot are left for the next pass */
};

enum { TREE_CURSOR_BATCH = 32 };

/* Stores and prefetches the next inodes, at most `max` (> 0) and at most TREE_CURSOR_BATCH, and returns their number.
 * At the end, returns 0 and rewinds the cursor. */
size_t tree_cursor_next(const struct tree *tree, struct tree_cursor *cursor, uint64_t max, struct inode **inodes);

/* Returns the dentry after `name` in a depth-first traversal of the directory `top`, or NULL at the end. The traversal
 * starts with top's own dentry. */
const struct dentry *tree_next_in_subtree(const struct inode *top, const struct dentry *name);

/* Returns the inode with this name in `dir`, or NULL if there is none. */
struct inode *tree_lookup(const struct inode *dir, struct bytes name);

/* The result of resolving a key. */
struct lookup_result {
    struct inode *inode;   /* NULL if `name` does not exist in `dir`, or has expired */
    struct inode *expired; /* the expired inode, if any, which must be removed before the name is reused */
    struct inode *dir;     /* the parent directory; NULL if the key resolves to the root */
    struct bytes name;     /* the last component that was looked up */
    /* the components after `name`; non-empty if an intermediate directory is missing */
    struct bytes rest;
    char path[2 * KEY_BYTES_MAX + 2]; /* buffer for `name` and `rest` after a symlink was followed */
};

/* Returns whether the walk of `key` followed no symlink. After one, `name` is in `path`, or in a dentry if the target
 * ends in "." or "..". */
static inline bool lookup_is_direct(const struct lookup_result *lookup, struct bytes key)
{
    return !key.len || (uintptr_t)lookup->name.data - (uintptr_t)key.data < key.len;
}

/* Resolves a key, which must be valid (key_check) or empty. Inodes that have expired by now_ns count as missing.
 * Follows intermediate symlinks, and a final symlink if `follow` is set. Returns 0 and fills *ret_result, even if the
 * inode does not exist. Otherwise *ret_result is undefined, and the error is one of:
 *
 *   -ENOTDIR       an intermediate component is not a directory
 *   -ELOOP         too many symlinks
 *   -ENAMETOOLONG  a component or the expanded path is too long
 *   -EXDEV         a symlink leaves the store, through an absolute target or ".." in the root
 *   -ENOENT        a symlink continues past a missing directory with a path that is not a valid key: "missing/../x"
 */
int tree_walk(const struct tree *tree, struct bytes key, bool follow, int64_t now_ns, struct lookup_result *ret_result);

/* Returns the entry of a spread directory or of the root, and NULL for any other inode. A leftover that has the id of a
 * spread directory, but another key, is not spread. */
const struct spread_dir *tree_spread_of(const struct tree *tree, const struct inode *inode);

/* Returns whether `dir` is the root or spread, and `name` in it has a slot that is not in `slots`. */
bool tree_is_outside(const struct tree *tree, const struct slot_set *slots, const struct inode *dir, struct bytes name);

/* Like tree_walk, but returns KV_DETOUR if a symlink leads to a name in the root or in a spread directory whose slot is
 * not in `slots`. The result then contains that directory, the name and the rest of the path, for a redirect to another
 * shard. */
int tree_walk_within(const struct tree *tree, const struct slot_set *slots, struct bytes key, bool follow,
                     int64_t now_ns, struct lookup_result *ret_result);

/* Like tree_walk_within, but uses the cache (walk_cache.h), which also supplies the slots and the time. */
struct walk_cache;
int tree_walk_cached(const struct tree *tree, struct walk_cache *cache, struct bytes key, bool follow,
                     struct lookup_result *ret_result);

/* The steps of a walk. A hook is called before each step, and can abort the walk by returning a negative error. */
enum tree_step {
    TREE_STEP_DOWN, /* `name` is about to be looked up */
    TREE_STEP_UP,   /* ".." in a symlink's target */
    TREE_STEP_LINK, /* the last name is a symlink; the walk continues in its directory */
};

struct tree_walk_hook {
    int (*on_step)(struct tree_walk_hook *hook, enum tree_step step, struct bytes name);
};

/* Like tree_walk_within, but calls `hook` before each step. */
int tree_walk_hooked(const struct tree *tree, const struct slot_set *slots, struct tree_walk_hook *hook,
                     struct bytes key, bool follow, int64_t now_ns, struct lookup_result *ret_result);

/* Returns the id for a new inode named `name` in `dir`: the key's hash slot, and that slot's next sequence number. */
uint64_t tree_next_id(const struct tree *tree, const struct inode *dir, struct bytes name);

/* Returns whether the key of `name` in `dir` is at most KEY_BYTES_MAX long. */
bool tree_key_fits(const struct tree *tree, const struct inode *dir, struct bytes name);

/* Returns the hash slot of the inode's first key, or the origin slot for the root and for unlinked inodes. */
unsigned tree_slot_of(const struct tree *tree, const struct inode *inode);

/* tree_entry_slot returns the hash slot of the key of `name` in `dir`, which need not exist. tree_inode_slot returns
 * the hash slot of one of the inode's keys. Both return -1 if there is no path from the root, and the latter also for
 * the root itself. */
int tree_entry_slot(const struct tree *tree, const struct inode *dir, struct bytes name);
int tree_inode_slot(const struct tree *tree, const struct inode *inode);

/* Writes the key of the inode's first name to `out` (KEY_BYTES_MAX bytes), and returns its length. Returns -ENOENT if
 * the inode or an ancestor is unlinked, and -ENAMETOOLONG if renames have made the key too long. */
int tree_key_of(const struct inode *inode, char *out);

/* Reads the value of a file or symlink as up to `max` borrowed slices. See rope_pieces. Outside a request,
 * the range must have no cold extent (cold.h). */
size_t tree_value(const struct inode *inode, uint64_t offset, uint64_t length, struct bytes *pieces, size_t max,
                  uint64_t *ret_bytes);
/* Returns a `max` with which tree_value returns the whole range. */
size_t tree_value_pieces_max(const struct inode *inode, uint64_t offset, uint64_t length);

/* Finds the next data or hole in a file. See rope_seek. */
int tree_seek(const struct inode *inode, uint64_t offset, bool hole, uint64_t *ret_offset);

/* Return the memory that replacing the value, writing to it, or truncating it at `offset` (see rope_truncate_cost)
 * would add. Used for admission control. */
uint64_t tree_set_cost(const struct inode *inode, uint64_t length);
uint64_t tree_write_cost(const struct inode *inode, uint64_t offset, uint64_t length);
uint64_t tree_truncate_cost(const struct inode *inode, uint64_t offset);

#endif
