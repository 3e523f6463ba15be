#include "fsd/cache/quiet_time.h"

#include <sys/param.h>

enum { NS_PER_MS = 1000000 };

uint32_t quiet_time_left_ms(const struct kv_attr *attr, int64_t store_time_ms)
{
    int64_t written_ms = MIN(attr->mtime_ns, attr->ctime_ns) / NS_PER_MS; /* a program may set a future mtime */
    int64_t writing_ms = MIN(written_ms - attr->btime_ns / NS_PER_MS, QUIET_TIME_MAX_MS);
    bool is_complete = attr->size && (attr->mtime_ns == attr->btime_ns || attr->mtime_ns < attr->ctime_ns);
    int64_t needed_ms = MAX(writing_ms, is_complete ? 0 : QUIET_TIME_MIN_MS);
    int64_t unchanged_ms = MAX(store_time_ms - written_ms, 0);
    return (uint32_t)MAX(needed_ms - unchanged_ms, 0);
}
