/* The state of a mounted file system, and the machinery that turns one FUSE request into one or more requests to the
 * store.
 *
 * Each operation (ops_*.c) builds a struct kv_request and passes it to fs_submit with a finish function, which converts
 * the store's reply to a FUSE reply:
 *
 *   kernel -> op_X -> fs_submit -> backend -+-> finish_X -> kernel_reply_*    an embedded store replies inline
 *                                           |        \-> the next request     (a few operations take two)
 *                                           +-> ... later: on_reply -> finish_X
 *
 * Inline and deferred replies take the same path, but only a request that waits can be interrupted. Calls come from a
 * free list, so an operation allocates nothing.
 *
 * Calls between the files go one way:
 *
 *   ops_*.c, lifecycle.c -> writeback.c -> write_result.c -> inode_refresh.c -> submit.c -> reply.c -> attr_barrier.c
 *
 * Interrupts: the kernel sends FUSE_INTERRUPT for any signal, but only once per request and without the signal number.
 * On a local file system, unlink(2) and fsync(2) never fail with EINTR, and few programs handle it. A program with
 * timers, child processes or the Go runtime would fail whenever a disk is slow, and a database would abort. So a call
 * continues unless a signal will terminate its process (signals.h). That is checked every FS_GRACE_MS, and also
 * immediately if the server is disconnected. If /proc does not show the caller, the signal is unknown. The call then
 * continues for signal_timeout_ms, which outlasts a restart or failover and still lets a killed process exit.
 *
 * Disconnected server: requests wait in the backend, except for a getattr of the mount point. If the server does not
 * reply to that within FS_GRACE_MS, the last known attributes are used, so stat(2) of the mount point and umount(8)
 * never hang.
 */
#ifndef KV_FSD_REQUEST_FS_H
#define KV_FSD_REQUEST_FS_H

#include "fsd/cache/attr.h"
#include "fsd/cache/cache_lease.h"
#include "fsd/cache/dentries.h"
#include "fsd/cache/inuse_replies.h"
#include "fsd/cache/kept_reads.h"
#include "fsd/cache/lookup_counts.h"
#include "fsd/cache/meta_cache.h"
#include "fsd/cache/notifier.h"
#include "fsd/cache/pending_names.h"
#include "fsd/cache/releases.h"
#include "fsd/fuse/kernel_notify.h"
#include "fsd/fuse/kernel_reply.h"
#include "fsd/locks/lock_calls.h"
#include "fsd/locks/open_files.h"
#include "fsd/request/attr_barrier.h"
#include "fsd/request/contended_dirs.h"
#include "fsd/request/control_files.h"
#include "fsd/request/direct_io.h"
#include "fsd/request/fence.h"
#include "fsd/request/inode_refresh.h"
#include "fsd/request/lease_wait.h"
#include "fsd/request/moved_dirs.h"
#include "fsd/request/prefetcher.h"
#include "fsd/request/trace.h"
#include "fsd/request/unleased_names.h"
#include "kvcore/base/buf.h"
#include "kvcore/net/busy_poll.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/backend.h"

#include <uv.h>

enum {
    FS_GRACE_MS = 1000,
    FS_REPLICA_CACHE_MS = 1000,  /* how long the kernel caches a replica's replies */
    FS_NEGATIVE_CACHE_MS = 1000, /* the timeout of a negative dentry whose record is not retained (dentries.h) */
    FS_CALLS_MAX = 65536,        /* FUSE requests that may wait for the store; further ones fail with EAGAIN */
};

struct lock_release;
struct recalls;
struct fs_call;
struct write_buffer_change;
struct writeback;
struct writeback_waiter;

/* Handles the store's reply. Either replies to call->req and returns NULL, or returns the operation's next request. */
typedef const struct kv_request *fs_finish(struct fs_call *call, const struct kv_reply *reply);

/* A dentry that an operation refers to. The name is a copy, because the FUSE message is gone when the reply arrives. */
struct fs_dentry {
    uint64_t dir; /* 0 if the operation has no such dentry, or this mount records no dentries */
    uint64_t id;  /* for rename: the inode that the kernel has under this name */
    uint8_t name_len;
    char name[NAME_BYTES_MAX];
};

