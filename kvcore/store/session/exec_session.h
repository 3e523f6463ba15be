/* Starts, resumes, expires and ends sessions, and records these events in the log. sessions.h has the state diagram. */
#ifndef KV_STORE_SESSION_EXEC_SESSION_H
#define KV_STORE_SESSION_EXEC_SESSION_H

#include "kvcore/store/exec/exec.h"

/* Starts a session, with an id that is unique within this run of the store. */
void store_session_begin(struct store *store, struct session *session);
/* Ends a session and releases everything that it held. */
void store_session_end(struct store *store, struct session *session);
/* Call this when the session's connection has closed. The session ends, unless it is resumable and its client has not
 * sent `bye`. In that case it waits for the client to reconnect. */
void store_session_disconnect(struct store *store, struct session *session);
/* Returns the next session whose connection, if it has one, the caller must close, or NULL. The session has either just
 * expired and lost everything that it held, because it was unresponsive or disconnected for too long, or its client
 * must reconnect because a lock was revoked (fencing.h). Also removes sessions that expired long ago. */
struct session *store_next_session_to_close(struct store *store);

/* Returns whether the request reads no data, and so waits neither for replicas nor for the primary's lease. `clients`
 * is such a request, because an operator needs it most while writes are stalled. `locks` is not: it reveals keys. */
bool store_is_status_request(const struct kv_request *request);

/* Returns whether the request must wait while store_may_log is false. It need not if it neither logs nor reads data, or
 * if it will be rejected. */
bool store_needs_lease(const struct store *store, const struct session *session, const struct kv_request *request);
/* Runs one slice of the cleanup after ended sessions (cleanup.h). Returns whether more work remains. */
bool store_run_cleanup(struct store *store);

/* --- internal to the store --- */

exec_handler exec_HELLO, exec_BYE, exec_CLAIM, exec_CLIENTS, exec_KILL;

/* Checks that there is disk space for the request's record, and space in the session for its cached reply. On failure
 * returns a negative error and sets a message in the reply. */
int store_admit(struct store *store, struct session *session, const struct kv_request *request, struct kv_reply *reply);
void sessions_info(const struct store *store, struct kv_fields *fields);
/* Imports a session that another shard hands over with its slots. Unless this store has a live session with that key,
 * starts it as a disconnected session, in a record of its own. Returns KV_BUSY or -ENOMEM on failure. */
int store_session_import(struct store *store, uint64_t key, uint32_t lease_ms, struct bytes client);
/* Frees the resumable sessions without logging anything, as if the process had exited. */
void store_drop_sessions(struct store *store);

#endif
