#include "kvcore/engine/writer/disk_budget.h"

/* All room for the store: what is free, and what its files take. */
static uint64_t total(const struct disk_budget *budget)
{
    uint64_t own = budget->log + budget->snapshots;
    return budget->free < UINT64_MAX - own ? budget->free + own : UINT64_MAX;
}

bool disk_budget_fits(const struct disk_budget *budget, uint64_t more)
{
    uint64_t data = budget->data + more;
    return total(budget) >= 2 * data + data / 8 + DISK_BUDGET_LOG_BYTES_MIN;
}

uint64_t disk_budget_spare(const struct disk_budget *budget)
{
    uint64_t free = budget->free < UINT64_MAX - budget->old ? budget->free + budget->old : UINT64_MAX;
    return free > budget->kept ? free - budget->kept : 0;
}

uint64_t disk_budget_for_log(const struct disk_budget *budget)
{
    uint64_t spare = disk_budget_spare(budget);
    return spare < UINT64_MAX - budget->ahead ? spare + budget->ahead : UINT64_MAX;
}

bool disk_budget_admits(const struct disk_budget *budget, uint64_t record_bytes, uint64_t data_bytes,
                        uint64_t reserve_bytes)
{
    uint64_t log = record_bytes + reserve_bytes;
    return disk_budget_spare(budget) >= data_bytes && disk_budget_for_log(budget) - data_bytes >= log &&
           (budget->free >= log || budget->free + budget->ahead >= log);
}

/* A very short log is no reason for a snapshot, even if there is no room for it. */
bool disk_budget_is_short(const struct disk_budget *budget)
{
    return budget->new_log >= disk_budget_for_log(budget) &&
           budget->new_log >= budget->data / 32 + DISK_BUDGET_LOG_BYTES_MIN / 4;
}

bool disk_budget_wants_older(const struct disk_budget *budget)
{
    uint64_t spare = budget->free > budget->kept ? budget->free - budget->kept : 0;
    return budget->old && spare < budget->data + DISK_BUDGET_LOG_BYTES_MIN;
}

uint64_t disk_budget_for_data(const struct disk_budget *budget)
{
    uint64_t all = total(budget);
    uint64_t most = all > DISK_BUDGET_LOG_BYTES_MIN ? (all - DISK_BUDGET_LOG_BYTES_MIN) / 17 * 8 : 0;
    return most > budget->data && disk_budget_spare(budget) ? most - budget->data : 0;
}
