/* Tracks how up to date the attributes in the kernel's own inode are, and what the kernel caches by them. Pure.
 *
 * The kernel serves programs by the attributes in its inode. An answer of ours is of use only if the inode takes it in,
 * and often it does not (attr_barrier.h). That matters if others have changed the node since the inode was last seen to
 * be up to date, and if the program's call depends on what may have changed:
 *
 *   access checks           on mode, owner and group: not if those were the same in all answers so far
 *   read(2), lseek(2)       on the size; the kernel then asks about an open file
 *   readdir(3)              on the mtime: as long as it stays the same, a cached listing is used
 *   stat(2)                 only on the answer itself
 *
 * Bytes that the kernel has read without a lease may go out of date without a recall, which would drop them. A new
 * mtime drops them as well, but only a moment after the inode has it, when another program may already read them.
 */
#ifndef KV_FSD_CACHE_ATTR_STATE_H
#define KV_FSD_CACHE_ATTR_STATE_H

#include "kvcore/rpc/request.h"

/* Zeroed: the kernel is about to make the inode, from the next answer. */
struct attr_state {
    uint64_t perm_hash : 58;     /* a hash of mode, owner and group in the answers so far; 0: there was none */
    uint64_t perms_differ : 1;   /* those were not the same in all answers */
    uint64_t maybe_stale : 1;    /* others may have changed the node since the inode was up to date */
    uint64_t leased : 1;         /* if others changed the node now, a recall would follow */
    uint64_t listed : 1;         /* a directory of which a listing may be cached */
    uint64_t unleased_pages : 1; /* a file of which bytes may be cached that were read without a lease */
    /* the answer to a change may be on its way to the inode, which takes it in unchecked */
    uint64_t unchecked_reply : 1;
};

/* Notes an answer that is about to leave, and that the inode may take in. */
void attr_state_on_reply(struct attr_state *state, const struct kv_attr *attr, bool leased);
/* Notes that the answer was one to a change. The kernel does not check whether the inode has newer attributes by the
 * time that the program takes the answer in (fuse_do_setattr in fs/fuse). */
static inline void attr_state_on_write_reply(struct attr_state *state) { state->unchecked_reply = true; }
/* Notes that the inode was seen to have these attributes. If it is `late`, it may yet fall back behind them. */
void attr_state_on_verified(struct attr_state *state, const struct kv_attr *attr, bool leased);
/* Notes that the lease is over, since others change the node. */
void attr_state_on_recall(struct attr_state *state);
/* Notes that the kernel may have cached the bytes of a write that has failed. */
static inline void attr_state_on_failed_write(struct attr_state *state)
{
    state->unleased_pages = state->maybe_stale = true;
}
/* Notes that the kernel is given bytes of the file, or entries of the directory. */
void attr_state_on_read(struct attr_state *state, bool directory);

/* May this answer leave at once, even if the inode does not take it in? `by_file`: the kernel asks about an open
 * file. */
bool attr_state_can_reply(const struct attr_state *state, const struct kv_attr *attr, bool is_open_file);

#endif
