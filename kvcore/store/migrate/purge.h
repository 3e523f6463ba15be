/* Purges the inodes that a shard does not own: slots that have migrated away, and the remains of a cancelled import. */
#ifndef KV_STORE_MIGRATE_PURGE_H
#define KV_STORE_MIGRATE_PURGE_H

#include "kvcore/store/exec/exec.h"

/* Removes up to about `max` such inodes, and sets runtime.is_purged when none are left. Returns false if the log has no
 * space for that now. */
bool store_purge_slots(struct store *store, size_t max);

/* Removes one name of an inode that belongs to another shard, along with the inode's holds and locks. `flags` are the
 * effect's flags. `dentry` is NULL for an unlinked inode. */
int exec_discard_inode(struct exec *exec, uint64_t id, const struct dentry *dentry, uint32_t flags);

#endif
