#include "kvcore/store/exec/allowance.h"

#include "kvcore/base/limits.h"

#include <sys/param.h>

enum {
    UNLINKED_BYTES_MIN = 8 << 20, /* what a small cache evicts before healthy mounts have replied */
    SNAPSHOT_BYTES_MIN = 16 << 20,
    SNAPSHOT_BYTES_MAX = 256 << 20,
    FRAGMENTED_BYTES_MIN = 1 << 20,
    DIRTY_BYTES_MIN = 4 << 20, /* the buffers of large requests are reused */
};

/* Imported slots cannot be evicted before they open. They may displace three quarters of a cache; beyond that the limit
 * rises, so that a full shard can take over another of its size and keep its own hottest files. */
uint64_t allowance_import_bytes(uint64_t max, uint64_t imported_bytes)
{
    uint64_t quarter = max / 4;
    if (imported_bytes <= max - quarter)
        return 0;
    return MIN(imported_bytes - (max - quarter), quarter);
}

/* An import, the excess and the unlinked inodes share 5/16 of maxmemory. The last two halve what the import leaves. */
uint64_t allowance_excess_bytes(uint64_t max, uint64_t limit)
{
    uint64_t left = max / 4 + max / 16 - (limit - max);
    return MIN(max / 8, left / 2);
}

uint64_t allowance_unlinked_bytes(uint64_t max, uint64_t limit)
{
    return MAX(allowance_excess_bytes(max, limit), UNLINKED_BYTES_MIN);
}

uint64_t allowance_unlinked_grace_bytes(uint64_t max) { return MAX(max / 32, UNLINKED_BYTES_MIN); }

/* Beyond this allowance, a write fails although a client has just removed enough files. So a small store on a large
 * machine gets more than a share of its maxmemory. */
uint64_t allowance_unlinked_noeviction_bytes(uint64_t system_bytes)
{
    return system_bytes ? MIN(system_bytes / 8, INUSE_PENDING_BYTES_MAX) : INUSE_PENDING_BYTES_MAX;
}

uint64_t allowance_snapshot_bytes(uint64_t max) { return MIN(MAX(max / 16, SNAPSHOT_BYTES_MIN), SNAPSHOT_BYTES_MAX); }

uint64_t allowance_fragmented_bytes(uint64_t max) { return MAX(max / 20, FRAGMENTED_BYTES_MIN); }

uint64_t allowance_dirty_bytes(uint64_t max) { return MAX(max / 20, DIRTY_BYTES_MIN); }

uint64_t allowance_tree_peak_bytes(uint64_t max, uint64_t limit)
{
    uint64_t data = limit + allowance_excess_bytes(max, limit) + allowance_unlinked_bytes(max, limit);
    return data + allowance_snapshot_bytes(max);
}

uint64_t allowance_peak_bytes(uint64_t max, uint64_t limit)
{
    uint64_t allocator = allowance_fragmented_bytes(max) + allowance_dirty_bytes(max);
    return allowance_tree_peak_bytes(max, limit) + allocator + ALLOWANCE_PROCESS_BYTES;
}
