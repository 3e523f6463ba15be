/* The specification of the simulated cluster: to its clients it must look like one naive store with a few fixed paths.
 * This module does no I/O.
 *
 * Each call is recorded with its start time, end time and result. Afterwards, cluster_model_check searches for an order
 * of all calls that respects these times and explains every result (linearizability; Wing and Gong, 1993). The model
 * does not predict ids, versions and timestamps. It takes them from the first reply that contains them, and expects the
 * same values until the file changes.
 */
#ifndef KV_TESTS_SIM_CLUSTER_CLUSTER_MODEL_H
#define KV_TESTS_SIM_CLUSTER_CLUSTER_MODEL_H

#include <stddef.h>
#include <stdint.h>

/* The paths that files can have: in the base, in each directory, and deep below each directory. */
enum { TOP_PATHS = 6, DIRS = 3, DEEP_PATH = TOP_PATHS + DIRS, PATHS = DEEP_PATH + DIRS, COUNTERS = 3, CELLS = 4 };

/* The ranges of a file that calls write. Each is a hole, or is filled with one repeated number. */
static const struct cell {
    uint64_t offset, length;
} cells[CELLS] = {{0, 8}, {4096, 8}, {60000, 80000}, {1ull << 33, 8}};

#define CALL_LIST(X)                                                                                                   \
    X(SET, 12)     /* replace the file with `number` in cell 0 */                                                      \
    X(WRITE, 6)    /* write `number` to `cell` */                                                                      \
    X(READ, 12)    /* read `cell` */                                                                                   \
    X(TRUNCATE, 1) /* truncate after `cell` */                                                                         \
    X(COPY, 2)     /* copy `cell` to the same cell of `other` */                                                       \
    X(CHMOD, 1)    /* to `number` */                                                                                   \
    X(SETXATTR, 2) /* to `number` */                                                                                   \
    X(GETXATTR, 2)                                                                                                     \
    X(EXPIRE, 1)          /* `number` identifies this expiry */                                                        \
    X(EXPIRED, 0)         /* not a call: expiry `number` takes effect */                                               \
    X(EVICTED, 0)         /* not a call: the file `id` at `path` is evicted */                                         \
    X(EVICTED_PARENT, 0)  /* the same for dN/s/t, with its contents */                                                 \
    X(EVICTED_SUBTREE, 0) /* the same for an empty dN/s */                                                             \
    X(EVICTED_ENTRY, 0)   /* the same for a dN/s with its contents */                                                  \
    X(UNLINK, 3)                                                                                                       \
    X(RENAME, 12)   /* to `other` */                                                                                   \
    X(NOREPLACE, 2) /* rename, if `other` does not exist */                                                            \
    X(LINK, 1)      /* link as `other` */                                                                              \
    X(PUBLISH, 2)   /* tmpfile, then link */                                                                           \
    X(MOVE_DIR, 8)  /* rename the directory dN/s above a deep path; with NOREPLACE if `cell` is odd */                 \
    X(EXCHANGE, 2)  /* swap the directories above two deep paths */                                                    \
    X(MKDIR, 1)     /* a sibling of the path */                                                                        \
    X(RMDIR, 1)                                                                                                        \
    X(PRUNE, 4)   /* remove the parent dN/s/t of a deep path, so that dN/s can be replaced */                          \
    X(INCR, 4)    /* increment counter number `path` */                                                                \
    X(COUNTER, 0) /* read counter number `path` */                                                                     \
    X(STAT, 12)                                                                                                        \
    X(FIND, 4) /* stat by `id` */                                                                                      \
    X(LIST, 1) /* list the base; recorded as one EXISTS for each of its paths */                                       \
    X(EXISTS, 0)                                                                                                       \
    X(LOCK, 8) /* lock `id`; locks are checked outside the model */                                                    \
    X(UNLOCK, 0)                                                                                                       \
    X(MSET, 3)     /* recorded as a SET of `path` and one of `other`, whose versions are unknown */                    \
    X(MGET, 2)     /* recorded as one COUNTER for each counter */                                                      \
    X(CHURN, 12)   /* any write in subtrees outside the model; only their migration is checked */                      \
    X(DIR_STAT, 5) /* this call and the following ones are about a directory, and are checked outside the model */     \
    X(DIR_LIST, 2)                                                                                                     \
    X(DIR_CHMOD, 2)                                                                                                    \
    X(DIR_SETXATTR, 1)                                                                                                 \
    X(DIR_GETXATTR, 1)

enum call_kind {
#define X(symbol, weight) CALL_##symbol,
    CALL_LIST(X)
#undef X
        CALL_KINDS
};

/* CALL_DENIED: permission denied. CALL_UNCERTAIN: the session or the shard was lost before the reply. */
enum call_outcome { CALL_DONE, CALL_FAILED, CALL_EXDEV, CALL_UNCERTAIN, CALL_DENIED };

/* The result of `stat`. */
struct stat_result {
    uint64_t id, version, size;
    uint64_t times; /* a hash of all timestamps; never 0 */
    uint32_t mode, nlink;
    bool expires;
};

struct call {
    enum call_kind kind;
    unsigned client, path, other, cell;
    uint64_t number, id;
    int64_t started_ms, ended_ms;
    unsigned hidden, read_only; /* bit sets of the paths that the user cannot see, or can only read */
    bool overlaps_migration;    /* a migration was in progress during the call */
    enum call_outcome outcome;
    uint64_t result; /* a cell's number (UINT64_MAX beyond the end of the file), a counter, an xattr or a version */
    struct stat_result stat;
};

const char *call_name(enum call_kind kind);

/* Sorts the calls. Returns NULL if the history is linearizable, otherwise the first call that no order explains. */
const struct call *cluster_model_check(struct call *calls, size_t count);

#endif
