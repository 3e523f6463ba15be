#include "kvcore/engine/writer/write_throttle.h"

#include <sys/param.h>

/* A short sync may only have filled the device's cache, so the limit grows to at most this multiple of a batch. */
enum { GROWTH_FACTOR = 4 };

/* Returns the limit that suits a disk that takes `duration_ms` for the batch that is being synced. */
static uint64_t limit_after(const struct write_throttle *throttle, int64_t duration_ms)
{
    if (!throttle->syncing_bytes)
        return throttle->limit_bytes;
    uint64_t bytes = throttle->syncing_bytes * WRITE_THROTTLE_SYNC_MS / (uint64_t)MAX(duration_ms, 1);
    if (duration_ms > WRITE_THROTTLE_SYNC_MS)
        return MAX(MIN(bytes, throttle->limit_bytes), WRITE_THROTTLE_BATCH_BYTES_MIN);
    bytes = MIN(bytes, GROWTH_FACTOR * throttle->syncing_bytes);
    return MIN(MAX(bytes, throttle->limit_bytes), WRITE_THROTTLE_BATCH_BYTES_MAX);
}

void write_throttle_init(struct write_throttle *throttle)
{
    *throttle = (struct write_throttle){.limit_bytes = GROWTH_FACTOR * WRITE_THROTTLE_BATCH_BYTES_MIN};
}

bool write_throttle_add(struct write_throttle *throttle, uint64_t bytes, int64_t now_ms)
{
    int64_t syncing_ms = now_ms - throttle->sync_started_ms;
    uint64_t limit = throttle->limit_bytes;
    if (syncing_ms > WRITE_THROTTLE_SYNC_MS) /* a late sync lowers the limit before it ends */
        limit = limit_after(throttle, syncing_ms);
    bool is_small = bytes < WRITE_THROTTLE_LARGE_BYTES;
    uint64_t earlier_bytes = is_small ? throttle->small_bytes : throttle->batch_bytes;
    throttle->batch_bytes += bytes;
    if (is_small)
        throttle->small_bytes += bytes;
    return earlier_bytes >= limit;
}

bool write_throttle_is_sync_due(const struct write_throttle *throttle)
{
    return throttle->batch_bytes >= throttle->limit_bytes / 2;
}

void write_throttle_begin_sync(struct write_throttle *throttle, int64_t now_ms)
{
    throttle->syncing_bytes = throttle->batch_bytes;
    throttle->sync_started_ms = now_ms;
    throttle->batch_bytes = throttle->small_bytes = 0;
}

void write_throttle_end_sync(struct write_throttle *throttle, int64_t duration_ms)
{
    throttle->limit_bytes = limit_after(throttle, duration_ms);
    throttle->syncing_bytes = 0;
}
