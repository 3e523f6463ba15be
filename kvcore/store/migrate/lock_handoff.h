/* The sessions and locks that go along when nodes leave for another shard. Pure.
 *
 * A client has a session of its own at each shard, all with one key. The source lists its lasting sessions by key, with
 * their locks on what leaves. The target gives the locks to its session of that key, and begins one where it has none.
 * Such a session is away: it has a term to connect, and is asked about open files like any other.
 *
 * Answers and nodes without a name stay at the source. A client repeats a change where it first sent it, and seeks a
 * file that is not where it was.
 */
#ifndef KV_STORE_MIGRATE_LOCK_HANDOFF_H
#define KV_STORE_MIGRATE_LOCK_HANDOFF_H

#include "kvcore/store/exec/store.h"

/* A session that has a lock there and does not last; NULL: there is none. Such a lock cannot go along. */
const struct session *companions_hindrance(const struct store *store, const struct migrating_set *migrating);

/* Recalls all leases on the inodes that leave. *ret_wait, which is NULL before, is not NULL until every cache
 * has dropped them; end it early by wait_disown_all. -ENOMEM. */
int store_recall(struct store *store, const struct migrating_set *migrating, struct wait **ret_wait);

/* Appends the list. -ENOMEM. */
int companions_encode(struct buf *out, const struct store *store, const struct migrating_set *migrating);

/* Takes such a list in. Makes records of its own, so a request calls it before its first effect. -EPROTO, -ENOLCK,
 * KV_BUSY, -ENOMEM: a part may have been taken. */
int companions_receive(struct store *store, struct bytes list);

/* Ends all locks on a node that is no longer this shard's. */
void companions_forget(struct store *store, uint64_t id);

#endif
