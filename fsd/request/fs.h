/* The mounted file system while it runs: its state, and how one request of the kernel becomes one or more requests to
 * the store.
 *
 * Every operation (ops_*.c) fills a struct kv_request from its arguments and gives it to fs_submit with a finish
 * function, which turns the store's reply into FUSE's:
 *
 *   kernel -> op_X -> fs_submit -> backend -+-> finish_X -> fuse_reply_*      the embedded store answers at once
 *                                           |        \-> the next request     (a few operations take two)
 *                                           +-> ... later: on_reply -> finish_X
 *
 * A request that is answered at once takes the same way as one that waits; but only one that waits can be interrupted.
 * Calls come from a free list, so an operation allocates nothing.
 *
 * INTERRUPTS. At any signal the kernel asks us to end a request that waits, but only once, and does not say which
 * signal it was. On a local file system unlink(2) and fsync(2) know no EINTR, and few programs expect it: a program
 * with a timer, children or Go's runtime would fail whenever a disk is slow, and a database gives up. So a call goes on
 * unless a signal is to end its program (signals.h). That is checked every FS_GRACE_MS, and while the server is away
 * also at once.
 *
 * SERVER AWAY. Requests wait in the backend, but the attributes of the mount point are always answered: if the server
 * does not say them within FS_GRACE_MS, the last known ones. So stat(2) of the mount point and umount(8) never hang.
 */
#ifndef KV_FSD_REQUEST_FS_H
#define KV_FSD_REQUEST_FS_H

#include "fsd/cache/attr.h"
#include "fsd/cache/dentries.h"
#include "fsd/cache/inuse_replies.h"
#include "fsd/cache/lookup_counts.h"
#include "fsd/cache/meta_cache.h"
#include "fsd/cache/notifier.h"
#include "fsd/cache/releases.h"
#include "fsd/host/kernel.h"
#include "fsd/locks/lock_calls.h"
#include "fsd/request/attr_barrier.h"
#include "fsd/request/busy_poll.h"
#include "fsd/request/control_files.h"
#include "fsd/request/fence.h"
#include "kvcore/base/buf.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/backend.h"

#ifndef FUSE_USE_VERSION
#define FUSE_USE_VERSION 312
#endif
#include <fuse_lowlevel.h>
#include <uv.h>

enum {
    FS_GRACE_MS = 1000,
    FS_REPLICA_CACHE_MS = 1000,  /* how long the kernel keeps what a replica has said */
    FS_NEGATIVE_CACHE_MS = 1000, /* the timeout of a negative dentry whose record is not retained (dentries.h) */
    FS_CALLS_MAX = 65536,        /* requests of the kernel that wait for the store; past that they fail with EAGAIN */
};

struct lock_release;
struct device;
struct recalls;
struct fs_call;

/* Replies to call->req and returns NULL, or returns the next request to the store for the same operation. */
typedef const struct kv_request *fs_finish(struct fs_call *call, const struct kv_reply *reply);

/* What a getattr of the kernel asks for. */
struct fs_getattr_args {
    bool wants_btime;  /* see fs.wants_btime */
    bool is_open_file; /* the kernel asks about an open file */
    bool is_retry;     /* the server was asked once more (attr_barrier.h) */
};

/* A dentry that an operation names. The name is a copy, since the kernel's message is gone when the reply arrives. */
struct fs_dentry {
    uint64_t dir; /* 0: the operation names none, or this mount records no dentries */
    uint64_t id;  /* rename: the inode that the kernel has under this name */
    uint8_t name_len;
    char name[NAME_BYTES_MAX];
};

/* One request of the kernel under way. */
struct fs_call {
    struct kv_call call; /* first: what the backend hands back */
    struct fs *fs;
    fuse_req_t req;
    fs_finish *finish;
    uint64_t id;           /* the node that the operation names by id; 0: it names one by name */
    uint64_t offset;       /* readdir: the position; write: the offset that the kernel sent */
    size_t size;           /* of the buffer to fill, or the bytes written */
    uint64_t recall_count; /* fs.recall_count when the store was asked */
    struct meta_cache_request sent;
    bool may_return_inode; /* the answer may tell of a node; counted in `era` (struct inuse_replies) */
    unsigned generation;
    struct fs_getattr_args getattr;
    int flags;                /* create: open(2)'s; rename: renameat2(2)'s; readdir: whether with attributes */
    bool waits;               /* waits for a lock, for any time; a signal withdraws the request at once */
    bool awaits_kernel;       /* waits for the notifier, not the store: see fs_await_kernel */
    bool is_aborted;          /* ended without an answer: the store may still carry it out */
    struct kv_request second; /* what an operation of two steps asks for next */
    bool sends_second;        /* after awaits_kernel: send `second`; false: only answer the kernel */
    struct buf second_bytes;  /* bytes that `second` borrows; the kernel's message is gone by then */
    struct fence_call fence;  /* the request that was sent under a lock */
    struct lock_call lock;    /* of a lock request */
    fs_finish *saved_finish;  /* see caller_add_conditions */
    int end_code;             /* the error that ends the call at its deadline */
    int64_t deadline_ms;
    struct fs_call *next, *previous; /* in the list of deadlines, or (next) in the free list */
    struct fs_call *next_awaiting;
    struct fs_dentry dentry, target; /* as `node` and `target` of the first request */
};

