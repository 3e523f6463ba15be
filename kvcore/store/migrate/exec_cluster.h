/* Updates a shard's slot map (the owner of each hash slot) and the stage of its slot migration, and reports them to
 * clients.
 */
#ifndef KV_STORE_MIGRATE_EXEC_CLUSTER_H
#define KV_STORE_MIGRATE_EXEC_CLUSTER_H

#include "kvcore/store/exec/exec.h"

/* Switches to this encoded slot map if it is a newer map of the same cluster. Returns -EPROTO, -ENOMEM or -ENOSPC on
 * failure. */
int store_adopt_map(struct store *store, struct bytes map);
/* Freezes the migrating slots, and logs that. Returns -ENOMEM or -ENOSPC on failure. */
int store_freeze(struct store *store);
/* Lets parked requests run again although slot ownership has not changed. */
void store_wake_parked(struct store *store);

/* Applies an ownership record (slot_ownership.h) and frees it. `rc` is the result of encoding the record; an error is
 * passed through. */
int exec_apply_ownership(struct exec *exec, int rc, struct buf *record);
void cluster_info(const struct store *store, struct kv_fields *fields);

exec_handler exec_JOIN, exec_PIN, exec_SLOT_MAP, exec_SLOT_LIST, exec_TIES;

#endif
