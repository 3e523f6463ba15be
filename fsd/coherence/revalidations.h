/* Keeps a late lookup reply from making a dentry valid after its lease has ended.
 *
 * The kernel revalidates a dentry without a lock, so a stalled thread can apply its reply after the mount has expired
 * the dentry. An ordinary recall unhashes the dentry instead, which is final, but also unmounts nested mounts.
 *
 * The mount therefore records each thread's last revalidation (sent_replies.h). If the lease ends before that reply is
 * applied, the name is unverified, and path walks in its directory wait (lease_wait.h) while the mount looks it up at
 * the server:
 *
 *   unverified ──┬── the same inode, with a lease ──> done: the late reply is correct
 *                ├── the same inode, without one ───> earlier path walks continue; the name stays unverified
 *                └── another inode, or none ────────> done once the dentry is unhashed
 *
 * A thread outside the mount's PID namespace is hidden. Its reply counts as pending until the kernel forgets the inode
 * or the directory, both of which the thread references. Such names are verified together at the directory's next use.
 * To bound that work, further names in the directory get a timeout of 0 from a hidden thread's revalidation.
 *
 * Rejected: unhashing those names, which would drop their pages and unmount mounts that kvfs cannot see.
 */
#ifndef KV_FSD_COHERENCE_REVALIDATIONS_H
#define KV_FSD_COHERENCE_REVALIDATIONS_H

#include "fsd/cache/dentries.h"
#include "kvcore/base/buf.h"

enum {
    REVALIDATIONS_ALL_DIRS = 0,
    REVALIDATIONS_HIDDEN_MAX = 1024, /* for each directory; subdirectories may use as many records again */
};

struct fs;
struct fs_call;
struct journal_record;
struct kv_attr;

/* All fields are private. A zeroed struct is empty. */
struct revalidations {
    struct buf unverified;    /* an array of struct unverified_name */
    struct dentries hidden;   /* the inodes in replies to hidden threads; a record's name is the inode's id */
    struct dentries due_dirs; /* directories whose hidden replies are yet to be added to `unverified` */
};

/* Frees all records. Call this after an epoch, which no reply can undo, and when the mount stops. */
void revalidations_clear(struct fs *fs);
/* Call this when the kernel has forgotten the inode. */
void revalidations_forget(struct fs *fs, uint64_t id);

/* Call this before replying to a lookup. Returns the dentry's timeout, which is at most `timeout_s`. */
double revalidations_on_lookup(const struct fs_call *call, const struct kv_attr *attr, double timeout_s);
/* Returns whether a thread may still apply a reply that has this inode, and so undo an expiry. */
bool revalidations_is_pending(struct fs *fs, uint64_t id);
/* Likewise, for any inode. The reply to a hidden thread counts until the kernel forgets its inode. */
bool revalidations_has_any(struct fs *fs);
/* Call this before expiring the names and attributes of `dir`. Returns false if memory runs out. */
bool revalidations_on_leases_ended(struct fs *fs, uint64_t dir);

/* Returns whether a call that began at `since_ms`, on clock_now_ms, could use a stale dentry in the directory. */
bool revalidations_has_unverified(struct fs *fs, uint64_t dir, int64_t since_ms);
/* Starts the lookups that such a call waits for, unless they are in flight. */
void revalidations_verify(struct fs *fs, uint64_t dir, int64_t since_ms);

/* Appends an inode's replies to hidden threads to the journal. */
void revalidations_save_hidden(struct fs *fs, uint64_t id);
int revalidations_restore(struct fs *fs, const struct journal_record *record);
/* Passes the restored replies in top directories to late_timeouts.h, unless their threads have exited. */
void revalidations_resume(struct fs *fs);

#endif
