#include "kvcore/engine/writer/disk_budget.h"

/* Returns the total space available to the store: the free space plus the size of its files. */
static uint64_t total(const struct disk_budget *budget)
{
    uint64_t used = budget->log + budget->snapshots;
    return budget->free < UINT64_MAX - used ? budget->free + used : UINT64_MAX;
}

bool disk_budget_fits(const struct disk_budget *budget, uint64_t more)
{
    uint64_t data = budget->data + more;
    return total(budget) >= 2 * data + data / 8 + DISK_BUDGET_LOG_BYTES_MIN;
}

uint64_t disk_budget_spare(const struct disk_budget *budget)
{
    uint64_t free = budget->free < UINT64_MAX - budget->reclaimable ? budget->free + budget->reclaimable : UINT64_MAX;
    return free > budget->reserved ? free - budget->reserved : 0;
}

uint64_t disk_budget_for_log(const struct disk_budget *budget)
{
    uint64_t spare = disk_budget_spare(budget);
    return spare < UINT64_MAX - budget->preallocated ? spare + budget->preallocated : UINT64_MAX;
}

bool disk_budget_admits(const struct disk_budget *budget, uint64_t record_bytes, uint64_t data_bytes,
                        uint64_t reserve_bytes)
{
    uint64_t log = record_bytes + reserve_bytes;
    return disk_budget_spare(budget) >= data_bytes && disk_budget_for_log(budget) - data_bytes >= log &&
           (budget->free >= log || budget->free + budget->preallocated >= log);
}

/* A very short log does not justify a snapshot, even if there is no space for the log. */
bool disk_budget_is_short(const struct disk_budget *budget)
{
    return budget->new_log >= disk_budget_for_log(budget) &&
           budget->new_log >= budget->data / 32 + DISK_BUDGET_LOG_BYTES_MIN / 4;
}

bool disk_budget_should_reclaim(const struct disk_budget *budget)
{
    uint64_t spare = budget->free > budget->reserved ? budget->free - budget->reserved : 0;
    return budget->reclaimable && spare < budget->data + DISK_BUDGET_LOG_BYTES_MIN;
}

bool disk_budget_should_release(const struct disk_budget *budget)
{
    return disk_budget_spare(budget) == 0 &&
           budget->free + budget->reclaimable + budget->preallocated >= budget->reserved;
}

uint64_t disk_budget_for_data(const struct disk_budget *budget)
{
    uint64_t all = total(budget);
    uint64_t most = all > DISK_BUDGET_LOG_BYTES_MIN ? (all - DISK_BUDGET_LOG_BYTES_MIN) / 17 * 8 : 0;
    return most > budget->data && disk_budget_spare(budget) ? most - budget->data : 0;
}
