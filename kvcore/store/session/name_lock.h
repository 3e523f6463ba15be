/* Locks of the kind "name", which belong to a key and not to its inode (docs/dev/protocol.md, "Name locks").
 *
 * The node stores such a lock as an OFD lock on one byte of an id that no inode has. The offset is a hash of the key
 * with its symlinks resolved. Each slot has its own such id, because a grace period delays the locks of whole slots.
 */
#ifndef KV_STORE_SESSION_NAME_LOCK_H
#define KV_STORE_SESSION_NAME_LOCK_H

#include "kvcore/store/exec/exec.h"

bool name_lock_is_requested(const struct kv_request *request);

/* Finds the id and the offset for the request's key, which need not exist. Returns 0 or a negative error. */
int name_lock_find(struct exec *exec, uint64_t *ret_id, uint64_t *ret_offset);

/* Returns whether the locks on this id are name locks. */
bool name_lock_matches(uint64_t id);

#endif
