/* Keeps the kernel from using a directory's dentries while they cannot be invalidated, without a FUSE epoch.
 *
 * Invalidating a dentry takes the directory's lock, whose holder may be waiting for another mount (recalls.h).
 * Invalidating the directory's attributes takes no lock, and every path walk then sends a getattr for its permission
 * check before it uses a dentry there. The mount defers those getattrs, and has the notifier expire all dentries of the
 * directory. New dentries get no timeout, so further recalls do not depend on the lock:
 *
 *   cached ──a stuck recall──> blocked ──the dentries have expired──> uncached ──CONTENDED_DIRS_QUIET_MS──> cached
 *
 * A call that was already waiting for the lock also sends a getattr, once it has the lock. That getattr must pass, but
 * only the thread's kernel stack distinguishes it from a path walk (proc.h). If the stack is not readable, the
 * wait ends after CONTENDED_DIRS_WAIT_MS (deadlock_timer.h) with an epoch.
 *
 * A mount that cannot read stacks therefore avoids the blocked state. It starts to expire a directory's dentries as
 * soon as it and another client change that directory at about the same time, which is usually long before a recall is
 * stuck. In a contended directory, only the recall of a dentry that is still valid blocks.
 */
#ifndef KV_FSD_COHERENCE_CONTENDED_DIRS_H
#define KV_FSD_COHERENCE_CONTENDED_DIRS_H

#include "fsd/fuse/kernel_conn.h"
#include "kvcore/base/buf.h"

enum {
    CONTENDED_DIRS_MAX = 256,
    CONTENDED_DIRS_NAMES_MAX = 1 << 14, /* a larger directory keeps its dentries, until they are recalled */
    CONTENDED_DIRS_QUIET_MS = 10000,
    CONTENDED_DIRS_OVERLAP_MS = 50, /* a recall this soon after a local change counts as simultaneous */
    CONTENDED_DIRS_LISTINGS_PER_MISS = 4,
    CONTENDED_DIRS_END_MS = 50, /* how long a listing may use its prefetched end */
    CONTENDED_DIRS_POLL_MS = 2,
    CONTENDED_DIRS_WAIT_MS = 500,
};

struct fs;
struct fs_call;
struct fs_dentry;

struct contended_dirs {
    bool lacks_stacks; /* the stack of a recent caller was not readable */
    /* The fields below are private. */
    uint64_t next_stack_check_ms;
    struct contended_dir {
        uint64_t id;
        uint64_t until_ms;                 /* when names may be cached again, in loop time */
        uint64_t blocked_seq;              /* until this notification is sent, a valid dentry may be stale */
        uint64_t leased_listings;          /* how many further listings lease their entries */
        uint64_t listing;                  /* the kernel's number of the request that began the newest listing */
        uint64_t last_cookie;              /* where the last listing ended, or 0 */
        uint64_t end_cookie, end_until_ms; /* no entry followed this cookie after the newest listing began */
    } dirs[CONTENDED_DIRS_MAX];
    unsigned count;
    struct changed_dir {
        uint64_t id, at_ms;
        uint64_t large_until_ms;   /* until then, it is assumed to exceed CONTENDED_DIRS_NAMES_MAX */
    } changed[CONTENDED_DIRS_MAX]; /* this mount's last changes, indexed by a hash of the id */
};

/* Call this when the kernel gets a recorded dentry with a timeout. */
void contended_dirs_on_cached(struct fs *fs, uint64_t dir, struct bytes name);
/* Call this before sending a request that changes names. */
void contended_dirs_on_change(const struct fs_call *call);
/* Call this when the server recalls an inode's data or one of its names. */
void contended_dirs_on_recall(struct fs *fs, uint64_t id);

/* Like notifier_expire_entry, and records when the dentry's validity ends. */
bool contended_dirs_expire_name(struct fs *fs, uint64_t dir, struct bytes name);
/* Ensures that no new call uses the directory's dentries until notification `seq` is sent. Returns false on failure. */
bool contended_dirs_block(struct fs *fs, uint64_t id, uint64_t seq);
/* Invalidates all names, which ends the blocked state of every directory. `cause` is as in notifier_begin_epoch. */
void contended_dirs_begin_epoch(struct fs *fs, const char *cause);
/* Call this before the kernel moves a valid dentry, which keeps its inode and timeout. Returns false on failure. */
bool contended_dirs_on_rename(struct fs *fs, uint64_t from_dir, const struct fs_dentry *to, bool may_be_stale);

/* The kernel requests attributes with the first page of every listing. Their leases would delay each change by another
 * host, so a contended directory omits them unless lookups there have had to fetch attributes (a miss). Call
 * contended_dirs_omits_attrs once for each listing. */
bool contended_dirs_omits_attrs(struct fs *fs, uint64_t id);
void contended_dirs_count_miss(struct fs *fs, uint64_t id);
/* The empty page that ends a listing costs a round trip under the directory's lock. Call contended_dirs_prefetch_end
 * after requesting the first page: it also requests the page at which the last listing ended (contended_dirs_on_end).
 * contended_dirs_is_end returns whether that has shown that no entry follows `cookie`. */
void contended_dirs_prefetch_end(struct fs *fs, uint64_t id, uint64_t unique);
void contended_dirs_on_end(struct fs *fs, uint64_t id, uint64_t cookie);
bool contended_dirs_is_end(struct fs *fs, uint64_t id, uint64_t cookie);

/* Returns whether the kernel must not cache the names in the directory. */
bool contended_dirs_has(struct fs *fs, uint64_t id);
/* Returns whether the kernel must not cache the directory's attributes. */
bool contended_dirs_is_blocked(struct fs *fs, uint64_t id);
/* Returns the number of the notification after which the kernel cannot use the dentry without a lookup, or UINT64_MAX
 * if none is known. */
uint64_t contended_dirs_expiry_seq(struct fs *fs, uint64_t dir, struct bytes name);
/* Returns whether the kernel may use the dentry without a lookup. */
bool contended_dirs_may_be_valid(struct fs *fs, const struct fs_dentry *dentry);
/* Returns true if the request is deferred (deferred_requests.h). */
bool contended_dirs_defer(struct kernel_request *req, const struct fuse_in_header *message);

#endif
