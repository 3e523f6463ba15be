/* Tracks whether the attributes in the kernel's inode, and the data cached on their basis, may be stale. Does no I/O.
 *
 * The kernel serves programs from the attributes in its inode, but often discards a getattr reply instead of applying
 * it to the inode (attr_barrier.h). That matters if another client has changed the inode since the kernel's copy was
 * last verified, and the system call depends on what may have changed:
 *
 *   access checks       depend on mode, owner and group; safe if these were the same in all replies so far
 *   read(2), lseek(2)   depend on the size; their getattr refers to an open file
 *   readdir(3)          depends on the mtime; a cached listing is used while the mtime is unchanged
 *   stat(2)             depends only on the reply itself
 *
 * Pages that the kernel has read without a lease may become stale with no recall to drop them. A new mtime drops them
 * too, but only shortly after the inode has that mtime, and another program may read them in between.
 */
#ifndef KV_FSD_CACHE_ATTR_STATE_H
#define KV_FSD_CACHE_ATTR_STATE_H

#include "kvcore/rpc/request.h"

/* A zeroed struct means that the kernel will create the inode from the next reply. */
struct attr_state {
    uint64_t perm_hash : 58;     /* a hash of mode, owner and group in the last reply, or 0 before the first */
    uint64_t perms_differ : 1;   /* mode, owner or group differed between replies */
    uint64_t maybe_stale : 1;    /* another client may have changed the inode since it was verified */
    uint64_t leased : 1;         /* a change by another client would cause a recall */
    uint64_t listed : 1;         /* the kernel may have cached a listing of this directory */
    uint64_t unleased_pages : 1; /* the kernel may have cached pages that it read without a lease */
    /* the kernel may still apply the reply to a write request */
    uint64_t unchecked_reply : 1;
};

/* Records a reply that is about to be sent, and that the kernel may apply to the inode. */
void attr_state_on_reply(struct attr_state *state, const struct kv_attr *attr, bool leased);
/* Records that the reply belongs to a write request, such as setattr. The kernel applies such a reply when the calling
 * program resumes, without checking whether the inode has newer attributes by then (fuse_do_setattr in fs/fuse). */
static inline void attr_state_on_write_reply(struct attr_state *state) { state->unchecked_reply = true; }
/* Records that the kernel's inode was verified to have these attributes. If `unchecked_reply` is set, the inode may
 * still revert to older ones. */
void attr_state_on_verified(struct attr_state *state, const struct kv_attr *attr, bool leased);
/* Records that the lease has ended because another client is changing the inode. */
void attr_state_on_recall(struct attr_state *state);
/* Records that the kernel may have cached the data of a failed write. */
static inline void attr_state_on_failed_write(struct attr_state *state)
{
    state->unleased_pages = state->maybe_stale = true;
}
/* Records that the kernel receives data of the file, or entries of the directory. */
void attr_state_on_read(struct attr_state *state, bool directory);

/* Returns whether a getattr reply may be sent immediately, because it is safe even if the kernel does not apply it.
 * `is_open_file` is true if the getattr refers to an open file. */
bool attr_state_can_reply(const struct attr_state *state, const struct kv_attr *attr, bool is_open_file);

#endif
