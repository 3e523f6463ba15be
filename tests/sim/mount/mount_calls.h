/* The calls that the programs of a mount simulation make. Each checks its result against the store's history. */
#ifndef KV_TESTS_SIM_MOUNT_MOUNT_CALLS_H
#define KV_TESTS_SIM_MOUNT_MOUNT_CALLS_H

#include "tests/sim/mount/mount_history.h"

enum call {
    CALL_REOPEN,
    CALL_STAT,
    CALL_ACCESS,
    CALL_READ,
    CALL_SCAN, /* reads the file from its start, in several calls */
    CALL_SEEK,
    CALL_MAP,
    CALL_STAT_DIR,
    CALL_LIST,
    CALL_LIST_PART,
    CALL_RECLAIM,
    CALL_CUT,
    /* The remaining calls change the store. */
    CALL_OVERWRITE,
    CALL_REWRITE, /* overwrites, and restores the mtime */
    CALL_WRITE,
    CALL_APPEND,
    CALL_TRUNCATE,
    CALL_SET,
    CALL_CHMOD,
    CALL_UTIMES,
    CALL_UTIMES_DIR,
    CALL_CREATE,
    CALL_UNLINK,
    CALL_LINK,
    CALL_RENAME,
    CALL_LOCKED_WRITE,
    CALLS,
    CALL_FIRST_CHANGE = CALL_OVERWRITE,
};

/* A thread on a mount, or a key client. */
struct program {
    struct host *host;
    unsigned names;                                   /* it uses this many of past_paths */
    unsigned size_max;                                /* in cells; only appends exceed it */
    bool is_quiescent;                                /* all other programs and the mounts are idle */
    bool opens_read_only;                             /* `file` is read-only, and changes use `written` */
    struct vfs_file *file, *written, *appended, *dir; /* NULL until their first use */
    uint64_t valid_tick; /* the last time at which a read of `file` could start and pass its check, or 0 */
};

/* Creates the directories, and a file in each, through a key client. */
void calls_populate(struct program *program);
void calls_run(struct program *program, enum call call);
/* Returns whether every close has succeeded. */
bool calls_close_files(struct program *program);
/* Checks what the program's next call would get from the kernel's caches alone. */
void calls_check_caches(struct program *program);

#endif
