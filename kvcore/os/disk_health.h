/* Classifies a disk from periodic samples. A disk can be hung or full without returning an error. No I/O. */
#ifndef KV_OS_DISK_HEALTH_H
#define KV_OS_DISK_HEALTH_H

#include <stdint.h>

/* From best to worst. The numbers are part of the protocol between members. */
enum disk_health { DISK_HEALTHY, DISK_FULL, DISK_FAILING, DISK_HUNG };

#define DISK_HEALTH_NAMES "ok full failing hung"

enum {
    DISK_HUNG_MS = 3000, /* a disk is hung once a single call has taken this long */
    /* It stays hung for this long after that call, so that a disk on which every call is too slow does not flap. */
    DISK_RECOVERY_MS = 5000,
    DISK_ERROR_MS = 1000, /* an error counts after this time, in which a snapshot may free space or repair the log */
    DISK_SAMPLE_MS = 100, /* the longest interval between samples */
};

/* A zeroed struct describes a healthy disk. */
struct disk_monitor {
    enum disk_health health;
    /* The fields below are private. */
    uint64_t call;
    int64_t call_ms, error_ms; /* for how long `call` and an error have been observed */
    int64_t sampled_ms, hung_until_ms;
};

/* Updates monitor->health. `call` identifies the oldest call in progress, or is 0. `error` is the reason why writes
 * fail, or 0. */
void disk_monitor_sample(struct disk_monitor *monitor, uint64_t call, int error, int64_t now_ms);

/* Returns for how long a busy but healthy disk may block the event loop, if it still has to write `unsynced_bytes`. */
int64_t disk_expected_wait_ms(uint64_t unsynced_bytes);

enum disk_health disk_health_of_error(int error);
/* Returns one of DISK_HEALTH_NAMES. */
const char *disk_health_name(enum disk_health health);

#endif
