/* The history of a log's changes of primary. It can prove that the log lacks a record, even after snapshots have
 * replaced that part of the log. Only the last LINEAGE_MAX changes are kept, so it cannot prove that the log contains a
 * record. No I/O.
 */
#ifndef KV_REPLICA_SYNC_LINEAGE_H
#define KV_REPLICA_SYNC_LINEAGE_H

#include "kvcore/topology/membership.h"

enum { LINEAGE_MAX = 12 };

/* A change of primary: in this log, the record after `last` is the first record of `epoch`. */
struct takeover {
    struct log_position last;
    uint64_t epoch;
};

struct lineage {
    uint32_t count;
    struct takeover takeovers[LINEAGE_MAX]; /* oldest first */
};

/* Appends a takeover, after dropping earlier entries that lie beyond the end of the log. */
void lineage_add(struct lineage *lineage, struct takeover takeover);
/* Returns the takeover that excluded this record from the log, or NULL if none is known. */
const struct takeover *lineage_find_gap(const struct lineage *lineage, struct log_position record);
bool lineage_equal(const struct lineage *a, const struct lineage *b);

/* Appends to `out`. Returns -ENOMEM on failure. */
int lineage_encode(struct buf *out, const struct lineage *lineage);
void lineage_decode(struct decode *decode, struct lineage *ret_lineage);

#endif
