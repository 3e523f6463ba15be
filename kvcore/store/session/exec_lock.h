/* Handles the file lock operations. As in NFS, a restart or failover starts a grace period in which client sessions
 * reclaim their locks.
 */
#ifndef KV_STORE_SESSION_EXEC_LOCK_H
#define KV_STORE_SESSION_EXEC_LOCK_H

#include "kvcore/locks/wal_index.h"
#include "kvcore/store/exec/exec.h"

/* Ends the grace period once every session has reclaimed its state or has had a lease duration to do so. Also serves
 * the waiting requests for locks that can no longer be reclaimed. Returns whether the grace period is over. */
bool store_end_grace_if_due(struct store *store);

/* --- internal to the store --- */

exec_handler exec_LOCK, exec_UNLOCK, exec_GETLOCK, exec_LOCKS;

/* Copies the start of a regular file to `head`, and returns it. The result is empty if that part is in the bucket. */
struct bytes store_read_index_head(const struct inode *inode, char head[WAL_HEAD_BYTES]);
/* Fails a `write` with EBUSY if it may undo another host's change to a shared index (kvcore/locks/wal_index.h). */
[[nodiscard]] int exec_lock_check_index_write(struct exec *exec, const struct inode *inode);

/* Fails the session's waiting lock requests with EACCES where its user has lost the permission. */
void store_cancel_unauthorized_locks(struct store *store, struct session *session);
/* Call this before a session loses its locks. See locks_abort_turns; the requests fail with ENOLCK. */
void store_abort_turns(struct store *store, struct session *lost, uint64_t only);
/* Fails the waiting lock requests for migrating inodes with KV_MOVED. Their clients resend them, and they are then
 * parked. */
void store_cancel_migrating_locks(struct store *store, const struct migrating_set *migrating);

#endif