/* Lists a directory of the daemon's own accord, for struct known. */
struct fs_lister {
    struct kv_call call; /* first */
    struct fs *fs;
    struct meta_cache_request sent;
    bool in_flight;
};

struct fs {
    struct backend *backend;      /* borrowed */
    struct fuse_session *session; /* set by the device that serves this file system */
    struct device *device;
    char mountpoint[4096];
    char device_number[32];    /* of the file system, "0:39"; empty: unknown */
    struct notifier *notifier; /* borrowed; NULL: the kernel is told nothing, and may show old data for a while */
    bool leased;         /* the kernel may keep answers that the server marks as leased, until they are recalled */
    bool caches_entries; /* the kernel may keep directory entries as well (recalls.h) */
    /* The store is read from a replica, which is a little behind and recalls nothing. So the kernel keeps each answer
     * for a moment and no longer. */
    bool from_replica;
    struct kernel_features kernel;
    bool no_negative_dentries; /* the kernel may not keep that a name is missing (kernel.h) */
    bool has_stale_pages;      /* nor any attributes now: a recall was acknowledged before its pages were dropped */
    struct bytes subdir;       /* the key of the directory that is mounted; empty: all of the store (subdir.h) */
    bool submounts;            /* others may be mounted inside; then no entries are kept (recalls.h) */
    int64_t lease_end_ms;      /* when the leases end, a time of clock_mono_ms */
    uint64_t recall_count; /* recalls so far, and leases lost or got: no answer is kept if one came since its request */
    struct lock_release *lock_release; /* ends locks; NULL: the kernel keeps the locks, for this host alone */
    struct recalls *recalls;           /* for the stats; NULL: an embedded store */
    struct meta_cache meta_cache;      /* what can be answered without asking the server */
    struct fs_lister lister;
    struct kv_request request; /* room for a request that gets more options before it is sent */
    struct attr_view view;
    bool syncs_writes; /* mount options sync and dirsync: changes are answered when they are on disk */
    struct control_files control;
    struct busy_poll busy;
    bool wants_btime;          /* the request being run is a getattr that wants the time of birth too (statx.h) */
    bool drops_setid;          /* the request being run takes set-id bits off a file that has them (kernel.h) */
    uint64_t setid_pending_id; /* a node whose set-id bits the next write to it has to take off (ops_inode.c) */
    bool is_tmpfile;           /* the request being run creates a file without a name (O_TMPFILE) */
    struct lookup_counts inodes;
    struct dentries dentries;
    int64_t negatives_expire_ms; /* when the last FS_NEGATIVE_CACHE_MS ends, a time of clock_mono_ms */
    struct attr_barrier barrier; /* of a server */
    struct releases releases;
    struct inuse_replies inuse;
    struct kv_attr root; /* the root's attributes, as last known */
    struct buf scratch;  /* listings and xattr names */
    struct buf groups;   /* the groups of the last asker (caller.h) */
    struct fs_call *free_calls;
    size_t call_count;                           /* calls allocated so far; each is under way or in the free list */
    struct fs_call *first, *last;                /* the calls with a deadline, the earliest first */
    struct fs_call *awaiting;                    /* calls that wait for the notifier */
    unsigned direct_waiting, direct_waiting_max; /* how many of those are direct writes (direct_io.h) */
    uv_timer_t timer;                            /* runs until the first deadline */
};

/* Borrows the backend. libuv's error. */
int fs_init(struct fs *fs, uv_loop_t *loop, struct backend *backend, const struct attr_view *view);

/* No call may be under way any more (the backend was closed). The loop must run once more afterwards. */
void fs_close(struct fs *fs);

/* Call it after a batch of requests from the kernel: sends the releases that have gathered. */
void fs_end_batch(struct fs *fs);

static inline struct fs *fs_of(fuse_req_t req) { return fuse_req_userdata(req); }

