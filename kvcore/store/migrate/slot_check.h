/* Decides whether this shard of a cluster serves a request. docs/dev/protocol.md, "Clusters", describes how
 * clients react.
 *
 *   all its slots are open                      served
 *   a slot is frozen or just imported           parked (store_outcome.parks)
 *   it touches a file in a cross-shard rename   parked
 *   a slot belongs to another shard             rejected with a routing version
 *   it takes a part for the whole directory     rejected with a routing version
 *   it renames a file to another shard          parked, and the rename starts (rename_source.h)
 */
#ifndef KV_STORE_MIGRATE_SLOT_CHECK_H
#define KV_STORE_MIGRATE_SLOT_CHECK_H

#include "kvcore/store/exec/exec.h"

/* Returns whether the request may be executed here. If not, either the reply is complete or the outcome parks the
 * request. */
bool slot_check_request(struct store *store, struct session *session, const struct kv_request *request,
                        struct kv_reply *reply, struct store_outcome *outcome);

enum slot_access { SLOT_OPEN, SLOT_WAITING, SLOT_REMOTE };

/* Checks the slot of a reference. Sets *ret_slot to -1 if there is no slot: for the root, an inode without a key, or an
 * id that is not on this shard. */
enum slot_access slot_check_ref(const struct store *store, const struct kv_ref *ref, int *ret_slot);

/* Returns whether the reference belongs to another shard. A spread directory does not, if this shard has a copy. */
bool slot_check_is_remote(const struct store *store, const struct kv_ref *ref);

/* Fails the request with KV_MOVED, which makes the client read the slot map and retry. */
int slot_check_reject_map(struct exec *exec, const char *reason);

/* Returns whether a client with an older map addresses a copy of a spread directory that this shard no longer has. The
 * reply is then KV_MOVED, because -ESTALE would not tell the client which map it needs. The store must have a map. */
bool slot_check_is_for_former_copy(const struct store *store, const struct kv_request *request);

/* Returns the routing version to send with -ESTALE, or 0 if no other shard can have the inode. */
uint64_t slot_check_stale_version(const struct store *store);

#endif
