/* Turns the targets' replies into the status (docs/reference/status-json.md), except for its findings. No I/O. */
#ifndef KV_STATUS_SUMMARY_H
#define KV_STATUS_SUMMARY_H

#include "kvcore/status/discovery.h"

struct summary_time {
    int64_t now_ms;  /* on the clock of the samples */
    int64_t wall_ms; /* since 1970 */
    uint32_t interval_ms;
};

/* Returns a new status, or NULL if out of memory. Requires a discovery_update since the last reply. `previous` is the
 * last status, or NULL. */
json_t *summary_build(const struct discovery *discovery, const struct summary_time *time, const json_t *previous);

#endif
