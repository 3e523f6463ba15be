/* An inode's state in the form in which a snapshot stores it, independent of the in-memory layout.
 *
 * Three things are not part of the record and are iterated separately: a value stored as a rope, the xattrs, and the
 * names of an inode that does not have exactly one. Names are stored with their inode, not with their directory, so a
 * directory with a million entries has no larger a record than an empty one, and a rename changes few records.
 *
 * nlink and memory sizes are derived from the rest, and are omitted. The LRU/LFU counter (evict.h) is omitted too.
 */
#ifndef KV_TREE_MUTATE_INODE_RECORD_H
#define KV_TREE_MUTATE_INODE_RECORD_H

#include "kvcore/tree/inode.h"

struct inode_record {
    uint64_t id, version;
    int64_t mtime_ns, btime_ns, ctime_ns, atime_ns;
    int64_t expires_ns; /* INT64_MAX if the inode does not expire */
    uint32_t mode, uid, gid;
    uint32_t holds;
    uint64_t name_count;
    uint64_t dir;      /* the parent directory, if name_count is 1 */
    struct bytes name; /* the name, if name_count is 1 */
    bool is_rope;
    bool has_xattrs;
    bool is_tmpfile;    /* see inode_is_tmpfile; only if name_count is 0 */
    uint64_t size;      /* size of the value, if is_rope */
    struct bytes value; /* inline value of a file or symlink, if !is_rope */
    uint64_t rdev;      /* device number, for devices, FIFOs and sockets */
};

/* Fills the record, which borrows from the inode. */
void inode_record_fill(const struct inode *inode, struct inode_record *ret_record);

#endif