/* One FUSE request in progress. */
struct fs_call {
    struct kv_call call; /* must be first: the backend passes it to the callback */
    struct fs *fs;
    struct kernel_request *req; /* NULL for a buffered change */
    fs_finish *finish;
    uint64_t id;           /* the inode that the operation addresses, or 0 if it addresses a name */
    uint64_t offset;       /* readdir: the position; write: the offset that the kernel sent */
    size_t size;           /* the size of the buffer to fill, or the number of bytes written */
    uint64_t recall_count; /* fs.recall_count when the request was sent */
    uint64_t version;      /* a write: the newest known version of the inode at that time */
    uint64_t retry_end_ms; /* a paged read: the loop time until which it may be repeated, or 0 at first */
    struct meta_cache_request sent;
    bool may_return_inode; /* the call is counted in `generation` (inuse_replies.h) */
    unsigned generation;
    int flags;                /* create: open(2) flags; rename: renameat2(2) flags; readdir: true with attributes */
    bool is_open_file;        /* a getattr that refers to an open file */
    bool is_direct;           /* an O_DIRECT read, which bypasses the mount's cache */
    bool uses_blocks;         /* a read for which the mount's cache takes the place of the page cache */
    bool is_mapped;           /* the write-back of a mapping */
    bool truncates;           /* setattr: the request has a size */
    bool waits;               /* a blocking lock request, which a signal withdraws immediately */
    bool awaits_kernel;       /* the call waits for the notifier, not the store (fs_await_kernel) */
    bool is_aborted;          /* the call ended without a reply, and the store may still execute it */
    struct kv_request second; /* the next request of a two-step operation */
    bool sends_second;        /* send `second` when the wait for the notifier ends */
    struct buf second_bytes;  /* memory that `second` points to, since it outlives the FUSE message */
    struct fence_call fence;  /* the request that was sent under a lock */
    struct lock_call lock;    /* used by lock requests */
    fs_finish *saved_finish;  /* see caller_add_conditions and open_check_start */
    int end_code;             /* the error that ends the call at its deadline */
    int64_t deadline_ms;
    uint64_t interrupted_ms;         /* in loop time; valid if req->is_interrupted */
    struct fs_call *next, *previous; /* links in the deadline list; `next` also links the free list */
    struct fs_call *next_awaiting;
    struct fs_call *next_allocated;
    uint64_t changed_dirs[2];        /* the directories whose names the request changes, or 0 */
    struct fs_dentry dentry, target; /* the `inode` and `target` of the first request */
    /* used by writeback.c */
    uint64_t dependent_ids[2];          /* the files that the request in flight writes to or gives a name, or 0 */
    uint64_t handle;                    /* open_file.writeback */
    struct write_buffer_change *change; /* the buffered change that the call sends */
    uint64_t last_change;               /* setattr: the number of the last change that was buffered before it */
    struct writeback_waiter *waiter;    /* set while the call waits for buffered changes */
};

/* The calls with a deadline, earliest first. */
struct fs_deadlines {
    struct fs_call *first, *last;
    uv_timer_t timer; /* fires at the earliest deadline */
};

/* The interface through which a write buffer (writeback.h) takes part in the calls of programs. */
struct fs_buffer_ops {
    /* Runs before a request is sent. Returns true if the request has to wait for buffered changes. The request is then
     * copied, and passed to fs_resume later. Otherwise *ret_error is 0, or the error with which the request fails. */
    bool (*delay)(struct fs_call *call, const struct kv_request *request, int *ret_error);
    /* Ends the wait of a call, without calling fs_resume. */
    void (*cancel)(struct fs_call *call);
    /* Runs when the kernel has forgotten an inode. */
    void (*forget)(struct fs *fs, uint64_t id);
};

