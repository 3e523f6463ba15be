/* Hands sessions and locks over to another shard when their inodes migrate there. Does no I/O.
 *
 * A client has a separate session on each shard, all with the same session key, which identifies the client. The source
 * lists the sessions that can outlive a connection by session key, with their locks on the migrating inodes. The target
 * assigns the locks to its session with that key, creating the session if necessary. A new session starts disconnected:
 * it has one lease duration to connect, and like any other session it is queried whether an unlinked file is still
 * open.
 *
 * Cached replies and unlinked inodes stay at the source. A client resends a write to the shard where it first sent it,
 * and searches the other shards for a file that has moved.
 */
#ifndef KV_STORE_MIGRATE_LOCK_HANDOFF_H
#define KV_STORE_MIGRATE_LOCK_HANDOFF_H

#include "kvcore/store/exec/store.h"

/* Returns a connection-bound session that holds a lock on a migrating inode, or NULL. Such a lock cannot be handed
 * over. */
const struct session *lock_handoff_blocker(const struct store *store, const struct migrating_set *migrating);

/* Returns whether a session may still reclaim a lock on the inode, or on one below it, after a failover. */
bool lock_handoff_awaits_reclaim(const struct store *store, uint64_t id);

/* Recalls all leases on the migrating inodes. *ret_wait must be NULL before the call, and is non-NULL until every
 * client has dropped its cached copies; wait_disown_all ends the wait early. Returns -ENOMEM on failure. */
int lock_handoff_recall_leases(struct store *store, const struct migrating_set *migrating, struct wait **ret_wait);

/* Appends the list of sessions and locks to `out`. Returns -ENOMEM on failure. */
int lock_handoff_encode(struct buf *out, const struct store *store, const struct migrating_set *migrating);

/* Imports such a list. This writes log records of its own, so a request must call it before its first effect. Returns
 * -EPROTO, -ENOLCK, KV_BUSY or -ENOMEM on failure, possibly after importing part of the list. */
int lock_handoff_receive(struct store *store, struct bytes list);

/* Drops all locks on an inode that no longer belongs to this shard. */
void lock_handoff_drop_locks(struct store *store, uint64_t id);

#endif
