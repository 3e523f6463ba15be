/* The file system of a mount of Redis, and the calls that execute its FUSE requests.
 *
 * A call is a chain of steps. Each step either ends the call, or starts something to wait for and names the next step:
 *
 *   op_X -> mount_call_begin -> [mount_call_lock] -> mount_call_send or _lookup -> step -> ... -> mount_call_reply
 *
 * A function that takes a step ends the call itself if it fails, so the caller must not use the call afterwards.
 *
 * A waiting call fails with EINTR if a signal is about to terminate its process, as on the mount of a kvfs store. On a
 * soft mount it also fails when one step has waited for the timeout.
 */
#ifndef KV_FSD_REDIS_FS_H
#define KV_FSD_REDIS_FS_H

#include "fsd/cache/attr.h"
#include "fsd/fuse/kernel_reply.h"
#include "fsd/redis/contents.h"
#include "fsd/redis/history.h"
#include "fsd/redis/inodes.h"
#include "fsd/redis/program.h"
#include "fsd/redis/redis_index.h"
#include "kvcore/locks/locks.h"

#include <sys/statvfs.h>

enum {
    REDIS_FS_GRACE_MS = 1000,   /* how long a call waits before a signal ends it, and statfs before it gives up */
    REDIS_FS_CALLS_MAX = 65536, /* further calls fail with EAGAIN */
    REDIS_FS_LOCAL_MAX = 65536, /* local inodes (inodes.h), beyond which mkdir fails with ENOSPC */
    REDIS_FS_WALKS = 1024,
    REDIS_FS_RETAINED_INODES = 1024,
    REDIS_FS_UNKNOWN_BYTES = 4096,   /* the size of a key that cannot be read; cleanup tools would delete it for 0 */
    REDIS_FS_SAVED_FILES_MAX = 1024, /* values that are saved after a failed store */
    REDIS_FS_SAVED_BYTES_MAX = 1 << 30,
};
#define REDIS_FS_OPEN_BYTES_MAX (2ull << 30) /* the contents of all open files and directories */

/* The last request of a thread, if that was a successful LOOKUP. See ops_lookup.c. */
struct redis_walk {
    pid_t thread;
    const struct redis_inode *inode; /* only compared, because it may have been freed */
    uint64_t checked_ms;             /* when the walk last heard from the server */
    uint64_t unopened_ino;           /* the alias from the last LOOKUP, until the thread opens it */
};

/* A node id of the kernel. See aliases.c. */
struct redis_alias {
    struct redis_inode *inode;
    uint64_t lookups;
    LIST_ENTRY(redis_alias) link;
};

/* An open file or directory. */
struct redis_file {
    struct redis_inode *inode;
    struct redis_file *next;       /* of the same inode */
    struct redis_file *next_open;  /* of the mount */
    struct redis_file **open_link; /* the pointer to this file in that list */
    struct contents *value;        /* NULL for a descriptor that only appends */
    int64_t changed_ns;
    uint64_t ino;           /* its alias, or 0 after the last close */
    int flags;              /* of open(2) */
    pid_t thread, process;  /* that opened it; `process` is known only for a writer that is visible in /proc */
    struct buf lock_owners; /* of the record locks that were requested through it, as uint64_t */
    uint64_t edits;         /* counts modifications of `value` */
    int error;              /* why the last store failed, or the listing is incomplete */
    int write_error;        /* a write has failed, so `value` is incomplete and must not replace the key */
    bool sends_appends;     /* each write is sent at once */
    bool is_dirty;          /* `value` has yet to be stored */
    bool is_new;      /* the only modification is the creation, so storing must not overwrite another client's key */
    bool is_written;  /* there was a write or truncate since the last store */
    bool is_flushed;  /* a descriptor was closed since the last modification */
    bool is_released; /* the last descriptor was closed */
    bool is_closed_by_opener; /* `process` has closed its last descriptor */
    struct {
        uint64_t first_closer, writer; /* lock owners, which identify a process */
        bool is_shared;                /* closed before the first write, or written by two processes */
        bool is_inspected;             /* there was an fstat(2), or the open was exclusive */
    } hidden;                          /* used if `process` is unknown (ops_file.c) */
    struct {
        uint64_t cursor;        /* of HSCAN */
        uint64_t fields, bytes; /* that HSCAN has returned, with their values */
        struct hash_set *names;
        bool is_started, is_complete;
    } listing; /* for a directory, `value` has the buffered entries (ops_dir.c) */
};

