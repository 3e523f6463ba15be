/* A position in the log, usually its end: the epoch and index of a record. Two logs that contain a record with the same
 * epoch and index are identical up to that record, because each epoch has only one primary. This is Raft's Log Matching
 * property.
 */
#ifndef KV_PERSIST_AOF_LOG_END_H
#define KV_PERSIST_AOF_LOG_END_H

#include <stdint.h>

/* All zeros for an empty log. */
struct log_end {
    uint64_t epoch, index;
};

static inline bool log_end_equal(struct log_end a, struct log_end b)
{
    return a.epoch == b.epoch && a.index == b.index;
}

/* Returns whether a log that ends at `end` can contain the record `at`. Epochs and indexes never decrease within a
 * log. */
static inline bool log_end_reaches(struct log_end end, struct log_end at)
{
    return at.epoch <= end.epoch && at.index <= end.index;
}

#endif
