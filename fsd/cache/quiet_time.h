/* Estimates from a file's timestamps whether it is still being changed. Does no I/O.
 *
 * A file is quiet once it has been unchanged for as long as it was being written, within the limits below. The minimum
 * does not apply to a file that appears to be complete: it was created with its value, or it was renamed or got other
 * attributes after its last write. A cache entry is therefore quiet as soon as it has been published.
 */
#ifndef KV_FSD_CACHE_QUIET_TIME_H
#define KV_FSD_CACHE_QUIET_TIME_H

#include "kvcore/rpc/request.h"

enum { QUIET_TIME_MIN_MS = 2000, QUIET_TIME_MAX_MS = 60000 };

/* Returns the time until the file is quiet, or 0. `store_time_ms` is the Unix time by the clock that has set the
 * timestamps. If that is unknown, pass 0: the last change then counts as having just happened. */
uint32_t quiet_time_left_ms(const struct kv_attr *attr, int64_t store_time_ms);

#endif
