/* The allowances: how much memory a node may use beyond maxmemory, and for what. No I/O and no state.
 *
 * A full cache that loses a host needs all allowances at once. Its replicas hold the same data, so if the sum exceeded
 * the memory limit, the kernel would kill them too. The default maxmemory leaves half as much again (memory_limit.h):
 *
 *    allowance    share of maxmemory    at the end of the largest import
 *    import       0                     1/4
 *    excess       1/8                   1/32
 *    unlinked     1/8                   1/32
 *    snapshot     1/16                  1/16
 *    allocator    2 * 1/20              2 * 1/20
 *    sum          0.41                  0.48
 *
 * Add a new allowance to allowance_peak_bytes, which test_memory_limit.c compares with the limit.
 *
 * In all functions, `max` is maxmemory, and `limit` is that plus the current allowance for an import (store_limit).
 */
#ifndef KV_STORE_EXEC_ALLOWANCE_H
#define KV_STORE_EXEC_ALLOWANCE_H

#include <stdint.h>

enum { ALLOWANCE_PROCESS_BYTES = 24 << 20 }; /* for code, stacks, buffers and sockets */

/* For migrating slots, of which imported_bytes have arrived in a cache. */
uint64_t allowance_import_bytes(uint64_t max, uint64_t imported_bytes);

/* For writes that a cache accepts without evicting: while clients reclaim their locks, or inside scripts. */
uint64_t allowance_excess_bytes(uint64_t max, uint64_t limit);
/* The parts of that excess for writes during a long search for a victim, and for attributes of existing files. */
static inline uint64_t allowance_search_bytes(uint64_t max) { return max / 64; }
static inline uint64_t allowance_attribute_bytes(uint64_t max) { return max / 32; }

/* For a cache's unlinked inodes, until the mounts have replied whether they are open (inuse_queries.h). */
uint64_t allowance_unlinked_bytes(uint64_t max, uint64_t limit);
/* The same while clients reclaim their locks. The excess is in use then, and under heavy writes a snapshot briefly
 * exceeds its allowance, so this leaves a margin. */
uint64_t allowance_unlinked_grace_bytes(uint64_t max);
/* The same under noeviction. system_bytes is the memory of the machine or container, or 0 if that is unknown. */
uint64_t allowance_unlinked_noeviction_bytes(uint64_t system_bytes);
/* The same for the victims of an embedded store, until its own kernel has dropped them. This is not part of the sum,
 * because no lost host can delay it. */
static inline uint64_t allowance_draining_bytes(uint64_t max) { return max; }

/* For the old states of the inodes that a running snapshot has yet to write. */
uint64_t allowance_snapshot_bytes(uint64_t max);

/* For the allocator: free space between blocks, and free pages that it has not returned to the system. */
uint64_t allowance_fragmented_bytes(uint64_t max);
uint64_t allowance_dirty_bytes(uint64_t max);

/* Returns the memory of a tree that is full, and uses all allowances. */
uint64_t allowance_tree_peak_bytes(uint64_t max, uint64_t limit);
/* Returns the memory of a process whose cache is full, and uses all allowances. */
uint64_t allowance_peak_bytes(uint64_t max, uint64_t limit);

#endif
