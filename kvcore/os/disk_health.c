#include "kvcore/os/disk_health.h"

#include <errno.h>

void disk_monitor_sample(struct disk_monitor *monitor, uint64_t call, int error, int64_t now_ms)
{
    /* A longer gap means that this process did not run, which is not the disk's fault. */
    enum { GAP_MS_MAX = 5 * DISK_SAMPLE_MS };
    int64_t elapsed_ms = now_ms - monitor->sampled_ms < GAP_MS_MAX ? now_ms - monitor->sampled_ms : GAP_MS_MAX;
    monitor->sampled_ms = now_ms;
    monitor->call_ms = call && call == monitor->call ? monitor->call_ms + elapsed_ms : 0;
    monitor->call = call;
    monitor->error_ms = error ? monitor->error_ms + elapsed_ms : 0;
    if (monitor->call_ms >= DISK_HUNG_MS)
        monitor->hung_until_ms = now_ms + DISK_RECOVERY_MS;
    if (now_ms < monitor->hung_until_ms)
        monitor->health = DISK_HUNG;
    else
        monitor->health = disk_health_of_error(monitor->error_ms >= DISK_ERROR_MS ? error : 0);
}

enum disk_health disk_health_of_error(int error)
{
    if (!error)
        return DISK_HEALTHY;
    return error == -ENOSPC || error == -EDQUOT || error == -EFBIG ? DISK_FULL : DISK_FAILING;
}

const char *disk_health_name(enum disk_health health)
{
    static const char *const names[] = {
        [DISK_HEALTHY] = "ok", [DISK_FULL] = "full", [DISK_FAILING] = "failing", [DISK_HUNG] = "hung"};
    return names[health];
}

int64_t disk_expected_wait_ms(uint64_t unsynced_bytes)
{
    enum { SLOWEST_BYTES_PER_MS = 4000 };
    uint64_t wait_ms = unsynced_bytes / SLOWEST_BYTES_PER_MS;
    return wait_ms < DISK_HUNG_MS ? (int64_t)wait_ms : DISK_HUNG_MS;
}
