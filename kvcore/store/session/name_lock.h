/* Locks of the kind "name", which belong to a key and not to its inode (docs/dev/protocol.md, "Name locks").
 *
 * The node stores such a lock as an OFD lock on one byte of its root directory, which is never replaced. The offset is
 * a hash of the key with its symlinks resolved, and is beyond the range of fcntl(2).
 */
#ifndef KV_STORE_SESSION_NAME_LOCK_H
#define KV_STORE_SESSION_NAME_LOCK_H

#include "kvcore/store/exec/exec.h"

bool name_lock_is_requested(const struct kv_request *request);

/* Sets the range of `spec` for the request's key, which need not exist. Returns 0 or a negative error. */
int name_lock_set_range(struct exec *exec, struct lock_spec *spec);

/* Returns whether an entry of the lock table is a name lock. */
bool name_lock_matches(uint64_t id, const struct lock_spec *spec);

#endif
