/* Finds out from the largest entries on a shard which directories should be spread, and words the advice. No I/O. */
#ifndef KV_CLI_CLUSTER_MEMORY_ADVICE_H
#define KV_CLI_CLUSTER_MEMORY_ADVICE_H

#include "kvcore/base/spread.h"

#include <stdio.h>

enum { LARGEST_ENTRIES_MAX = 128 + SPREAD_DIRS_MAX };

struct sized_entry {
    struct bytes key; /* owned by the list; without a trailing slash */
    uint64_t bytes;   /* on this shard, with everything below it */
    bool is_dir;
};

/* The largest files and directories at any depth, largest first. A zeroed struct is an empty list. */
struct largest_entries {
    size_t count;
    struct sized_entry entries[LARGEST_ENTRIES_MAX];
};

/* Copies the key, which ends with a slash for a directory, as in a reply to `du`. */
void largest_entries_add(struct largest_entries *list, struct bytes key, uint64_t bytes);
void largest_entries_close(struct largest_entries *list);

/* Finds the largest file or directory that has one slot for all its contents, among `slots`. If it has at least
 * `bytes_min`, writes its name, its size and what to do about it, and returns the size. Otherwise returns 0. */
uint64_t memory_advice_write(FILE *out, const struct largest_entries *list, const struct spread_table *spreads,
                             const struct slot_set *slots, uint64_t bytes_min);

#endif
