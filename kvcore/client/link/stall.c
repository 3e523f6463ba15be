#include "kvcore/client/link/stall.h"

#include "kvcore/base/limits.h"

bool stall_allows_reconnect(const struct stall *stall, const struct in_flight *in_flight, int64_t now_ms)
{
    unsigned doublings = stall->replacements < STALL_DOUBLINGS_MAX ? stall->replacements : STALL_DOUBLINGS_MAX;
    int64_t grace_ms = (STALL_MIN_MS + (int64_t)(in_flight->bytes / STALL_BYTES_PER_MS)) << doublings;
    if (in_flight->has_unrepeatable)
        grace_ms += CLIENT_DEAD_PEER_MS;
    return now_ms - stall->progress_ms >= grace_ms;
}
