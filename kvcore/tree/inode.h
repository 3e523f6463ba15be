/* The in-memory layout of inodes and their dentries.
 *
 * Most of a store consists of small files with one link, so such a file is a single allocation:
 *
 *   fixed fields                                    | embedded dentry          | [ext] | [inline value]
 *   id version mtime btime uid gid mode flags inline| dir name_len kind name.. | 8     | inline_len bytes
 *   44 bytes                                        | 10 bytes and the name    |       |
 *
 * A file with a 10-byte name and a 64-byte value takes 128 bytes. Everything that such a file does not need is in the
 * extension, struct inode_ext, which is allocated on demand: a ctime or atime that differs from the mtime or btime, a
 * large value, xattrs, hard links, an expiry time, and a directory's index.
 *
 * Reallocation: an inode with an embedded dentry may be reallocated when its name or inline value changes length, which
 * invalidates all pointers to the inode and its dentry. Only value.c and names.c do this, and they update the id map
 * and the parent directory. A directory is never reallocated: its dentry is a separate struct inode_link. So are the
 * dentries of an inode with several links.
 *
 * Timestamps are 64-bit nanoseconds since 1970, which covers the years 1677 to 2262.
 */
#ifndef KV_TREE_INODE_H
#define KV_TREE_INODE_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/mem.h"
#include "kvcore/containers/dentry.h"
#include "kvcore/containers/rope.h"

#include <sys/stat.h>

struct dir;
struct xattrs;

enum inode_flag {
    INODE_EXT = 1 << 0, /* a pointer to the extension follows the name */
    /* The inode's names, if any, are in the list ext->links, and the embedded dentry is unused. */
    INODE_LINKED = 1 << 1,
    INODE_ROPE = 1 << 2, /* the value is ext->rope, not inline */
    INODE_EXPIRES = 1 << 3,
    INODE_TMPFILE = 1 << 4, /* created unlinked (O_TMPFILE) and never linked, so link(2) is still allowed */
    INODE_PROBED = 1 << 5,  /* eviction invalidated the attributes in an embedded mount; not accessed since */
};

struct inode {
    uint64_t id;
    uint64_t version;
    int64_t mtime_ns;
    int64_t btime_ns;
    uint32_t uid;
    uint32_t gid;
    uint16_t mode; /* file type and permissions, as in st_mode */
    uint8_t flags; /* enum inode_flag */
    uint8_t inline_len;
    struct dentry dentry; /* must be last: followed by the name, the extension pointer and the inline value */
};

/* A separately allocated dentry, for a directory or an inode with several hard links. Except for a directory, which has
 * only one link, the name is followed by a back pointer into the list, so that removal takes constant time. */
struct inode_link {
    struct inode *inode;
    struct inode_link *next; /* the inode's next link */
    struct dentry dentry;    /* must be last */
};

/* See file_counts.h. */
struct file_counts {
    uint64_t files;
    uint64_t expiring; /* those of the files that have a TTL of their own */
};

struct inode_ext {
    int64_t ctime_ns;
    int64_t atime_ns;
    int64_t expires_ns;    /* valid with INODE_EXPIRES */
    uint32_t expiry_index; /* index in the expiry heap */
    uint32_t nlink;
    uint32_t holds;           /* references that keep the inode allocated while it is unlinked (EFFECT_HOLD) */
    struct inode_link *links; /* valid with INODE_LINKED */
    struct xattrs *xattrs;
    union {
        struct rope rope; /* files and symlinks with INODE_ROPE */
        struct {          /* directories */
            struct dir *dir;
            struct file_counts below;
        };
        uint64_t rdev; /* devices */
    };
};

static inline bool inode_is_dir(const struct inode *inode) { return S_ISDIR(inode->mode); }
static inline bool inode_is_file(const struct inode *inode) { return S_ISREG(inode->mode); }

/* Returns the inode that a dentry refers to. */
static inline struct inode *dentry_inode(const struct dentry *dentry)
{
    if (dentry->kind == DENTRY_EMBEDDED)
        return container_of(dentry, struct inode, dentry);
    return container_of(dentry, struct inode_link, dentry)->inode;
}

/* Returns the inode's extension, or NULL if it has none. */
static inline struct inode_ext *inode_ext(const struct inode *inode)
{
    struct inode_ext *ext = NULL;
    if (inode->flags & INODE_EXT)
        memcpy(&ext, inode->dentry.name + inode->dentry.name_len, sizeof ext);
    return ext;
}