struct fs {
    struct backend *backend;  /* borrowed */
    struct kernel_conn *conn; /* borrowed; set by store_driver_attach */
    char mountpoint[4096];    /* empty if unknown */
    char device_number[32];   /* the file system's device number, such as "0:39"; empty if unknown */
    /* borrowed; if NULL, nothing is invalidated and the kernel may show stale data for a while */
    struct notifier *notifier;
    /* another client of an embedded store has changed a name, and the notifier has not drained since */
    bool has_pending_names;
    struct pending_names pending_names;
    struct buf pending_ids; /* the inodes that such clients have changed since */
    struct cache_lease lease;
    struct lease_wait lease_wait;
    struct unleased_names unleased_names;
    bool caches_entries; /* the kernel may cache dentries (recalls.h) */
    /* The mount reads from a replica, which lags slightly and sends no recalls. The kernel therefore caches each reply
     * only for FS_REPLICA_CACHE_MS. */
    bool from_replica;
    bool no_negative_dentries; /* the kernel must not cache negative lookups (kernel.h) */
    struct bytes subdir;       /* the key of the mounted directory; empty for the whole store (subdir.h) */
    bool submounts;            /* other file systems may be mounted inside, so no dentries are cached (recalls.h) */
    /* counts recalls and gains or losses of leases (fs_is_overtaken) */
    uint64_t recall_count;
    struct lock_release *lock_release;      /* NULL if the kernel manages locks, for this host only */
    struct recalls *recalls;                /* NULL for an embedded store */
    struct writeback *writeback;            /* NULL for an embedded store */
    bool buffers_writes;                    /* the option writeback */
    const struct fs_buffer_ops *buffer_ops; /* set with `writeback` */
    struct kv_reply buffer_failure;         /* scratch space for an error from buffer_ops->delay */
    struct meta_cache meta_cache;
    struct prefetcher prefetcher;
    struct kv_reply cached_reply; /* the last reply from meta_cache */
    struct kv_request request;    /* scratch space for adding options to a request */
    struct attr_view view;
    bool syncs_writes; /* the mount options sync and dirsync: a write completes only when it is on disk */
    struct control_files control;
    struct call_meter meter;
    struct trace trace;
    /* With an embedded store, finds an inode's key for the trace, like tree_key_of. Otherwise NULL. */
    int (*find_key)(void *user, uint64_t id, char *out);
    void *find_key_user;
    struct busy_poll busy;
    uint64_t setid_pending_id; /* an inode whose set-id bits the next write must clear (ops_inode.c) */
    struct lookup_counts inodes;
    struct open_files open_files; /* empty unless fs_has_handles */
    struct dentries dentries;
    struct contended_dirs contended_dirs;
    struct moved_dirs moved_dirs;
    atomic_int follower_thread;  /* the worker of dir_follower.h while it is inside the mount, or 0 */
    int64_t negatives_expire_ms; /* when the last FS_NEGATIVE_CACHE_MS timeout ends, on clock_mono_ms */
    struct attr_barrier barrier;
    struct inode_refresh refresh;
    struct kept_reads kept_reads;
    struct releases releases;
    struct inuse_replies inuse;
    struct kv_attr root; /* the root's last known attributes */
    struct buf scratch;  /* a buffer for listings and xattr names */
    struct buf groups;   /* the groups of the last identified caller (caller.h) */
    struct fs_call *free_calls, *allocated_calls;
    size_t call_count;          /* calls allocated so far, either in progress or in the free list */
    uint32_t signal_timeout_ms; /* how long a call continues after an unknown signal */
    struct fs_deadlines deadlines;
    bool (*awaits_store)(const struct kernel_request *req); /* fs_awaits_store, for the modules that submit.c calls */
    struct fs_call *awaiting;                               /* calls that wait for the notifier */
    struct direct_io direct_io;
};

/* Borrows the backend. Returns a libuv error on failure. */
int fs_init(struct fs *fs, uv_loop_t *loop, struct backend *backend, const struct attr_view *view);

/* Close the backend first, so that no call is in progress. The loop must run once more afterwards. */
void fs_close(struct fs *fs);

/* Call this after each batch of FUSE requests. Sends or schedules the accumulated releases and reports. */
void fs_end_batch(struct fs *fs);

/* The callback for lock_mount.on_loss. Drops the file from the kernel's cache. `user` is the struct fs. */
void fs_on_lock_loss(void *user, uint64_t id);

static inline struct fs *fs_of(struct kernel_request *req) { return req->conn->fs; }

/* Returns whether the kernel reports each open and close of a file, for locks, writeback or direct_io. */
static inline bool fs_has_handles(const struct fs *fs)
{
    return fs->buffers_writes || fs->direct_io.is_forced || (fs->lock_release && !fs->from_replica);
}

/* submit.c: the lifecycle of a call */

/* Allocates a call for `req`. If there are too many calls, fails `req` with EAGAIN and returns NULL. */
struct fs_call *fs_call(struct kernel_request *req, fs_finish *finish, uint64_t id);
/* Sends the call's first request. Returns true if the call is waiting, and false if it has completed. The request's
 * memory is borrowed only until this function returns. */
