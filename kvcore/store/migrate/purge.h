/* Removes the inodes that a shard no longer owns. */
#ifndef KV_STORE_MIGRATE_PURGE_H
#define KV_STORE_MIGRATE_PURGE_H

#include "kvcore/store/exec/exec.h"

/* Removes up to about `max` nodes of slots that the shard does not own, until cluster.is_swept. False: the log has no
 * room for that now. */
bool store_sweep(struct store *store, size_t max);

/* Removes one name of a node that another shard has now, or never gave, with the node's holds and locks. `flags`: of
 * the effect. Without a `dentry` the node has no name. */
int exec_give_up(struct exec *exec, uint64_t id, const struct dentry *dentry, uint32_t flags);

#endif
