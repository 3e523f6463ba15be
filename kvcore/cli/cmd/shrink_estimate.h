/* Estimates how much a store would evict after a change of maxmemory or maxmemory-policy. No I/O.
 *
 * The estimate is an upper bound, because a node does not report the size of its protected files, or of those with a
 * time to live.
 */
#ifndef KV_CLI_CMD_SHRINK_ESTIMATE_H
#define KV_CLI_CMD_SHRINK_ESTIMATE_H

#include <stdint.h>

/* The files that a policy may evict. Each value includes the files of those before it. */
enum shrink_scope { SHRINK_NO_FILES, SHRINK_EXPIRING_FILES, SHRINK_ALL_FILES };

struct shrink_settings {
    uint64_t max_bytes; /* 0 if unknown, as for the default, which follows the available memory */
    enum shrink_scope scope;
};

/* The primary of one shard. */
struct shrink_node {
    uint64_t stored_bytes;
    uint64_t movable_bytes; /* the part of that which is in a bucket, or can move there */
    bool has_expiring_files;
    struct shrink_settings before, after;
};

/* Applies the value of maxmemory or maxmemory-policy. An invalid value evicts nothing. */
void shrink_estimate_set_max(struct shrink_settings *settings, const char *size);
void shrink_estimate_set_policy(struct shrink_settings *settings, const char *policy);

/* Returns the most that the change can make the node evict. */
uint64_t shrink_estimate_bytes(const struct shrink_node *node);

/* Takes the sums over all shards. */
bool shrink_estimate_needs_warning(uint64_t stored_bytes, uint64_t evicted_bytes);

#endif
