/* Removes the file, unit or entry that a clock hand has chosen, or that has lost an object in the bucket. */
#ifndef KV_STORE_EXEC_VICTIM_H
#define KV_STORE_EXEC_VICTIM_H

#include "kvcore/store/exec/store.h"

/* Writes one record, so that a crash or a failover never leaves a partial unit. Of a file, removes only the link
 * `name`, or all links if that is NULL. Keeps a victim that has just become part of an entry.
 * Returns 0, -EDQUOT (the log has no space) or -ENOSPC. */
int victim_remove(struct store *store, struct inode *victim, const struct dentry *name);

/* Evicts a file whose contents are lost, with each unit or entry that contains it. Returns whether the file has no
 * name any more. Keeps what is locked or must never be evicted. */
bool victim_remove_lost(struct store *store, uint64_t id);

#endif
