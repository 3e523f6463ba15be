/* An in-memory disk that simulates power loss and I/O errors.
 *
 *   writes ──> visible state ──sync──> durable state
 *                    ^                       │
 *                    └────── power loss ─────┘
 *
 * Synced data survives a power loss. Any subset of the unsynced changes may survive as well:
 * - each sector of a write is complete, missing or torn;
 * - a file has any of the sizes it had since its last sync;
 * - each create, rename or remove is either applied or lost.
 *
 * Faults are scheduled in advance: the power fails during the Nth call from now, or the Nth call of given kinds returns
 * an error. A failed sync persists some changes and drops the rest. As on Linux, a later sync does not retry the
 * dropped ones.
 *
 * Not thread-safe.
 */
#ifndef KV_TESTS_SUPPORT_DISK_SIM_H
#define KV_TESTS_SUPPORT_DISK_SIM_H

#include "kvcore/os/disk.h"
#include "tests/support/rng.h"

/* Kinds of calls, as a bit mask. */
enum disk_sim_call {
    DISK_SIM_OPEN = 1 << 0,
    DISK_SIM_READ = 1 << 1,
    DISK_SIM_WRITE = 1 << 2,
    DISK_SIM_ALLOCATE = 1 << 3,
    DISK_SIM_TRUNCATE = 1 << 4,
    DISK_SIM_SIZE = 1 << 5,
    DISK_SIM_SYNC = 1 << 6,
    DISK_SIM_RENAME = 1 << 7,
    DISK_SIM_REMOVE = 1 << 8,
    DISK_SIM_LIST = 1 << 9,
    DISK_SIM_SYNC_NAMES = 1 << 10,
    DISK_SIM_ALL = (1 << 11) - 1,
};

/* Returns an empty disk whose random choices are determined by `seed`. Free it with disk_free. */
struct disk *disk_sim_new(uint64_t seed);
/* Returns a copy of the disk's current contents, fully synced. */
struct disk *disk_sim_clone(const struct disk *disk);

/* Returns the number of calls of the given kinds so far. */
uint64_t disk_sim_calls(const struct disk *disk, unsigned calls);

/* Makes the `nth` call of the given kinds (1 is the next) fail with the negative `code`. With `forever`, all later ones
 * fail too. An `nth` of 0 cancels the fault. */
void disk_sim_fail(struct disk *disk, unsigned calls, uint64_t nth, int code, bool forever);

/* Sets the disk's capacity; writes beyond it fail with -ENOSPC. 0 means unlimited. */
void disk_sim_set_budget(struct disk *disk, uint64_t bytes);

/* Cuts the power during the `nth` call from now, or immediately if `nth` is 0. That call may take partial effect. All
 * later calls fail with -EIO. */
void disk_sim_power_off(struct disk *disk, uint64_t nth);
bool disk_sim_is_off(const struct disk *disk);
/* Restores the power. Unsynced changes may be lost. All files must be closed. */
void disk_sim_power_on(struct disk *disk);
/* Like disk_sim_power_on, but simulates a process crash: unsynced changes are kept. */
void disk_sim_restart(struct disk *disk);

/* Returns a file's contents, for the test to inspect or corrupt, or NULL if there is no such file. The pointer is valid
 * until the next call. */
char *disk_sim_bytes(struct disk *disk, const char *name, size_t *ret_len);

#endif