bool fs_submit(struct fs_call *call, const struct kv_request *request);
/* Like fs_call and fs_submit, for a buffered change, which has no FUSE request. Returns NULL if memory runs out. */
struct fs_call *fs_call_buffered(struct fs *fs, fs_finish *finish, uint64_t id);
void fs_submit_buffered(struct fs_call *call, const struct kv_request *request);
/* Continues a call that has waited for buffered changes. Sends `request` if there is one and `error` is 0. Otherwise
 * runs call->finish with a reply that has only that error. */
void fs_resume(struct fs_call *call, const struct kv_request *request, int error);
/* Lets a signal end a waiting call. fs_submit does this itself. */
void fs_allow_interrupt(struct fs_call *call);
/* Returns whether the request waits for a reply from the store, other than the grant of a blocking lock. */
bool fs_awaits_store(const struct kernel_request *req);
/* Suspends the call until the notifier has sent all notifications. A finish function that calls this must return NULL.
 * On resuming, the call sends call->second if `sends_second` is true, and otherwise runs call->finish with an empty
 * reply. */
void fs_await_kernel(struct fs_call *call, bool sends_second);
/* Resumes the calls that wait for the notifier. Call it when the notifier has drained its queue or stopped. */
void fs_on_notified(struct fs *fs);
/* Like fs_await_kernel without `sends_second`, for a caller that holds an inode's lock. The notifier may be waiting for
 * a directory whose holder waits for that lock. So the call also resumes, with `is_aborted` set and no error, at
 * fs_on_notifier_stuck or after FS_GRACE_MS. */
void fs_await_kernel_briefly(struct fs_call *call);
void fs_on_notifier_stuck(struct fs *fs);
/* Fetches an inode's attributes for a getattr. With `has_deadline`, the request times out after FS_GRACE_MS. */
void fs_fetch_attr(struct kernel_request *req, uint64_t id, bool is_open_file, bool has_deadline);
/* Makes a waiting call fail with `code` unless its reply arrives within FS_GRACE_MS. */
void fs_set_deadline(struct fs_call *call, int code);

/* Runs an operation that has one request and no state, which is the usual case. */
void fs_run(struct kernel_request *req, fs_finish *finish, uint64_t id, const struct kv_request *request);

/* reply.c: FUSE replies, and the finish functions that only reply */

/* Returns the positive errno for a reply's error. A missing inode that was addressed by id yields ESTALE, which makes
 * the kernel resolve the path again (open_by_handle_at(2), NFS). */
int fs_errno(const struct fs_call *call, int error);

/* Replies to a successful write, copy or fallocate of `size` bytes, once the file's stale pages are gone.
 * `write_end` is as in struct attr_wait. */
void fs_reply_write(struct kernel_request *req, uint64_t id, size_t size, uint64_t write_end);
/* Replies with ENODATA to a getxattr of security.capability, once no worker may zero a page of the file. */
void fs_reply_no_capability(struct kernel_request *req, uint64_t id);
/* Sends the empty last page of a listing, once the stale pages of the directory are gone. */
void fs_reply_listing_end(struct kernel_request *req, uint64_t id);
/* Replies to a setattr. */
void fs_reply_setattr(struct kernel_request *req, const struct kv_attr *attr, bool leased, bool truncates);
/* Replies to a getattr with attributes from the mount's cache. */
void fs_reply_cached(struct kernel_request *req, bool is_open_file, const struct kv_attr *attr);
/* Replies to a getattr or a statx. */
void fs_reply_stat(struct kernel_request *req, const struct kv_attr *attr, double timeout_s);
/* Replies to a getattr of the root with its last known attributes, which the kernel may not cache. */
void fs_reply_last_known_root(struct kernel_request *req);
/* Returns whether the leases are valid, so that the mount's cache may be used. Checks the clock, because the leases
 * may have expired while kvfs was stopped or the host was suspended, before the loop has noticed. */
