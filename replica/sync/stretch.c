#include "replica/sync/stretch.h"

#include <sys/param.h>

enum { STEP_MS = 100 }; /* each new value costs every replica a sync of shard.conf */

static int64_t with_margin(int64_t age_ms) { return MIN(roundup(2 * age_ms, STEP_MS), STRETCH_MS_MAX); }

static void start_period(struct stretch *stretch, int64_t ms, int64_t now_ms)
{
    stretch->ms = ms;
    stretch->since_ms = now_ms;
    stretch->age_max_ms = 0;
}

void stretch_set(struct stretch *stretch, int64_t ms, int64_t now_ms)
{
    start_period(stretch, MIN(ms, STRETCH_MS_MAX), now_ms);
    stretch->heartbeat_ms = stretch->lapsed_ms = 0;
}

bool stretch_record_ack(struct stretch *stretch, int64_t heartbeat_ms, int64_t lease_ms, int64_t now_ms)
{
    if (heartbeat_ms <= stretch->heartbeat_ms)
        return false;
    int64_t age_ms = now_ms - (stretch->heartbeat_ms ? stretch->heartbeat_ms : heartbeat_ms);
    stretch->heartbeat_ms = heartbeat_ms;
    if (age_ms >= STRETCH_MS_MAX)
        return false;
    stretch->age_max_ms = MAX(stretch->age_max_ms, age_ms);
    if (age_ms < MAX(lease_ms, stretch->ms))
        return false;
    if (heartbeat_ms < stretch->lapsed_ms)
        return false; /* the same pause has delayed this heartbeat */
    bool is_repeated = stretch->lapsed_ms && now_ms - stretch->lapsed_ms < STRETCH_PERIOD_MS;
    stretch->lapsed_ms = now_ms;
    if (!is_repeated)
        return false;
    start_period(stretch, with_margin(age_ms), now_ms);
    return true;
}

void stretch_tick(struct stretch *stretch, int64_t lease_ms, int64_t now_ms)
{
    if (now_ms - stretch->since_ms < STRETCH_PERIOD_MS)
        return;
    int64_t needed_ms = MIN(with_margin(stretch->age_max_ms), stretch->ms);
    start_period(stretch, needed_ms > lease_ms ? needed_ms : 0, now_ms);
}
