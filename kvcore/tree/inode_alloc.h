/* Allocates, reshapes and frees inodes and links (inode.h), and estimates their memory. */
#ifndef KV_TREE_INODE_ALLOC_H
#define KV_TREE_INODE_ALLOC_H

#include "kvcore/tree/inode.h"

/* An inode with more links has too many pointers to it to be moved often. */
enum { INODE_MOVABLE_LINKS_MAX = 16 };

/* Describes a new inode. */
struct inode_spec {
    uint64_t id, version;
    int64_t mtime_ns;
    uint32_t mode;
    bool needs_ext;   /* for a reason other than those that the other members show */
    bool will_expire; /* leaves space for an expiry time */
    struct inode_attrs attrs;
    struct inode *dir; /* the parent for the embedded name; NULL gives the inode no name, and an extension */
    struct bytes name;
    struct bytes value; /* up to INLINE_BYTES_MAX */
    uint64_t hash_seed; /* for a directory */
};

/* Returns the attributes of an inode that is created at this time. */
static inline struct inode_attrs inode_initial_attrs(int64_t time_ns, uint32_t uid, uint32_t gid)
{
    return (struct inode_attrs){INT64_MAX, time_ns, time_ns, time_ns, {uid, gid}};
}

/* Returns NULL if out of memory. */
struct inode *inode_new(struct mem *mem, const struct inode_spec *spec);

/* Frees the inode with its extension, value and xattrs. The inode must have no links. */
void inode_free(struct inode *inode, struct mem *mem);

/* Reallocates the inode's extension, so that extents can follow it (cold.h). Returns -ENOMEM on failure. */
int inode_resize_ext(struct inode *inode, struct mem *mem, size_t bytes);

/* Changes the length of the inline value. Preserves the leading bytes; added bytes are undefined. Returns the inode's
 * address, which may have changed, or NULL if out of memory, in which case nothing has changed. A length of 0 never
 * fails. */
struct inode *inode_resize(struct inode *inode, struct mem *mem, size_t inline_len);

/* Adds optional fields, or the extension for INODE_EXT, without changing any attribute. A directory gets an extension
 * in either case. Returns like inode_resize. */
struct inode *inode_add_fields(struct inode *inode, struct mem *mem, unsigned fields);

/* Sets the expiry time and INODE_EXPIRES. The inode must have the field or an extension, unless the time is INT64_MAX,
 * which removes the field in place. */
void inode_set_expires(struct inode *inode, int64_t expires_ns);

/* Allocates a copy of a non-directory whose embedded dentry is `name` in `dir`, with more optional fields. The two
 * share the extension and the value's block, so one of them must be freed with mem_free instead of inode_free. Returns
 * NULL if out of memory. */
struct inode *inode_copy(const struct inode *inode, struct mem *mem, struct inode *dir, struct bytes name,
                         unsigned fields);

/* Returns whether an inode with this mode needs an extension for the xattr. */
bool inode_xattr_needs_ext(uint32_t mode, struct bytes name, struct bytes value);
/* Like xattrs_set (xattr.h). The inode must have an extension if the xattr needs one. */
int inode_set_xattr(struct inode *inode, struct mem *mem, struct bytes name, struct bytes value);

/* Allocates a separate dentry for `inode`, which the caller adds to the inode's list. Returns NULL if out of memory. */
struct inode_link *inode_link_new(struct mem *mem, struct inode *inode, struct inode *dir, struct bytes name);
/* Inserts a link into its inode's list. `at` points to ext->links, or to the `next` field of a link in that list. */
void inode_link_insert(struct inode_link **at, struct inode_link *link);
/* Removes a link from its inode's list, and frees it. */
void inode_link_free(struct inode_link *link, struct mem *mem);

/* Offers the extension, the xattrs, the value and the first links to the mover, and updates the links' directories. */
void inode_move_parts(struct inode *inode, struct mem *mem, struct mem_mover *mover);

/* Estimates the memory of the inode, its value and one name, excluding xattrs and a directory's entries. */
uint64_t inode_memory_bytes(const struct inode *inode);
/* Likewise, plus its bytes in a bucket. */
uint64_t inode_total_bytes(const struct inode *inode);
/* Estimates the same for an inode that has yet to be created. */
uint64_t inode_cost(uint32_t mode, size_t name_len, uint64_t value_len, bool expires);
/* Returns the memory that an inline value adds if it gets this length. */
uint64_t inode_resize_cost(const struct inode *inode, size_t inline_len);
/* Returns the most memory that an expiry time adds to a file with a name and a value of these lengths. */
uint64_t inode_expiry_cost(size_t name_len, uint64_t value_len);
/* Return the memory of one more hard link, and the most that adding an extension costs, respectively. */
uint64_t inode_link_cost(size_t name_len);
uint64_t inode_ext_cost(const struct inode *inode);

#endif
