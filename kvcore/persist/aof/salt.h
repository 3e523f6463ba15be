/* The salt of a log: a random number in each segment header and sync marker (segment.h).
 *
 * A new segment inherits the salt of the one before it. So recovery still knows the salt if a power loss has taken the
 * header of the newest segment. */
#ifndef KV_PERSIST_AOF_SALT_H
#define KV_PERSIST_AOF_SALT_H

#include "kvcore/os/disk.h"

/* The salt in the newest valid header among the segments that begin at or before `first_index`. 0: there is no such
 * header, or it is of version 1. -errno, -ENOMEM. */
int salt_find(struct disk *disk, uint64_t first_index, uint64_t *ret_salt);

#endif
