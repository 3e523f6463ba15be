/* Everything about a node except its place in memory: the form in which a snapshot saves it. Three things are not in
 * the image and are walked beside it: a value that is a rope, the xattrs, and the names of a node that does not have
 * exactly one. Names are saved with their node, not with their directory. So a directory of a million entries is no
 * larger than an empty one, and a change of a name changes few images.
 *
 * nlink and memory sizes are left out, since they follow from the rest. So is the heat (evict.h).
 */
#ifndef KV_TREE_MUTATE_INODE_RECORD_H
#define KV_TREE_MUTATE_INODE_RECORD_H

#include "kvcore/tree/node.h"

struct image {
    uint64_t id, version;
    int64_t mtime_ns, btime_ns, ctime_ns, atime_ns;
    int64_t expires_ns; /* INT64_MAX: never */
    uint32_t mode, uid, gid;
    uint32_t holds;
    uint64_t names;    /* number of names */
    uint64_t dir;      /* if there is one name: its directory, ... */
    struct bytes name; /* ... and the name itself */
    bool is_rope;
    bool has_xattrs;
    bool is_unnamed;    /* without a name: the flag NODE_TMPFILE */
    uint64_t size;      /* size of a value that is a rope */
    struct bytes value; /* value of a file or symlink that is not a rope */
    uint64_t rdev;      /* of devices, fifos and sockets */
};

/* Does a node of this mode have a value, or a device number? A directory has neither. */
static inline bool image_has_value(uint32_t mode) { return S_ISREG(mode) || S_ISLNK(mode); }
static inline bool image_has_rdev(uint32_t mode) { return !image_has_value(mode) && !S_ISDIR(mode); }

/* Fills the image, which borrows from the node. */
void image_of(const struct node *node, struct image *ret_image);

#endif