static inline bool fs_has_leases(const struct fs *fs)
{
    return fs->lease.is_held && cache_lease_is_valid(&fs->lease, clock_now_ms());
}
/* Returns the attributes with which a getattr can be served from the mount's cache, or NULL. */
static inline const struct kv_attr *fs_cached_attr(struct fs *fs, uint64_t id, bool is_open_file)
{
    const struct kv_attr *cached = fs_has_leases(fs) ? meta_cache_attr(&fs->meta_cache, id) : NULL;
    return cached && is_open_file && fence_forbids_caching(fs, id) ? NULL : cached;
}
static inline bool fs_has_no_xattrs(struct fs *fs, uint64_t id)
{
    return fs_has_leases(fs) && meta_cache_has_no_xattrs(&fs->meta_cache, id);
}
/* Returns whether the inode, or the name that the call looks up, may have been recalled since the request was sent. */
bool fs_is_overtaken(const struct fs_call *call, uint64_t id);
/* Returns whether the kernel may cache this call's reply about the inode `id`, which is 0 for an absent name. */
bool fs_may_cache(const struct fs_call *call, uint64_t id, bool leased);
/* Returns whether a later change would cause a recall of these attributes, which are from the call's reply. */
bool fs_is_leased(const struct fs_call *call, const struct kv_attr *attr);
/* Records attributes that the mount has fetched for itself, and returns them with the buffered changes applied. */
struct kv_attr fs_record_attr(const struct fs_call *call, const struct kv_attr *stored);
/* Increments the inode's lookup count and fills *ret_entry for the reply. Returns -ENOMEM on failure. */
int fs_entry(struct fs_call *call, const struct kv_attr *attr, struct kernel_entry *ret_entry);
/* Decrements the lookup count, after a FORGET or when a reply did not reach the kernel. */
void fs_forget(struct fs *fs, uint64_t id, uint64_t lookups);
/* Records that the store holds an unlinked inode for this mount, because the kernel may have it open. The hold is
 * released when the kernel forgets the inode. */
void fs_hold(struct fs *fs, uint64_t id);
/* Returns whether the mount tracks dentries. Only with a server can dentries stay cached without a recall, and only a
 * primary holds inodes for a mount. */
static inline bool fs_records_dentries(const struct fs *fs) { return fs->recalls && !fs->from_replica; }
/* A mount of a replica also records dentries while it is traced, because the trace has no other source of paths. */
static inline bool fs_records_names(const struct fs *fs)
{
    return fs_records_dentries(fs) || (fs->from_replica && fs->trace.reader_count);
}
/* Records that the kernel has this name for inode `id`, or as a negative dentry if `id` is 0. */
void fs_record_name(struct fs *fs, uint64_t dir, struct bytes name, uint64_t id);
void fs_record_dentry(struct fs *fs, const struct fs_dentry *dentry, uint64_t id);
/* Call this when the kernel is about to cache a recorded negative dentry. Returns its timeout in seconds. */
double fs_cache_negative(struct fs *fs, const struct fs_dentry *dentry);
/* Invalidates the dentries that pin an unlinked inode, so that the kernel forgets it as soon as no program uses it.
 * Returns false if there are none. */
bool fs_unpin(struct fs *fs, uint64_t id);
/* Returns whether the kernel has the inode, or is about to create it from a reply. */
static inline bool fs_kernel_has_inode(const struct fs *fs, uint64_t id)
{
    return id == FUSE_ROOT_ID || lookup_counts_get(&fs->inodes, id);
}
/* Returns whether the file has a handle. A mapping keeps its handle. */
static inline bool fs_is_open(const struct fs *fs, uint64_t id) { return open_files_find_inode(&fs->open_files, id); }

fs_finish finish_none;  /* replies with only the error code, or 0 for success */
fs_finish finish_data;  /* replies with the data of a read or an error */
fs_finish finish_entry; /* replies with an entry or an error */
fs_finish finish_attr;  /* replies with attributes or an error */

/* write_result.c: the results of writes */

/* Invalidates the data of a failed write, which the kernel put into its page cache before sending it. A size of 0 means
 * the rest of the file. */
void fs_drop_unwritten(struct fs *fs, uint64_t id, uint64_t offset, uint64_t size);
/* Records the reply to a request that has written data to the inode `call->id`. `end` is as in struct inode_event. */
void fs_record_write(const struct fs_call *call, const struct kv_reply *reply, uint64_t end);
/* Likewise for a successful append that has not ended where the kernel assumes. */
void fs_record_moved_append(const struct fs_call *call, const struct kv_reply *reply);

#endif
