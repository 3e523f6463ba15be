/* Begins and ends sessions, and records them in the log. sessions.h has their states. */
#ifndef KV_STORE_SESSION_EXEC_SESSION_H
#define KV_STORE_SESSION_EXEC_SESSION_H

#include "kvcore/store/exec/exec.h"

/* Begins a session. Its id is unique within a run of the store. */
void store_session_begin(struct store *store, struct session *session);
/* Ends a session and releases everything that it held. */
void store_session_end(struct store *store, struct session *session);
/* The session's connection is gone. The session ends, unless it is a lasting one whose client has not said bye: that
 * one waits for the client's next connection. */
void store_session_leave(struct store *store, struct session *session);
/* The next lost session: silent for too long, or away for a term. It has lost its leases and everything that it held.
 * Or a session whose client must reconnect because a lock was revoked (fencing.h). The caller closes its connection if
 * it has one. NULL: none. Also forgets sessions that have been away for very long. */
struct session *store_next_lost(struct store *store);

/* Must the request wait while store_may_log is false? Not if it logs nothing and reads no data, or is rejected. */
bool store_needs_lease(const struct store *store, const struct session *session, const struct kv_request *request);
/* Completes the ends of sessions that were postponed. Releases a slice of their inodes (cleanup.h). */
void store_end_postponed(struct store *store);

/* --- internal to the store --- */

exec_handler exec_HELLO, exec_BYE, exec_CLAIM, exec_CLIENTS, exec_KILL;

/* Checks that there is room on the disk for the request's record, and in the session for its answer. Negative with a
 * text in the reply. */
int store_admit(struct store *store, struct session *session, const struct kv_request *request, struct kv_reply *reply);
void sessions_info(const struct store *store, struct kv_fields *fields);
/* A session of another shard has come along with its slots. Unless this store has one with that key, begins it as one
 * that is away, by a record of its own. KV_BUSY, -ENOMEM. */
int store_session_await(struct store *store, uint64_t key, uint32_t lease_ms, struct bytes client);
/* Writes a record with the session's present flags. Not inside a request that has changed something. */
void store_log_session(struct store *store, const struct resumable_session *resumable);
/* Frees store->ended_holds without releasing the inodes. */
void store_drop_ended_holds(struct store *store);
/* Frees the lasting sessions without logging anything, as if the process had ended here. */
void store_drop_sessions(struct store *store);

#endif