/* Returns the address of the inline value. */
static inline char *inode_inline(const struct inode *inode)
{
    size_t ext_bytes = inode->flags & INODE_EXT ? sizeof(struct inode_ext *) : 0;
    return (char *)inode->dentry.name + inode->dentry.name_len + ext_bytes;
}

static inline struct dir *inode_dir(const struct inode *inode) { return inode_ext(inode)->dir; }

/* Attribute accessors that work with and without an extension. */
uint64_t inode_size(const struct inode *inode);
uint64_t inode_stored_bytes(const struct inode *inode);
int64_t inode_ctime_ns(const struct inode *inode);
int64_t inode_atime_ns(const struct inode *inode);
uint32_t inode_nlink(const struct inode *inode);
/* Returns the expiry time, or INT64_MAX if the inode does not expire. */
int64_t inode_expires_ns(const struct inode *inode);

static inline bool inode_has_expired(const struct inode *inode, int64_t now_ns)
{
    return inode->flags & INODE_EXPIRES && inode_ext(inode)->expires_ns <= now_ns;
}

/* Estimates the memory of the inode, its value and one name, excluding xattrs and a directory's entries. */
uint64_t inode_memory_bytes(const struct inode *inode);
/* Returns the same estimate for an inode that has yet to be created. */
uint64_t inode_cost(uint32_t mode, size_t name_len, uint64_t value_len, bool expires);
/* Return the memory of one more hard link, and the most that adding an extension costs, respectively. */
uint64_t inode_link_cost(size_t name_len);
uint64_t inode_ext_cost(const struct inode *inode);

/* Returns the inode's first dentry, or NULL if it is unlinked. */
const struct dentry *inode_first_dentry(const struct inode *inode);

/* Returns a directory's only dentry, or NULL for the root or an unlinked directory. `inode` must be a directory. */
struct dentry *inode_dir_dentry(const struct inode *inode);

/* Returns whether the inode is `top`, or its first name is below `top`. Returns false if either is NULL. */
bool inode_is_within(const struct inode *inode, const struct inode *top);

/* Allocates an inode with an embedded name and space for an inline value of inline_len bytes, which the caller fills.
 * Does not add it to any index. Returns NULL if out of memory. */
struct inode *inode_new(struct mem *mem, uint64_t id, uint16_t mode, struct bytes name, size_t inline_len);

/* Frees the inode with its extension, value and xattrs. The inode must have no links and no children. */
void inode_free(struct inode *inode, struct mem *mem);

/* Changes the embedded name and the length of the inline value. Preserves the leading bytes of the value; added bytes
 * are undefined. Returns the inode's address, which may have changed, or NULL if out of memory, in which case nothing
 * has changed. */
struct inode *inode_reshape(struct inode *inode, struct mem *mem, struct bytes name, size_t inline_len);

/* Adds an extension, unless the inode has one, and initializes its ctime, atime and nlink. Returns like
 * inode_reshape. */
struct inode *inode_extend(struct inode *inode, struct mem *mem);

/* Allocates a copy of the inode whose embedded dentry is `name` in `dir`. The two share the extension, so one of them
 * must be freed with mem_free instead of inode_free. Returns NULL if out of memory. */
struct inode *inode_copy(const struct inode *inode, struct mem *mem, struct inode *dir, struct bytes name);

/* Allocates a separate dentry for `inode`, which the caller adds to the inode's list. Returns NULL if out of memory. */
struct inode_link *inode_link_new(struct mem *mem, struct inode *inode, struct inode *dir, struct bytes name);

/* Inserts a link into its inode's list. `at` points to ext->links, or to the `next` field of a link in that list. */
void inode_link_insert(struct inode_link **at, struct inode_link *link);
/* Removes a link from its inode's list, and frees it. */
void inode_link_free(struct inode_link *link, struct mem *mem);

static inline struct inode_link *inode_link_of(const struct dentry *dentry)
{
    return container_of(dentry, struct inode_link, dentry);
}

/* Returns the next dentry of the same inode, or NULL after the last. */
static inline const struct dentry *inode_next_dentry(const struct dentry *dentry)
{
    const struct inode_link *next = dentry->kind == DENTRY_LINK ? inode_link_of(dentry)->next : NULL;
    return next ? &next->dentry : NULL;
}

#endif