/* submit.c */

/* Takes a call for `req`. NULL: there are too many, and `req` was answered with an error. */
struct fs_call *fs_call(fuse_req_t req, fs_finish *finish);
/* Sends the call's first request. True: the call waits for the store. The request's bytes are borrowed only until this
 * returns. */
bool fs_submit(struct fs_call *call, const struct kv_request *request);
/* For a finish function, which then returns NULL: the call goes on when the notifier has told the kernel everything.
 * With `asks` it then sends call->second; without, it calls call->finish with an empty reply. */
void fs_await_kernel(struct fs_call *call, bool sends_second);
/* The notifier has told the kernel everything, or ends. */
void fs_on_notified(struct fs *fs);
/* Asks for a node's attributes on behalf of a getattr. `soon`: it fails if the server does not answer soon. */
void fs_fetch_attr(fuse_req_t req, uint64_t id, const struct fs_getattr_args *getattr, bool has_deadline);
/* Ends a call that waits with `code`, unless it is answered within FS_GRACE_MS. */
void fs_set_deadline(struct fs_call *call, int code);

/* The usual case: an operation with one request and no state. `id`: see struct fs_call. */
void fs_run(fuse_req_t req, fs_finish *finish, uint64_t id, const struct kv_request *request);

/* reply.c: answers to the kernel, and the finish functions that only answer */

/* The positive errno for a reply's error. ESTALE for a node that was asked for by id and does not exist: the kernel
 * then looks the path up again (open_by_handle_at(2), NFS). */
int fs_errno(const struct fs_call *call, int error);

/* Answers with an entry, and counts the kernel's lookup; or with an error. */
void fs_reply_entry(struct fs_call *call, const struct kv_attr *attr);
void fs_reply_attr(struct fs_call *call, const struct kv_attr *attr);
/* Answers a getattr from `known`, without asking the server. */
void fs_reply_cached(fuse_req_t req, const struct fs_getattr_args *getattr, const struct kv_attr *attr);
/* Answers a getattr, with the time of birth if the kernel asked for it. */
void fs_reply_stat(fuse_req_t req, bool wants_btime, const struct kv_attr *attr, double timeout_s);
/* Replies to a getattr of the root with its last known attributes, which the kernel may not cache. */
void fs_reply_last_known_root(fuse_req_t req, bool wants_btime);
/* May `known` be used? The leases may have run out while kvfs was stopped or the machine slept, and the loop may not
 * have noticed yet. */
static inline bool fs_has_leases(const struct fs *fs) { return fs->leased && clock_now_ms() < fs->lease_end_ms; }
/* May the kernel keep what this answer says? */
bool fs_may_cache(const struct fs_call *call, bool leased);
/* Counts the kernel's lookup and fills *ret_entry for the answer. -ENOMEM. */
int fs_entry(struct fs_call *call, const struct kv_attr *attr, struct fuse_entry_param *ret_entry);
/* Takes lookups back: the kernel has forgotten the inode, or did not get our answer. */
void fs_forget(struct fs *fs, uint64_t id, uint64_t lookups);
/* The store holds this node for us, since it has lost its last name and the kernel may have it open. The hold ends when
 * the kernel has forgotten the node. */
void fs_hold(struct fs *fs, uint64_t id);
/* Only a server leaves dentries in the kernel without a recall, and only a primary holds inodes for a mount. */
static inline bool fs_records_dentries(const struct fs *fs) { return fs->recalls && !fs->from_replica; }
/* Records that the kernel has this name for inode `id`, or as a negative dentry (0). */
void fs_record_name(struct fs *fs, uint64_t dir, struct bytes name, uint64_t id);
void fs_record_dentry(struct fs *fs, const struct fs_dentry *dentry, uint64_t id);
/* The kernel is about to cache a recorded negative dentry. Returns its timeout in seconds. */
double fs_cache_negative(struct fs *fs, const struct fs_dentry *dentry);
/* Invalidates the dentries that pin an unlinked inode, so that the kernel forgets it as soon as no program uses it.
 * False: there are none. */
bool fs_unpin(struct fs *fs, uint64_t id);
/* Does the kernel know the inode, or is it about to make it from an answer of ours? */
static inline bool fs_kernel_has_inode(const struct fs *fs, uint64_t id)
{
    return id == FUSE_ROOT_ID || lookup_counts_get(&fs->inodes, id);
}

fs_finish finish_none;  /* answers with the error, which is 0 for success */
fs_finish finish_entry; /* answers with an entry or an error */
fs_finish finish_attr;  /* answers with attributes or an error */

#endif