struct redis_fs {
    uv_loop_t *loop;
    struct redis_client *client; /* borrowed */
    struct redis_index *index;   /* borrowed */
    struct key_view view;
    struct attr_view owner;    /* uid and gid are always set */
    uint64_t timeout_ms;       /* 0 for a hard mount */
    bool is_checked_by_kernel; /* mounted with default_permissions */
    struct redis_inodes inodes;
    LIST_HEAD(, redis_alias) aliases;
    struct redis_history history;
    struct redis_inode *retained[REDIS_FS_RETAINED_INODES];
    uint64_t retained_count;
    struct locks locks;
    struct locker locker;
    uint64_t hpttl_retry_ms; /* until then, the server is taken to have no expiry of fields */
    struct contents_budget budget;
    struct redis_file *files;
    struct mount_call *calls, *runnable;
    size_t call_count;
    bool is_resuming;
    uv_timer_t timer; /* checks the waiting calls */
    struct redis_walk walks[REDIS_FS_WALKS];
    size_t saved_files, saved_bytes;
    struct statvfs statfs; /* the last known usage */
};

typedef void redis_step(struct mount_call *call);
/* `replies` has one reply for each command. */
typedef void redis_reply_step(struct mount_call *call, const struct redis_reply *replies);
typedef void redis_index_step(struct mount_call *call, const struct redis_index_result *result);

/* Where a file is stored. */
struct redis_location {
    struct buf path; /* of the key, for the index */
    struct buf key, field;
    bool has_key;  /* false for the root, and for a path that no key maps to */
    bool is_field; /* the path is inside a hash */
    bool has_field;
};

struct mount_call {
    struct redis_fs *fs;
    struct kernel_request *req; /* NULL for a store after the last close, and see `must_finish` */
    uint64_t ino;               /* the alias that the request names */
    pid_t thread;
    struct redis_program program; /* see mount_call_program */
    bool has_program;
    bool must_finish;       /* after a signal or timeout, the request fails and the call continues without it */
    struct redis_walk walk; /* the thread's previous request; its inode is NULL if that was no LOOKUP */
    struct mount_call *next, *previous;
    uint64_t started_ms, deadline_ms; /* on uv_now; 0 means no deadline */
    /* If set, replaces the error reply when the call fails. Must end the call. */
    void (*on_failure)(struct mount_call *call, int error, const char *message);

    /* What the call waits for. A request and a query may be pending together. */
    struct redis_pending *pending;
    redis_reply_step *on_reply;
    bool is_idempotent;
    struct redis_index_query *query;
    redis_index_step *on_result;
    struct redis_inode *awaited, *locked[2];
    struct mount_call *next_waiter;
    redis_step *on_locked;
    struct lock_wait lock_wait;

    /* Arguments and intermediate results. The call has a reference to each inode. */
    struct redis_inode *inode, *parent, *target, *target_parent;
    struct redis_inode *kept;      /* `parent` or its hash, if it is local only until the call ends */
    char name[NAME_BYTES_MAX + 1]; /* for rename, the new name */
    struct redis_location at, to;
    struct redis_attr attr;
    struct redis_file *file;
    struct contents *value; /* owned */
    struct kernel_file info;
    uint64_t size, offset, number;
    int64_t ttl_ms;
    int64_t result;                /* of mount_call_write */
    struct redis_expiry inherited; /* of the file that a new file or a rename replaces */
    unsigned flags;
    redis_step *then; /* the step after a chain that several operations share */
    bool is_missing;  /* a read has found no key or field */
    bool has_size;    /* attr.size is that of a string */
    struct {
        char cursor[48];
        uint64_t count, limit; /* elements: read so far, and requested last */
        bool is_sample, is_complete;
        struct hash_set *members;
    } page;
    struct {
        struct redis_file *file;
        uint64_t edits;
        unsigned creations; /* attempts to create a missing key with its time to live */
        redis_step *then;
    } store;
    struct {
        int64_t ttl_ms;      /* the reply to PTTL, or for a field to HPTTL */
        size_t index, count; /* of the commands */
        bool has_hpttl;
        bool has_px;                     /* the write itself gives a new key its time to live */
        const struct redis_location *at; /* of the key whose expiry is being restored */
        int64_t restored_ms;
        void (*on_failure)(struct mount_call *call, int error, const char *message); /* after the restore */
        redis_reply_step *on_reply;
        redis_step *then;
    } expiry;
    struct {
        struct redis_location temporary;
        struct buf newer;   /* the value that another client has written to the field during the rename */
        bool may_be_undone; /* the server of the source must then have room too */
        int error;          /* that the rollback will report */
        void (*on_failure)(struct mount_call *call, int error, const char *message); /* after the rollback */
        redis_step *then;
    } rename;
    struct {
        struct buf from, to; /* the paths of the directory */
        size_t next;         /* an offset in `value`, which lists the names below it */
    } move;
    struct {
        size_t primaries;
        uint64_t total_bytes, free_bytes;
    } usage;
};

