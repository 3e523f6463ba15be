/* Effects: the only ways in which a tree changes.
 *
 * An effect is deterministic. Whoever makes an effect has already chosen its ids, time and version. So applying the
 * same effects to equal trees gives equal trees: on the primary, on a replica, and on replay of the log. The rules of
 * POSIX that depend on the tree alone (ENOTEMPTY, EEXIST, EISDIR, ...) are checked where an effect is applied, once.
 *
 * The maker of an effect checks what does not depend on the tree: names (name_check), a new id (tree_next_id), a
 * symlink's target (1 to SYMLINK_BYTES_MAX bytes), the bounds of an xattr.
 *
 * A failed effect has changed nothing, and its ret_node is NULL.
 */
#ifndef KV_TREE_EFFECT_H
#define KV_TREE_EFFECT_H

#include "kvcore/base/bytes.h"

struct node;

enum effect_kind {
    /* dir, name, id, mode, uid, gid, rdev, value: a new node of any type. `value` is a file's first bytes or a
     * symlink's target. Flag HOLD: the node has no name and is in no directory. */
    EFFECT_CREATE = 1,
    EFFECT_LINK,         /* id, dir, name: one more name, or the first name of a node that was made without one */
    EFFECT_UNLINK,       /* dir, name: removes the name of anything but a directory */
    EFFECT_RMDIR,        /* dir, name: removes an empty directory */
    EFFECT_RENAME,       /* dir, name, to_dir, to_name; flags */
    EFFECT_SET,          /* id, value: replaces the whole value */
    EFFECT_WRITE,        /* id, offset, value */
    EFFECT_TRUNCATE,     /* id, offset: the new size */
    EFFECT_ATTR,         /* id, mask, mode, uid, gid, atime_ns, mtime_ns */
    EFFECT_SET_XATTR,    /* id, name, value */
    EFFECT_REMOVE_XATTR, /* id, name */
    EFFECT_EXPIRE,       /* id, expires_ns (INT64_MAX: never). Not for the root; a node without a name cannot expire */
    EFFECT_RELEASE,      /* id: removes one hold */
    EFFECT_PUNCH,        /* id, offset, length; flags: makes the range a hole; the size stays */
    /* id, offset, source, source_offset, length: copies bytes of the file `source`, sharing memory where the offsets
     * allow that. The two ranges must not overlap in one file. */
    EFFECT_COPY,
    /* dir, name: a directory loses its name together with all its contents, and is held. Its entries can still be
     * removed, one by one, but none can be added. */
    EFFECT_DETACH,
    /* id, mtime_ns, atime_ns, btime_ns; the effect's time is the ctime: a node from another shard gets the times and
     * the version that it had there. */
    EFFECT_STAMP,
    /* offset: a hash seed, length: an origin; source_offset: the least sequence of new ids. Prepares a tree for nodes
     * of another one. A tree that has nodes must have that seed already, and no higher origin. */
    EFFECT_ALIGN,
    EFFECT_PLACE, /* value: changes the store's place in its cluster (kvcore/store/state/placement.h), and not the tree */
};

enum effect_flag {
    EFFECT_NOREPLACE = 1, /* RENAME: the target must not exist */
    EFFECT_EXCHANGE = 2,  /* RENAME: both names exist and are exchanged */
    /* UNLINK, RMDIR, RENAME: a node that loses its last name is held, not freed, and no longer expires. CREATE of
     * anything but a directory: the new node has no name and is held; `dir` is unchanged. */
    EFFECT_HOLD = 4,
    EFFECT_EXTEND = 8,   /* PUNCH: the size becomes at least offset + length */
    EFFECT_EXPIRED = 16, /* UNLINK, DETACH: the node, or all in it, has expired; only the history tells it */
    EFFECT_EVICTED = 32, /* UNLINK, RMDIR, DETACH: the store was full; likewise */
    /* The node is on its way between two shards, and no client sees it here. So the history and the caches are not
     * told, and the root keeps its times. */
    EFFECT_MOVED = 64,
    EFFECT_QUIET = 128, /* all nodes that exist keep their times and versions */
};

enum effect_mask {
    EFFECT_MODE = 1, /* the permission bits; the type stays */
    EFFECT_UID = 2,
    EFFECT_GID = 4,
    EFFECT_ATIME = 8,
    EFFECT_MTIME = 16,
};

struct effect {
    enum effect_kind kind;
    uint32_t flags;
    uint64_t version; /* the new version of the changed nodes */
    int64_t time_ns;  /* the new time of the changed nodes */
    uint64_t id;
    uint64_t dir;
    uint64_t to_dir;
    struct bytes name;
    struct bytes to_name;
    struct bytes value;
    uint64_t offset;
    uint64_t length;
    uint64_t source;
    uint64_t source_offset;
    uint64_t rdev;
    uint32_t mask;
    uint32_t mode;
    uint32_t uid;
    uint32_t gid;
    int64_t atime_ns;
    int64_t mtime_ns;
    int64_t btime_ns;
    int64_t expires_ns;

    /* Not part of the effect: the node with this `id`, if the maker has just found it. NULL: it is looked up. */
    struct node *found;

    /* Results, not part of the effect.
     * ret_node: the node that was created, linked, renamed or changed; after an unlink the node's present address, or
     * NULL if it is gone.
     * ret_held: the id of a node without a name that this effect has made held; 0: none.
     * ret_other: after a rename the id of the replaced or exchanged node, 0: none; after an unlink or rmdir the id of
     * the node that had the name. */
    struct node *ret_node;
    uint64_t ret_held;
    uint64_t ret_other;
};

#endif
