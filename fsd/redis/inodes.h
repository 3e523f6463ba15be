/* The inodes of a mount of Redis. Redis has no ids, so an inode is a name in a parent, and its key follows from its
 * path. The table has the inodes that the kernel or a call uses, their ancestors, and the local inodes.
 *
 * A *local* inode exists whether or not the server has a key for it: an empty directory, or a file with unstored data.
 * The directories above it then exist too.
 */
#ifndef KV_FSD_REDIS_INODES_H
#define KV_FSD_REDIS_INODES_H

#include "fsd/redis/expiry.h"
#include "fsd/redis/name_info.h"
#include "kvcore/base/buf.h"

#include <sys/types.h>

enum redis_kind {
    REDIS_KIND_NONE,
    REDIS_KIND_DIR,       /* a prefix of keys, or an empty directory */
    REDIS_KIND_KEY,       /* a key of any type but hash */
    REDIS_KIND_HASH,      /* a directory of fields */
    REDIS_KIND_FIELD_DIR, /* a piece of a field's name that is too long for one file name (keymap.h) */
    REDIS_KIND_FIELD,
};

/* The result of a lookup. */
struct redis_attr {
    enum redis_kind kind;
    enum key_type type;
    uint64_t size;
    int64_t changed_ns;
    uint64_t digest; /* of the value, or 0 if unknown; see file.c */
};

struct mount_call;
struct redis_alias;
struct redis_file;

struct redis_inode {
    struct redis_inode *parent; /* NULL for the root */
    struct bytes name;          /* owned */
    struct redis_attr attr;     /* as last seen */
    uint64_t refs;              /* aliases, calls, open files and children */
    size_t local_count;         /* local inodes in this subtree, including this one */
    struct redis_expiry expiry; /* of the key, or of a field itself */
    struct redis_alias *alias;  /* for the next lookup, or NULL (aliases.c) */
    uint64_t contended_until_ms;
    pid_t last_opener, creator; /* a thread and a process; 0 if unknown */
    bool is_local;
    bool is_missing;  /* the last lookup has found no key or field */
    bool is_attached; /* the name still leads to this inode */
    bool is_unlinked; /* this mount has removed or replaced the file, so writes to it are discarded */
    struct redis_inode *children, *next, *previous; /* attached children, and siblings */
    struct redis_file *files;                       /* open descriptors, the last opened or modified first */
    struct mount_call *lock_owner, *lock_waiters;   /* see mount_call_lock */
};

struct redis_inodes {
    struct redis_inode root;
    void *by_name;    /* the attached inodes, for tsearch(3) */
    void *by_address; /* all inodes but the root */
};

void redis_inodes_init(struct redis_inodes *inodes);
void redis_inodes_close(struct redis_inodes *inodes);

struct redis_inode *redis_inodes_find(struct redis_inodes *inodes, struct redis_inode *parent, struct bytes name);

/* Returns the inode with this name and kind, with a new reference, or NULL if out of memory. An inode of another kind
 * is detached. */
struct redis_inode *redis_inodes_get(struct redis_inodes *inodes, struct redis_inode *parent, struct bytes name,
                                     enum redis_kind kind);
struct redis_inode *redis_inode_ref(struct redis_inode *inode);
/* Drops `count` references, and frees what is then unused. Accepts NULL. */
void redis_inodes_unref(struct redis_inodes *inodes, struct redis_inode *inode, uint64_t count);

/* The next three may free an inode to which the caller has no reference. */

/* Has no effect on a detached inode. */
void redis_inodes_set_local(struct redis_inodes *inodes, struct redis_inode *inode, bool is_local);
/* Removes the inode's name, and the names below it. The inode keeps its path. */
void redis_inodes_detach(struct redis_inodes *inodes, struct redis_inode *inode);
/* Renames an inode, and unlinks the inode that has the new name. Returns -ENOMEM on failure. */
int redis_inodes_move(struct redis_inodes *inodes, struct redis_inode *inode, struct redis_inode *parent,
                      struct bytes name);

/* Replaces the contents of `path` with the path from `top` to `inode`, followed by `name` unless that is empty. A NULL
 * `top` means the root. Returns -ENAMETOOLONG or -ENOMEM on failure. */
int redis_inode_path(const struct redis_inode *top, const struct redis_inode *inode, struct bytes name,
                     struct buf *path);

/* Returns st_ino for a name in `parent`, or for `parent` itself if the name is empty. It is a hash of the path, so it
 * is the same after the kernel has forgotten the inode, and on every host. */
uint64_t redis_inode_number(const struct redis_inode *parent, struct bytes name);

/* Returns a non-zero hash of the bytes. */
uint64_t redis_digest(uint64_t seed, struct bytes data);

/* Decides what a name outside a hash is. `inode` is the inode that had the name so far, or NULL, and `info` is about
 * the name's path. "@value" has the path of its directory, and shows only the key. */
enum redis_kind redis_kind_of(const struct redis_inode *inode, const struct name_info *info, bool is_value_name);

/* Returns the hash that is `inode` or contains it, or NULL. */
struct redis_inode *redis_inode_hash(struct redis_inode *inode);

static inline bool redis_kind_is_file(enum redis_kind kind)
{
    return kind == REDIS_KIND_KEY || kind == REDIS_KIND_FIELD;
}

static inline bool redis_attr_is_string(const struct redis_attr *attr)
{
    return attr->kind == REDIS_KIND_FIELD || (attr->kind == REDIS_KIND_KEY && attr->type == KEY_TYPE_STRING);
}

#endif
