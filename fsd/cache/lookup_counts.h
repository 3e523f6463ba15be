/* Which inodes the kernel knows, and how often it was told of each (its lookup count, see forget in
 * fuse_lowlevel.h). A FUSE inode number is made of the node's id, so nothing needs to be found here to serve a
 * request; the table exists for what only the mount knows:
 *
 *   held    the node has lost its last name while the kernel still knew it; the store keeps it for us, and must be
 *           told when the kernel has forgotten it.
 *   watched the kernel tells of its closes (lock_release.h), as long as it has not forgotten it.
 *   paged   in which minute the kernel was last given bytes of it for its page cache, which a direct write may have to
 *           take out again (direct_io.h).
 *   attr    what is known of the attributes in the kernel's own inode (attr_state.h).
 *
 * A hash table (hash_table.h) with 24 bytes an entry, at most 3/4 full. It shrinks when the kernel has dropped its
 * caches.
 */
#ifndef KV_FSD_CACHE_LOOKUP_COUNTS_H
#define KV_FSD_CACHE_LOOKUP_COUNTS_H

#include "fsd/cache/attr_state.h"
#include "kvcore/base/id.h"

#include <stdbool.h>
#include <stddef.h>

/* The inode number by which the kernel calls a node, and back. st_ino is the id itself. The number by which FUSE
 * messages name the node (`fuse_ino_t`) has the slot in its lowest bits and the sequence above: the kernel's inode
 * table hashes that number with a multiplication and a mask, which loses the high bits, and the ids of many top-level
 * names differ in the slot alone. The root, id 1, must be FUSE_ROOT_ID, also 1; no other id turns into 1, since
 * sequences begin at 1. */
static inline uint64_t ino_of_id(uint64_t id)
{
    return id == ROOT_ID ? 1 : id_sequence(id) << ID_SLOT_BITS | id_slot(id);
}

static inline uint64_t id_of_ino(uint64_t ino)
{
    return ino == 1 ? ROOT_ID : id_make(ino & ((1u << ID_SLOT_BITS) - 1), ino >> ID_SLOT_BITS);
}

struct lookup_entry {
    uint64_t id; /* 0: empty */
    uint64_t lookups : 38;
    uint64_t paged : 24; /* minutes; 0: never */
    uint64_t held : 1;
    uint64_t watched : 1;
    struct attr_state attr;
};

struct lookup_counts {
    struct lookup_entry *entries;
    size_t capacity; /* a power of two, or 0 */
    size_t count;
    struct attr_state root; /* the root's, which is not in the table */
};

/* A zeroed struct is an empty table. */
void lookup_counts_close(struct lookup_counts *inodes);

/* Counts a lookup: the kernel is about to be told of this inode once more. -ENOMEM. */
int lookup_counts_add(struct lookup_counts *inodes, uint64_t id);

/* The kernel takes back `lookups` of its lookups. True: that was the last one, and the store holds the node for us, so
 * the node is to be released. An id that is not in the table does no harm (the root is never added). */
bool lookup_counts_forget(struct lookup_counts *inodes, uint64_t id, uint64_t lookups);

/* Notes that the store holds this node for us. False: the hold is to be released at once, because the kernel does not
 * know the node (any more), or because it was noted before and this one is once too often. */
bool lookup_counts_hold(struct lookup_counts *inodes, uint64_t id);
bool lookup_counts_is_held(const struct lookup_counts *inodes, uint64_t id);

/* The node has a name again and need not be held any more. True: it was held, so release it. */
bool lookup_counts_unhold(struct lookup_counts *inodes, uint64_t id);

/* Notes that the kernel reports closes of this file. */
void lookup_counts_mark_watched(struct lookup_counts *inodes, uint64_t id);
bool lookup_counts_is_watched(const struct lookup_counts *inodes, uint64_t id);

/* The minute in which the kernel was last given bytes of the file for its page cache; 0: it has none. */
void lookup_counts_set_paged(struct lookup_counts *inodes, uint64_t id, uint32_t minute);
uint32_t lookup_counts_paged(const struct lookup_counts *inodes, uint64_t id);

/* NULL where the kernel does not know the node. Borrowed until the next call. */
struct attr_state *lookup_counts_attr(struct lookup_counts *inodes, uint64_t id);

/* The kernel's lookup count of this inode; 0: the kernel does not know it. */
uint64_t lookup_counts_get(const struct lookup_counts *inodes, uint64_t id);

#endif
