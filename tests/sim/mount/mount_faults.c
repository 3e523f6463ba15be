#include "tests/sim/mount/mount_faults.h"

#include "kvcore/os/clock.h"
#include "tests/sim/mount/mount_network.h"
#include "tests/sim/mount/mount_run.h"

enum {
    SKEW_PERCENT_MAX = 8,
    IDLE_US = 100000, /* no keeper covers a file that was opened just before a pause */
    PING_US = 250000,
    FAULT_US_MIN = 500000,
    SHORT_FAULT_US_MAX = 4000000,
    FAULT_US_MAX = 12000000,
    NOTIFY_US_MAX = 10000,
    LATENCY_US_MAX = 700000,
};

enum fault { FAULT_PAUSE, FAULT_PARTITION, FAULT_NO_REPLIES, FAULT_SLOW_LINK, FAULT_RECONNECT, FAULTS };

static int64_t rate_percent;

bool faults_are_enabled(void)
{
    return mount_run.options.workload == WORKLOAD_OUTAGES || mount_run.options.workload == WORKLOAD_CACHE_LEASE;
}

static int64_t skewed_ms(struct clock *clock)
{
    (void)clock;
    return clock_now_ms() * rate_percent / 100;
}

struct clock *faults_skewed_clock(void)
{
    static struct clock clock;
    clock = *clock_system();
    clock.mono_ms = skewed_ms;
    rate_percent = 100 + SKEW_PERCENT_MAX * ((int)run_below(3) - 1);
    return &clock;
}

uint64_t faults_inject(struct host *host)
{
    static const char *const names[] = {"is paused", "is partitioned", "receives nothing", "has a slow link",
                                        "reconnects"};
    fiber_sleep(IDLE_US + run_below(PING_US));
    enum fault fault = run_below(FAULTS);
    uint64_t until_us =
        fiber_now_us() + FAULT_US_MIN + run_below((run_one_in(6) ? FAULT_US_MAX : SHORT_FAULT_US_MAX) - FAULT_US_MIN);
    TRACE("--- %c %s until %" PRIu64 " ---", host->name, names[fault], until_us / 1000);
    host->notify_us = run_one_in(2) ? run_below(NOTIFY_US_MAX) : 0;
    if (fault == FAULT_PAUSE)
        host->paused_until_us = until_us;
    if (fault == FAULT_RECONNECT)
        network_cut(host);
    if (fault == FAULT_PARTITION || (fault == FAULT_RECONNECT && run_one_in(2)))
        network_pause(host, until_us);
    if (fault == FAULT_PARTITION || fault == FAULT_NO_REPLIES || fault == FAULT_SLOW_LINK)
        network_delay_replies(host, fault == FAULT_SLOW_LINK ? run_below(LATENCY_US_MAX) : FAULT_US_MAX, until_us);
    return until_us;
}
