/* Nodes and dentries as they lie in memory.
 *
 * The bulk of a store is small files with one name, so such a file is ONE allocation:
 *
 *   struct node                                     | struct dentry, its tail | [ext] | [inline value]
 *   id version mtime btime uid gid mode flags inline| dir name_len kind name.. | 8     | inline_len bytes
 *   44 bytes                                        | 10 bytes and the name    |       |
 *
 * so a 10-byte name with a 64-byte value takes 128 bytes. Whatever a plain small file does not need (ctime or atime
 * that differ from mtime and btime, a long value, xattrs, several links, expiry, a directory's index) lives in struct
 * node_ext, allocated on first need.
 *
 * WHO MOVES. A node with its dentry inside is reallocated when its name or inline value changes length. Then every
 * `struct node *` and `struct dentry *` to it is invalid. Only value.c and names.c do this, and they update the two
 * places that point to the node (the id map and the directory). A directory never moves: its dentry is a separate
 * struct link, as are all dentries of a node with several links or none.
 *
 * Times are ns since 1970 in 64 bits: 1677 to 2262.
 */
#ifndef KV_TREE_NODE_H
#define KV_TREE_NODE_H

#include "kvcore/base/bytes.h"
#include "kvcore/base/container_of.h"
#include "kvcore/base/mem.h"
#include "kvcore/containers/dentry.h"
#include "kvcore/containers/rope.h"

#include <sys/stat.h>

struct dir;
struct xattrs;

enum node_flag {
    NODE_EXT = 1 << 0, /* a struct node_ext * follows the name */
    /* All names of the node, if any, are struct links (ext->links); the dentry inside is unused. */
    NODE_LINKED = 1 << 1,
    NODE_ROPE = 1 << 2, /* the value is ext->rope, not inline */
    NODE_EXPIRES = 1 << 3,
    NODE_UNNAMED = 1 << 4, /* made without a name, and has had none yet: link(2) may still give it one */
    NODE_PROBED = 1 << 5,  /* an embedded mount was told to drop the attributes, and has not used the inode since */
};

struct node {
    uint64_t id;
    uint64_t version;
    int64_t mtime_ns;
    int64_t btime_ns;
    uint32_t uid;
    uint32_t gid;
    uint16_t mode; /* type and permissions, as st_mode */
    uint8_t flags; /* enum node_flag */
    uint8_t inline_len;
    struct dentry dentry; /* must be last: its name, the ext pointer and the inline value follow */
};

/* One name of a node that has several, or of a directory. Unless the node is a directory, which has only one, the name
 * is followed by the address of the pointer to this link, so that a link leaves its list in constant time. */
struct link {
    struct node *node;
    struct link *next;    /* the node's next link */
    struct dentry dentry; /* must be last */
};

struct node_ext {
    int64_t ctime_ns;
    int64_t atime_ns;
    int64_t expires_ns; /* with NODE_EXPIRES */
    uint32_t expiry_at; /* place in the tree's expiry heap */
    uint32_t nlink;
    uint32_t holds; /* how many times the node is held; it lives on without a name while this is not 0 (EFFECT_HOLD) */
    struct link *links; /* with NODE_LINKED */
    struct xattrs *xattrs;
    union {
        struct rope rope; /* with NODE_ROPE: files and symlinks */
        struct dir *dir;  /* directories */
        uint64_t rdev;    /* devices */
    };
};

static inline bool node_is_dir(const struct node *node) { return S_ISDIR(node->mode); }
static inline bool node_is_file(const struct node *node) { return S_ISREG(node->mode); }

/* The node that a dentry names. */
static inline struct node *dentry_node(const struct dentry *dentry)
{
    if (dentry->kind == DENTRY_EMBEDDED)
        return container_of(dentry, struct node, dentry);
    return container_of(dentry, struct link, dentry)->node;
}

/* NULL: a plain node without an ext. */
static inline struct node_ext *node_ext(const struct node *node)
{
    struct node_ext *ext = NULL;
    if (node->flags & NODE_EXT)
        memcpy(&ext, node->dentry.name + node->dentry.name_len, sizeof ext);
    return ext;
}

/* The inline value's bytes. */
static inline char *node_inline(const struct node *node)
{
    size_t ext_bytes = node->flags & NODE_EXT ? sizeof(struct node_ext *) : 0;
    return (char *)node->dentry.name + node->dentry.name_len + ext_bytes;
}

static inline struct dir *node_dir(const struct node *node) { return node_ext(node)->dir; }

/* These work wherever the node keeps the number. */
uint64_t node_size(const struct node *node);
uint64_t node_stored_bytes(const struct node *node);
int64_t node_ctime_ns(const struct node *node);
int64_t node_atime_ns(const struct node *node);
uint32_t node_nlink(const struct node *node);
/* INT64_MAX: never. */
int64_t node_expires_ns(const struct node *node);

static inline bool node_has_expired(const struct node *node, int64_t now_ns)
{
    return node->flags & NODE_EXPIRES && node_ext(node)->expires_ns <= now_ns;
}

/* About the memory that the inode takes with its value and one name, without its xattrs and a directory's entries. */
uint64_t node_memory_bytes(const struct node *node);
/* The same for an inode that would be created with this mode, name and value. */
uint64_t node_cost(uint32_t mode, size_t name_len, uint64_t value_len, bool expires);
/* The memory that one more name takes; the most that an ext adds to an inode. */
uint64_t node_link_cost(size_t name_len);
uint64_t node_ext_cost(const struct node *node);

/* The node's first name; NULL: it has none. */
const struct dentry *node_first_dentry(const struct node *node);

/* A directory's only name; NULL: the root, or a directory that has lost its name. Only for directories. */
struct dentry *node_dir_dentry(const struct node *node);

/* Makes a plain node with its name inside and room for an inline value of inline_len bytes, which the caller fills. The
 * node is not entered anywhere. NULL: out of memory. */
struct node *node_new(struct mem *mem, uint64_t id, uint16_t mode, struct bytes name, size_t inline_len);

/* Frees the node with its ext, value and xattrs. The node must have no links and no children. */
void node_free(struct node *node, struct mem *mem);

/* Gives the node another name inside and another inline length. Keeps the first bytes of the value; added bytes are
 * undefined. Returns the node's new address, often the old one. NULL: out of memory, nothing has changed. */
struct node *node_reshape(struct node *node, struct mem *mem, struct bytes name, size_t inline_len);

/* Gives the node an ext, which takes over some of its times. Returns as node_reshape does. */
struct node *node_extend(struct node *node, struct mem *mem);

/* Makes a second block for the same node, with another name inside, in directory `dir`. Both blocks share the ext, so
 * one of them must later be freed by mem_free, not by node_free. NULL: out of memory. */
struct node *node_copy(const struct node *node, struct mem *mem, struct node *dir, struct bytes name);

/* Makes a separate dentry for `node`, which the caller adds to the node's list. NULL: out of memory. */
struct link *link_new(struct mem *mem, struct node *node, struct node *dir, struct bytes name);

/* Adds a link to its node's list. `at` is ext->links, or `next` of a link in that list. */
void link_insert(struct link **at, struct link *link);
/* Removes a link from its node's list, and frees it. */
void link_free(struct link *link, struct mem *mem);

static inline struct link *link_of(const struct dentry *dentry) { return container_of(dentry, struct link, dentry); }

/* The name behind this one, of the same node; NULL: there is no other. */
static inline const struct dentry *node_next_dentry(const struct dentry *dentry)
{
    const struct link *next = dentry->kind == DENTRY_LINK ? link_of(dentry)->next : NULL;
    return next ? &next->dentry : NULL;
}

#endif
