/* Changes a shard's slot map and migration state, and reports them. */
#ifndef KV_STORE_MIGRATE_EXEC_CLUSTER_H
#define KV_STORE_MIGRATE_EXEC_CLUSTER_H

#include "kvcore/store/exec/exec.h"

/* Goes by this map from now on, if it is a later one of the same cluster. -EPROTO, -ENOMEM, -ENOSPC. */
int store_adopt_map(struct store *store, struct bytes map);
/* Logs that the moving slots are frozen. -ENOMEM, -ENOSPC. */
int store_freeze(struct store *store);
/* Lets parked requests run again, although the placement has not changed. */
void store_wake(struct store *store);

/* Applies a note of slot_ownership.h that was written with the result `rc`, and frees it. */
int exec_note(struct exec *exec, int rc, struct buf *note);
void cluster_info(const struct store *store, struct kv_fields *fields);

exec_handler exec_JOIN, exec_SLOT_MAP, exec_SLOT_LIST, exec_TIES;

#endif
