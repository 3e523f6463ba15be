/* The points at which a log has passed from one primary to the next. They show that the log lacks a record even when
 * snapshots have replaced that part of it. Only the last few are kept, so they never prove that it has one. Pure. */
#ifndef KV_REPLICA_SYNC_LINEAGE_H
#define KV_REPLICA_SYNC_LINEAGE_H

#include "kvcore/topology/membership.h"

enum { LINEAGE_MAX = 12 };

/* In this log, the record after `last` is the first one of `epoch`. */
struct takeover {
    struct log_position last;
    uint64_t epoch;
};

struct lineage {
    uint32_t count;
    struct takeover takeovers[LINEAGE_MAX]; /* oldest first */
};

/* Adds a takeover at the end of the log, and drops those that the log has not reached. */
void lineage_add(struct lineage *lineage, struct takeover takeover);
/* The takeover that has left this record out; NULL: none is known to. */
const struct takeover *lineage_find_gap(const struct lineage *lineage, struct log_position record);
bool lineage_equal(const struct lineage *a, const struct lineage *b);

/* -ENOMEM. */
int lineage_encode(struct buf *out, const struct lineage *lineage);
void lineage_decode(struct decode *decode, struct lineage *ret_lineage);

#endif
