/* The namespace in memory: names to nodes to values. Pure: no I/O, no clock, no chance.
 *
 *   key ──walk──> dentry ──> node ──> value, xattrs
 *                  ^          ^
 *     dir (by hash, by name)  slots[slot of birth].nodes (by sequence)
 *
 * The functions below read the tree; only tree_apply changes it (apply.h). A `struct node *` is valid until the next
 * tree_apply: to keep a node for longer, keep its id.
 *
 * Invariants (tree_verify checks them): every node but the root is in the id map under its own id; every dentry of a
 * directory leads to a node that knows it; nlink is the number of names, for directories 2 and one for each
 * subdirectory, but 0 without a name; a node without a name has a hold and no expiry; the expiry heap holds the nodes
 * with NODE_EXPIRES, no others.
 */
#ifndef KV_TREE_TREE_H
#define KV_TREE_TREE_H

#include "kvcore/base/id.h"
#include "kvcore/base/limits.h"
#include "kvcore/base/slot.h"
#include "kvcore/containers/radix.h"
#include "kvcore/tree/dir_path.h"
#include "kvcore/tree/effect.h"
#include "kvcore/tree/expiry.h"
#include "kvcore/tree/node.h"

struct tree_slot {
    uint64_t next_sequence; /* the next sequence to give */
    struct radix nodes;     /* by sequence, counted from the tree's origin (id_map.h) */
};

struct tree {
    struct mem mem;
    uint64_t hash_seed;
    uint64_t origin;         /* the lowest sequence of any node but the root, ... */
    uint64_t first_sequence; /* ... and of any node that is yet to be created */
    struct node *root;
    uint64_t node_count;
    struct expiry expiry;
    bool has_settings;    /* some directory has, or has had, a setting of dir_policy.h */
    struct radix emptied; /* ids of directories with the mark DIR_EMPTIED; those that cannot go may be missing */
    struct bulk *bulk;    /* NULL: no bulk is on */
    struct tree_watcher *watcher; /* NULL: no snapshot is being taken (watcher.h) */
    struct dir_path *path;        /* a cache, which functions that only read the tree update too */
    struct tree_slot slots[SLOTS];
};

/* Makes a tree with an empty root directory. The seed determines the order of readdir, and must be unknown to those who
 * choose names. NULL: out of memory. */
struct tree *tree_new(uint64_t hash_seed, uint32_t root_uid, uint32_t root_gid, uint32_t root_mode, int64_t time_ns);
void tree_free(struct tree *tree);

/* Lets the ids of a new tree begin at this sequence in every slot. A random sequence makes sure that they differ from
 * the ids which an earlier store at the same address may have given. */
void tree_begin_ids(struct tree *tree, uint64_t sequence);
/* Lets all further ids have at least this sequence, since lower ones may have been given and lost. */
void tree_skip_ids(struct tree *tree, uint64_t sequence);

/* Behind all sequences that were ever given, in any slot. */
uint64_t tree_next_sequence(const struct tree *tree);

/* Finds a node by id, with or without a name. NULL: no such node. */
struct node *tree_find(const struct tree *tree, uint64_t id);
/* The first node created in a slot with a sequence >= `from`. NULL: there is none. */
struct node *tree_next(const struct tree *tree, unsigned slot, uint64_t from, uint64_t *ret_sequence);

/* A position among all inodes, in the order of slots and sequences. Zeroed: the start. */
struct tree_cursor {
    unsigned slot;
    uint64_t sequence;
    uint64_t end; /* inodes that are created in the slot after the cursor has entered it are left for the next pass */
};

/* The inode at the cursor, which advances. NULL: the cursor has reached the end, and is at the start again. */
struct node *tree_cursor_next(const struct tree *tree, struct tree_cursor *cursor);

/* The name after `name` in a depth-first walk of the directory `top`, which begins with top's own name. NULL: the
 * end. */
const struct dentry *tree_next_below(const struct node *top, const struct dentry *name);

/* Finds a name in a directory. NULL: no such name. */
struct node *tree_lookup(const struct node *dir, struct bytes name);

/* The place that a key leads to. */
struct tree_place {
    struct node *node;                /* NULL: no node has that name in dir, or only an expired one */
    struct node *expired;             /* that node, which must be removed before another can have the name; else NULL */
    struct node *dir;                 /* NULL: the place is the root */
    struct bytes name;                /* the name in dir */
    struct bytes rest;                /* the key behind `name`; not empty: a parent directory is missing */
    char path[2 * KEY_BYTES_MAX + 2]; /* after a symlink was followed, `name` and `rest` point in here */
};

