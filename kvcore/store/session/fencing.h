/* Fences a session that has lost a lock: it cannot write under the lock, and cannot reclaim it. Pure. Internal to the
 * store.
 *
 * A session loses locks when it expires, when it is killed, and when its user loses the permission for them.
 *
 * REQUESTS IN FLIGHT. A request with the option `locked` fails with KV_LOCKLOST unless its session holds a lock on the
 * file. The check needs no history, so it also holds for a request that is resent to a new primary or to another shard.
 * A mount loses all its locks on a file or none, so the request need not name a lock.
 *
 * EXPIRY. The locks of an expired session move to store->expired_locks, where they block no request. When a conflicting
 * lock is granted, the session's expired locks on that file are dropped. The client can reclaim the others when it is
 * back. The table is only in memory, so a restart, a failover or a slot migration makes the loss permanent.
 *
 * GRACE PERIOD. A new primary does not know the locks, and has to trust a reclaim. That is safe only if the client
 * knows of all its losses (RFC 8881, 8.4.3). The log therefore has a flag for each session, `locks_unchecked`:
 *
 *   the session loses a lock ──> the flag is logged ──> committed ──> a grant to another session may leave
 *   the client reconnects ──> checks each lock ──> claim {checked} ──> the flag is cleared
 *
 * While the flag is set, a new primary rejects all reclaims of the session. An expired session gets the flag when its
 * client returns; until then no primary expects it. After a revocation the store closes the connection of a mount, so
 * that the mount checks its locks, and so that an earlier check cannot clear the flag. A killed session leaves no
 * record to flag, so its client withholds the reclaims (kvcore/client/channel.c).
 *
 * Rejected: a notification for each lost lock. An older mount would break the connection on it, and it could be lost
 * with the primary, so the flag would be needed anyway.
 */
#ifndef KV_STORE_SESSION_FENCING_H
#define KV_STORE_SESSION_FENCING_H

#include "kvcore/store/exec/exec.h"

/* For a request with the option `locked`. KV_LOCKLOST, or the error of the lookup. */
int fencing_check(struct exec *exec);
/* Such a request was denied with -EACCES. Replaces the error by KV_LOCKLOST if the session has no lock. */
void fencing_explain_denial(struct exec *exec);

/* locks_acquire on the store's table. If it returns 1, wait->on_granted must call fencing_note_grant. */
int fencing_take(struct store *store, uint64_t id, const struct lock_spec *spec, struct lock_wait *wait);
void fencing_note_grant(struct store *store, uint64_t id, const struct lock_spec *spec);
/* Extends the wait of a grant's reply until every earlier loss of a lock is safe in the log. */
void fencing_delay_grant(const struct store *store, struct store_wait *wait);

/* Runs `lock` with the option `reclaim`. KV_LOCKLOST, -ENOLCK, -ENOMEM. */
int fencing_reclaim(struct exec *exec, uint64_t id, const struct lock_spec *spec);
/* Runs `claim` with the option `checked`. */
int fencing_note_checked(struct exec *exec);

/* These end the locks of a session that has no waiting request; cleanup.h continues with a large number. After
 * fencing_expire_locks, which handles `max` locks at once, the session may reclaim them. */
void fencing_expire_locks(struct store *store, struct session *session, size_t max);
void fencing_end_expired_locks(struct store *store, struct session *session);
void fencing_end_locks(struct store *store, struct session *session);

/* The session has lost a lock and continues. May be called inside a request, so the record is written later, by
 * fencing_log_revocations. */
void fencing_note_revoked(struct store *store, struct session *session);
void fencing_log_revocations(struct store *store);
/* The next session whose connection the caller must close. NULL: none. */
struct session *fencing_next_to_disconnect(struct store *store);

#endif