/* Set the members up to `is_checked_by_kernel` first. */
void redis_fs_init(struct redis_fs *fs);
/* Fails all calls. Call it before the index and the client are freed, and run the loop afterwards. */
void redis_fs_close(struct redis_fs *fs);

static inline struct redis_fs *redis_fs_of(struct kernel_request *req) { return req->conn->fs; }
struct redis_inode *redis_fs_inode(struct redis_fs *fs, uint64_t ino);
static inline struct redis_walk *redis_fs_walk(struct redis_fs *fs, pid_t thread)
{
    return &fs->walks[(unsigned)thread % REDIS_FS_WALKS];
}
/* Keeps the inode until REDIS_FS_RETAINED_INODES others were retained, because the kernel may forget it between the
 * system calls of one program. */
void redis_fs_retain(struct redis_fs *fs, struct redis_inode *inode);
struct stat redis_fs_stat(const struct redis_fs *fs, const struct redis_inode *inode, const struct redis_attr *attr);

/* Finds the key and field of a name in `inode`, or of `inode` itself if `name` is empty. Returns -ENAMETOOLONG or
 * -ENOMEM on failure, or -EINVAL if the rename of a directory has given a file or hash a path that is not a key. */
int redis_fs_locate(const struct redis_fs *fs, struct redis_inode *inode, const char *name, struct redis_location *at);
void redis_location_close(struct redis_location *at);

/* The key and field, for a message. */
struct redis_description {
    char text[1024];
};
struct redis_description redis_location_describe(const struct redis_location *at);

/* Starts a call with call->inode set to `ino`, if the caller has the permissions in `access` (R_OK, W_OK, X_OK) for it.
 * Otherwise replies with an error and returns NULL. */
struct mount_call *mount_call_begin(struct kernel_request *req, uint64_t ino, int access);
/* The same for a name in a directory. Sets call->parent, call->name and call->at, and call->inode if there is one. */
struct mount_call *mount_call_begin_name(struct kernel_request *req, uint64_t parent, const char *name, int access);
/* Starts a call without a FUSE request. Returns NULL if out of memory. */
struct mount_call *mount_call_new(struct redis_fs *fs, struct redis_inode *inode);
bool mount_call_may_access(const struct mount_call *call, const struct redis_inode *inode, int access);
struct redis_program mount_call_program(struct mount_call *call);
/* Sets call->value to a copy of the data. Returns false if the call has failed. */
bool mount_call_set_value(struct mount_call *call, struct bytes data);

/* Ends a call whose reply has been sent. */
void mount_call_end(struct mount_call *call);
/* Replies with 0 or a negative error, and ends the call. */
void mount_call_reply(struct mount_call *call, int error);
void mount_call_succeed(struct mount_call *call);
/* Ends the call through call->on_failure, if set. `message` may be NULL. */
void mount_call_fail(struct mount_call *call, int error, const char *message);
/* Returns whether the reply is of this type. Otherwise fails the call. */
bool mount_call_expect(struct mount_call *call, const struct redis_reply *reply, enum resp_type type);

/* Waits until the call has the inode's lock, which it keeps until it ends. The lock orders the commands that modify
 * one file, and keeps its key from changing. A NULL inode needs no lock. Updates call->at.
 * The call also waits while another has the lock of a directory above the inode. */
void mount_call_lock(struct mount_call *call, struct redis_inode *inode, redis_step *next);

enum redis_send_flags {
    REDIS_SEND_ONCE = 1,   /* for writes: a repetition could undo another client's later write */
    REDIS_SEND_ATOMIC = 2, /* in MULTI and EXEC */
};

/* Sends commands, the first of which has a key as its first argument. Returns false if the call has ended. */
bool mount_call_send_all(struct mount_call *call, const struct redis_args *commands, size_t count, unsigned flags,
                         redis_reply_step *next);
bool mount_call_send(struct mount_call *call, struct redis_args command, unsigned flags, redis_reply_step *next);
bool mount_call_submit(struct mount_call *call, const struct redis_request *request, redis_reply_step *next);

/* Query the index for at->path. `next` runs only on success. */
void mount_call_lookup(struct mount_call *call, const struct redis_location *at, redis_index_step *next);
void mount_call_list(struct mount_call *call, uint64_t after, size_t max, redis_index_step *next);

/* An integer in decimal, as an argument of a command. */
struct redis_number {
    char text[24];
};
struct redis_number redis_number(int64_t number);

#endif
