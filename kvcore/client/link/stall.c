#include "kvcore/client/link/stall.h"

#include "kvcore/base/limits.h"

static int64_t back_off(const struct stall *stall, int64_t period_ms)
{
    return period_ms << (stall->replacements < STALL_DOUBLINGS_MAX ? stall->replacements : STALL_DOUBLINGS_MAX);
}

bool stall_is_path_broken(const struct stall *stall, const struct in_flight *in_flight)
{
    return !in_flight->has_unrepeatable && in_flight->unacknowledged_ms >= back_off(stall, STALL_BROKEN_MS);
}

bool stall_allows_reconnect(const struct stall *stall, const struct in_flight *in_flight, int64_t now_ms)
{
    int64_t grace_ms = back_off(stall, STALL_MIN_MS + (int64_t)(in_flight->bytes / STALL_BYTES_PER_MS));
    if (in_flight->has_unrepeatable)
        grace_ms += CLIENT_DEAD_PEER_MS;
    return now_ms - stall->progress_ms >= grace_ms;
}
