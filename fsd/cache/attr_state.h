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
 * Pages may become stale with no recall to drop them: if the kernel read them without a lease, or if their lease has
 * ended without a change of the data, as by a chmod or a failover. The kernel drops them when it sees a new mtime, but
 * that is not enough. A writer may have restored the mtime, and another program may read the pages between the two
 * steps. So pages count as stale if the inode's version has changed while the mount had no lease.
 *
 * The kernel notes a listing's mtime when any thread starts to read the directory, until the first page is in its cache
 * (fuse_readdir_cached in fs/fuse). A page from before a change can thus be cached under the mtime from after it. So if
 * the directory changes during a listing, the cached pages count as stale until all listings in progress have ended.
 */
#ifndef KV_FSD_CACHE_ATTR_STATE_H
#define KV_FSD_CACHE_ATTR_STATE_H

#include "kvcore/rpc/request.h"

enum { ATTR_STATE_PERM_BITS = 28, ATTR_STATE_DATA_BITS = 26 };
/* A program may abandon a listing. The listings in progress count as ended once this many others have. */
enum { ATTR_STATE_SUSPECT_LISTINGS = 8 };

/* A zeroed struct means that the kernel will create the inode from the next reply. */
struct attr_state {
    uint64_t version; /* the inode's version in the last reply */
    /* a hash of mode, owner and group in the last reply, or 0 before the first */
    uint64_t perm_hash : ATTR_STATE_PERM_BITS;
    /* a hash of size and mtime in the last reply */
    uint64_t data_hash : ATTR_STATE_DATA_BITS;
    uint64_t is_repeated : 1;     /* both hashes are the same as in the reply before */
    uint64_t perms_differ : 1;    /* mode, owner or group differed between replies */
    uint64_t maybe_stale : 1;     /* another client may have changed the inode since it was verified */
    uint64_t leased : 1;          /* a change by another client would cause a recall */
    uint64_t listed : 1;          /* the kernel may have cached a listing of this directory */
    uint64_t has_pages : 1;       /* the kernel may have cached pages of the file, or a complete listing */
    uint64_t stale_pages : 1;     /* those pages may be stale */
    uint64_t hidden_change : 1;   /* those pages may be stale without the kernel noticing it */
    uint64_t wrote_last : 1;      /* `version` results from this mount's write of data */
    uint64_t unchecked_reply : 1; /* the kernel may still apply the reply to a setattr, link or write */
    /* for a directory: the thread that may not have applied its reply yet; 0 for none, UINT32_MAX for several */
    uint32_t fetcher;
    uint16_t listings;         /* listings that have started and not ended */
    uint16_t suspect_listings; /* at most this many more must end before a cached listing can be trusted */
};

/* Records a reply that the kernel may apply to the inode. */
void attr_state_on_reply(struct attr_state *state, const struct kv_attr *attr, bool leased);
/* Records that the reply belongs to a setattr or link. The kernel applies such a reply when the calling
 * program resumes, without checking whether the inode has newer attributes by then (fuse_do_setattr in fs/fuse). */
static inline void attr_state_on_write_reply(struct attr_state *state) { state->unchecked_reply = true; }
/* Records the reply to a write of data, which has given the inode this version; 0 means unknown. When the program
 * resumes, the kernel raises the file's size to the end of the write, even if it has meanwhile learned of a later
 * truncation (fuse_write_update_attr in fs/fuse). The reply thus counts as unchecked once a later version is known. */
void attr_state_on_data_write(struct attr_state *state, uint64_t version);
/* Records that the kernel's inode was verified to have these attributes. If `unchecked_reply` is set, the inode may
 * still revert to older ones. */
void attr_state_on_verified(struct attr_state *state, const struct kv_attr *attr, bool leased);
/* Records that the lease has ended because another client is changing the inode. */
void attr_state_on_recall(struct attr_state *state);
/* Records that the kernel has been asked to drop the inode's pages. */
static inline void attr_state_on_pages_dropped(struct attr_state *state) { state->has_pages = false; }
/* Records that the kernel may have cached the data of a write that failed, or that went to another offset. */
static inline void attr_state_on_wrong_pages(struct attr_state *state)
{
    state->stale_pages = state->maybe_stale = true;
}
/* Records that the kernel receives data of the file. */
static inline void attr_state_on_read(struct attr_state *state) { state->has_pages = true; }
/* Records that the kernel requests the first page of the directory's listing. */
static inline void attr_state_on_listing_start(struct attr_state *state)
{
    state->listings += state->listings < UINT16_MAX;
}
/* Records that the kernel receives a page of the listing; the last is empty or an error. Returns whether the caller
 * must invalidate the directory's attributes, so that the next listing sends a getattr. */
bool attr_state_on_readdir(struct attr_state *state, bool is_first, bool is_last);

/* Records that a thread receives the directory's attributes. A `thread` of 0 is unknown. */
void attr_state_on_dir_fetch(struct attr_state *state, uint32_t thread);
/* Records that a thread of this host has changed a name in the directory. Returns whether the caller must invalidate
 * the directory's attributes. The kernel does so too, but then still applies an older reply whose thread has not
 * resumed yet, and no recall follows the mount's own change. A notification makes the kernel discard such a reply. */
bool attr_state_on_dir_change(struct attr_state *state, uint32_t thread);

/* Returns whether the last reply may be sent to a getattr immediately, because it is safe even if the kernel does not
 * apply it. `is_open_file` is true if the getattr refers to an open file. */
bool attr_state_can_reply(const struct attr_state *state, bool directory, bool is_open_file);

#endif
