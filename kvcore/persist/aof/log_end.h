/* The end of a log, or another place in it: behind the record `index`, which was written in `epoch`. Two logs that both
 * have this record are equal up to it, since each epoch has one writer. */
#ifndef KV_PERSIST_AOF_LOG_END_H
#define KV_PERSIST_AOF_LOG_END_H

#include <stdbool.h>
#include <stdint.h>

/* Zeros: the log has no record. */
struct log_end {
    uint64_t epoch, index;
};

static inline bool log_end_equal(struct log_end a, struct log_end b)
{
    return a.epoch == b.epoch && a.index == b.index;
}

/* May a log that ends at `end` have the record `at`? Epochs and indexes only go up from record to record. */
static inline bool log_end_reaches(struct log_end end, struct log_end at)
{
    return at.epoch <= end.epoch && at.index <= end.index;
}

#endif
