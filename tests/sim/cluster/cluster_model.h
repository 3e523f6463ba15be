/* What a simulated cluster has to look like to its clients: one naive store, with a few fixed names. Pure.
 *
 * Each call is noted with its times and its answer. Afterwards cluster_model_check looks for an order of all calls that
 * keeps to these times and explains every answer (linearizability; Wing and Gong, 1993). The model does not predict
 * ids, versions and times. It learns them from the first answer that tells them, and expects the same until the file
 * changes.
 */
#ifndef KV_TESTS_SIM_CLUSTER_CLUSTER_MODEL_H
#define KV_TESTS_SIM_CLUSTER_CLUSTER_MODEL_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/* Places for files: in the root, in each of the directories, and deep below each. */
enum { TOP_PLACES = 6, DIRS = 3, DEEP_PLACE = TOP_PLACES + DIRS, PLACES = DEEP_PLACE + DIRS, COUNTERS = 3, CELLS = 4 };

/* The parts of a file that calls write. Each is a hole, or one number repeated. */
static const struct cell {
    uint64_t offset, length;
} cells[CELLS] = {{0, 8}, {4096, 8}, {60000, 80000}, {1ull << 33, 8}};

#define CALL_LIST(X)                                                                                                   \
    X(SET, 12)     /* the file has only `number`, in cell 0 */                                                         \
    X(WRITE, 6)    /* `number` into `cell` */                                                                          \
    X(READ, 12)    /* `cell` */                                                                                        \
    X(TRUNCATE, 1) /* behind `cell` */                                                                                 \
    X(COPY, 2)     /* `cell`, to the same cell of `other` */                                                           \
    X(CHMOD, 1)    /* to `number` */                                                                                   \
    X(SETXATTR, 2) /* to `number` */                                                                                   \
    X(GETXATTR, 2)                                                                                                     \
    X(EXPIRE, 1) /* `number` names this expiry */                                                                      \
    X(LAPSE, 0)  /* no call: the time of the expiry `number` has come */                                               \
    X(UNLINK, 3)                                                                                                       \
    X(RENAME, 12)   /* to `other` */                                                                                   \
    X(NOREPLACE, 2) /* the same, if that is free */                                                                    \
    X(LINK, 1)      /* as `other` */                                                                                   \
    X(PUBLISH, 2)   /* tmpfile, then link */                                                                           \
    X(EXCHANGE, 2)  /* the directories above two deep places */                                                        \
    X(MKDIR, 1)     /* beside the place */                                                                             \
    X(RMDIR, 1)                                                                                                        \
    X(INCR, 4) /* the counter `place` */                                                                               \
    X(STAT, 12)                                                                                                        \
    X(FIND, 4) /* stat of `id` */                                                                                      \
    X(LIST, 1) /* of the root; noted as one EXISTS for each place there */                                             \
    X(EXISTS, 0)                                                                                                       \
    X(LOCK, 8) /* of `id`; locks are checked apart from the model */                                                   \
    X(UNLOCK, 0)                                                                                                       \
    X(CHURN, 12) /* any change in trees that the model does not know; only their copies are checked */

enum call_kind {
#define X(symbol, weight) CALL_##symbol,
    CALL_LIST(X)
#undef X
        CALL_KINDS
};

/* REFUSED: for lack of a right. UNCERTAIN: its shard was removed, and failed, before it answered. */
enum call_outcome { CALL_DONE, CALL_FAILED, CALL_EXDEV, CALL_UNCERTAIN, CALL_REFUSED };

/* What `stat` has told. */
struct sight {
    uint64_t id, version, size;
    uint64_t times; /* a hash of them all; not 0 */
    uint32_t mode, nlink;
    bool expires;
};

struct call {
    enum call_kind kind;
    unsigned client, place, other, cell;
    uint64_t number, id;
    int64_t begun_ms, ended_ms;
    unsigned hidden, read_only; /* the places that its user may not see, or only read: a bit for each */
    bool meets_move;            /* slots were moving meanwhile */
    enum call_outcome outcome;
    uint64_t answer; /* a cell's number, UINT64_MAX behind the file's end; a counter; an xattr; a version */
    struct sight sight;
};

const char *call_name(enum call_kind kind);

/* Sorts the calls. NULL: all are explained; else the first one that no order explains. */
const struct call *cluster_model_check(struct call *calls, size_t count);

#endif
