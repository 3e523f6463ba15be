/* Effects: the primitive mutations of a tree. They are the only way to modify it, and are what the AOF and the
 * replication stream contain.
 *
 * An effect is deterministic, because its ids, time and version are chosen when it is built. Applying the same effects
 * to equal trees gives equal trees, on the primary, on a replica and during AOF replay. POSIX rules that depend only on
 * the tree (ENOTEMPTY, EEXIST, EISDIR, ...) are checked in one place, when the effect is applied.
 *
 * The code that builds an effect is responsible for everything else: valid names (name_check), an unused id
 * (tree_next_id), a symlink target of 1 to SYMLINK_BYTES_MAX bytes, and the xattr size limits.
 *
 * A failed effect changes nothing, and its ret_inode is NULL. The comment on each kind starts with the fields that it
 * uses.
 */
#ifndef KV_TREE_EFFECT_H
#define KV_TREE_EFFECT_H

#include "kvcore/base/bytes.h"

struct dentry;
struct inode;

enum effect_kind {
    /* dir, name, id, mode, uid, gid, rdev, value: creates an inode of any type. `value` is a file's initial contents or
     * a symlink's target. With EFFECT_HOLD the inode is created unlinked. */
    EFFECT_CREATE = 1,
    EFFECT_LINK,         /* id, dir, name: adds a hard link, or the first link of an O_TMPFILE inode */
    EFFECT_UNLINK,       /* dir, name: unlinks anything but a directory */
    EFFECT_RMDIR,        /* dir, name: removes an empty directory */
    EFFECT_RENAME,       /* dir, name, to_dir, to_name; flags */
    EFFECT_SET,          /* id, value: replaces the whole value */
    EFFECT_WRITE,        /* id, offset, value */
    EFFECT_TRUNCATE,     /* id, offset: sets the size to `offset` */
    EFFECT_ATTR,         /* id, mask, mode, uid, gid, atime_ns, mtime_ns */
    EFFECT_SET_XATTR,    /* id, name, value */
    EFFECT_REMOVE_XATTR, /* id, name */
    EFFECT_EXPIRE,       /* id, expires_ns (INT64_MAX for never): fails for the root and for unlinked inodes */
    EFFECT_RELEASE,      /* id: drops one hold (see EFFECT_HOLD) */
    EFFECT_PUNCH,        /* id, offset, length; flags: punches a hole without changing the size */
    /* id, offset, source, source_offset, length: copies bytes from the file `source`, sharing chunks where the offsets
     * allow it. Within one file, the two ranges must not overlap. */
    EFFECT_COPY,
    /* dir, name: unlinks a directory together with its contents, and holds it. Its entries can still be removed one by
     * one, but none can be added. */
    EFFECT_DETACH,
    /* id, mtime_ns, atime_ns, btime_ns, and time_ns as the ctime: gives a migrated inode the times and version that it
     * had on its source shard. */
    EFFECT_RESTORE_TIMES,
    /* offset (hash seed), length (base sequence), source_offset (lowest sequence for new ids): prepares a tree to
     * import inodes from another shard. A non-empty tree must already have that seed, and no higher base sequence. */
    EFFECT_ALIGN,
    /* value: updates the shard's slot ownership (kvcore/store/state/slot_ownership.h), not the tree */
    EFFECT_SLOT_OWNERSHIP,
    /* The next two move a range of a file to or from a bucket (cold.h). Its contents, times and version stay. */
    EFFECT_UPLOADED,   /* id, value: adds the extent that `value` encodes */
    EFFECT_DOWNLOADED, /* id, offset, value: replaces the extents in a range by their bytes */
};

enum effect_flag {
    EFFECT_NOREPLACE = 1, /* RENAME: the target must not exist */
    EFFECT_EXCHANGE = 2,  /* RENAME: both names exist and are exchanged */
    /* UNLINK, RMDIR, RENAME: an inode that loses its last link gets a hold, which keeps it allocated until
     * EFFECT_RELEASE, and loses its TTL. CREATE of anything but a directory: the inode is created unlinked and held,
     * and `dir` is unchanged. */
    EFFECT_HOLD = 4,
    EFFECT_EXTEND = 8,   /* PUNCH: extends the size to at least offset + length */
    EFFECT_EXPIRED = 16, /* UNLINK, DETACH: caused by expiry; reported in the change history */
    EFFECT_EVICTED = 32, /* UNLINK, RMDIR, DETACH: caused by eviction; reported in the change history */
    /* The inode is migrating between shards and is not visible to clients here. The effect is therefore omitted from
     * the change history, invalidates no caches, and does not update the root's times. */
    EFFECT_MIGRATING = 64,
    EFFECT_QUIET = 128, /* existing inodes keep their times and versions */
    /* CREATE, RENAME, UNLINK: `name` exists only within this record. The change history omits that name, and reports
     * the rename as a change of its target. Earlier releases ignore the flag. */
    EFFECT_TEMPORARY = 256,
    /* The flags below only affect the change history, and earlier releases ignore them. A file is complete after a SET,
     * and after a CREATE with a value, so the most common records need no flag. */
    EFFECT_CLOSED = 512, /* CREATE, WRITE: the file is complete. A quiet ATTR: its last writer has closed it */
    EFFECT_OPEN = 1024,  /* SET: the writer still has the file open */
    EFFECT_MOVED = 2048, /* LINK: the file has come from another shard */
};

enum effect_mask {
    EFFECT_MODE = 1, /* the permission bits, not the file type */
    EFFECT_UID = 2,
    EFFECT_GID = 4,
    EFFECT_ATIME = 8,
    EFFECT_MTIME = 16,
};

struct effect {
    enum effect_kind kind;
    uint32_t flags;
    uint64_t version; /* new version of the modified inodes */
    int64_t time_ns;  /* new timestamp of the modified inodes */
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

    /* Optional and not encoded: the inode with this `id`, if the caller has just looked it up. */
    struct inode *cached_inode;
    /* Optional and not encoded, for a caller that has just looked up `name`: the directory of a CREATE, and the dentry
     * that an UNLINK, RMDIR or DETACH removes. */
    struct inode *cached_dir;
    struct dentry *cached_dentry;
    /* Optional and not encoded: an EXPIRE follows this CREATE, so the inode is allocated with space for the time. */
    bool will_expire;

    /* Results, which are not encoded:
     * - ret_inode: the inode that was created, linked, renamed or modified. After an unlink, its current address, or
     *   NULL if it was freed.
     * - ret_dir: the directory that has gained or lost `name`, except after a rename.
     * - ret_held: the id of an inode that the effect left unlinked and held, or 0.
     * - ret_other: after a rename, the id of the replaced or exchanged inode, or 0. After an unlink or rmdir, the id of
     *   the inode that had the name.
     */
    struct inode *ret_inode;
    struct inode *ret_dir;
    uint64_t ret_held;
    uint64_t ret_other;
};

#endif
