/* Tracks the keys whose watchers want the event `close`. The node sees no opens, so a mount must report a close with a
 * request. To save that request for all other files, the replies to a mount say whether its file is watched.
 *
 * A `watch` with the option `long` registers its keys until the session sends `bye`. Otherwise a registration outlasts
 * its connection by SESSION_RETENTION_MS, so that a watcher that returns finds the closes in the history.
 *
 * The log records which sessions have registered keys, but not the keys. After a restart or failover, every file counts
 * as watched until those sessions have registered again, for at most SESSION_RETENTION_MS. Keys are stored as hashes: a
 * collision only costs a request.
 */
#ifndef KV_STORE_SESSION_CLOSE_WATCHERS_H
#define KV_STORE_SESSION_CLOSE_WATCHERS_H

#include "kvcore/store/exec/exec.h"

/* Beyond either limit, a session registers all that its user may read instead. */
enum { CLOSE_WATCHERS_KEYS_MAX = 65536, CLOSE_WATCHERS_SESSION_KEYS_MAX = 1024 };

/* Registers the keys of a `watch` request. Returns -ENOMEM on failure. */
int close_watchers_add(struct exec *exec, const struct bytes *keys, size_t count);
/* Registers every key for a session that has watched an earlier primary. */
void close_watchers_inherit(struct store *store, struct session *session);
/* Call this periodically. A session that has not registered again in time no longer counts as a watcher. */
void close_watchers_review(struct store *store);
/* A watcher registers only with shards that have slots, so a shard gets the registrations with its first slots. The
 * export calls `add` for each, and stops at the first error. The import returns -ENOMEM on failure. */
int close_watchers_export(const struct store *store, int (*add)(struct buf *out, uint64_t hash, uint64_t left_ms),
                          struct buf *out);
int close_watchers_import(struct store *store, uint64_t hash, uint64_t left_ms);
/* Ends the session's registrations in `delay_ms`. */
void close_watchers_remove(struct store *store, struct session *session, int64_t delay_ms);
/* Returns whether any key is registered. */
bool close_watchers_exist(struct store *store);

/* Mark the watched files in a successful reply. Call the first before the reply is cached, and the second once it has
 * its post-op attributes. A reply without attributes gets nil post-op attributes as its mark. */
void close_watchers_mark_result(struct exec *exec);
void close_watchers_mark_post_op(struct exec *exec);

#endif