/* Walks a key from the root. Nodes that have expired by now_ns count as missing. Follows symlinks on the way, and with
 * `follow` also one at the end. 0 and *ret_place, also if no node is there; -ENOTDIR; -ELOOP (too many symlinks);
 * -ENAMETOOLONG; -EXDEV (a symlink that leaves the store: an absolute target, or ".." of the root); -ENOENT (a symlink
 * through a missing directory to a place that no key can name: "missing/../x"). After an error *ret_place is undefined.
 * The key must be valid (key_check) or empty. */
int tree_walk(const struct tree *tree, struct bytes key, bool follow, int64_t now_ns, struct tree_place *ret_place);

/* The same, but KV_DETOUR where a symlink leads to a name in the root whose slot is not among these. The place then has
 * that name and the rest of the way. */
int tree_walk_within(const struct tree *tree, const struct slot_set *slots, struct bytes key, bool follow,
                     int64_t now_ns, struct tree_place *ret_place);

/* As tree_walk_within, with the slots and the time of the cache (walk_cache.h). */
struct walk_cache;
int tree_walk_cached(const struct tree *tree, struct walk_cache *cache, struct bytes key, bool follow,
                     struct tree_place *ret_place);

/* Is told of each step of a walk before it is taken. A negative result ends the walk with that error. */
enum tree_step {
    TREE_STEP_DOWN, /* `name` is about to be looked up */
    TREE_STEP_UP,   /* ".." in a symlink's target */
    TREE_STEP_LINK, /* the last name is a symlink: the walk goes on in its directory */
};

struct tree_guard {
    int (*on_step)(struct tree_guard *guard, enum tree_step step, struct bytes name);
};

/* As tree_walk_within, with a guard. */
int tree_walk_guarded(const struct tree *tree, const struct slot_set *slots, struct tree_guard *guard, struct bytes key,
                      bool follow, int64_t now_ns, struct tree_place *ret_place);

/* dir_prefetch for the last component of a key. Does nothing if there is a symlink on the way. */
void tree_fetch(const struct tree *tree, struct bytes key, unsigned steps_left);

/* BULK: for loading a tree. Between begin and end, names are entered without keeping directories in order. Meanwhile
 * listing by name and tree_verify do not work. Only one bulk at a time. -ENOMEM of begin: the bulk is not on; of end:
 * it is still on, and the end can be tried again. tree_free may be called without an end. */
int tree_bulk_begin(struct tree *tree);
int tree_bulk_end(struct tree *tree);

/* The id that the next node created in `dir` under `name` will get: the slot of its key, and that slot's next
 * sequence. */
uint64_t tree_next_id(const struct tree *tree, const struct node *dir, struct bytes name);

/* Is the key of `name` in `dir` within the limit for keys? */
bool tree_key_fits(const struct tree *tree, const struct node *dir, struct bytes name);

/* The slot of the node's first name. For the root and nameless nodes: the slot in which they were created. */
unsigned tree_slot_of(const struct tree *tree, const struct node *node);

/* The slot of the key that a name in `dir` has, or would have; and that of any key of a node. -1: no way leads there
 * from the root, or the node is the root. */
int tree_home_at(const struct tree *tree, const struct node *dir, struct bytes name);
int tree_home(const struct tree *tree, const struct node *node);

/* Writes the key of the node's first name to `out` (KEY_BYTES_MAX bytes). Returns its length. -ENOENT: the node has no
 * name, or lies in a directory without one; -ENAMETOOLONG: renames have made the key too long. */
int tree_key_of(const struct node *node, char *out);

/* Up to `max` borrowed pieces of a file's or symlink's value. As rope_pieces. */
size_t tree_value(const struct node *node, uint64_t offset, uint64_t length, struct bytes *pieces, size_t max,
                  uint64_t *ret_bytes);

/* As rope_seek, for a file's value. */
int tree_seek(const struct node *node, uint64_t offset, bool hole, uint64_t *ret_offset);

/* Memory that a new value, a write, or a cut at `offset` (see rope_truncate_cost) would add to a file. For
 * admission. */
uint64_t tree_set_cost(const struct node *node, uint64_t length);
uint64_t tree_write_cost(const struct node *node, uint64_t offset, uint64_t length);
uint64_t tree_cut_cost(const struct node *node, uint64_t offset);

/* CHECKs every invariant; for tests. Slow. */
void tree_verify(const struct tree *tree);

#endif
