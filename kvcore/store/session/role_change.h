/* Switches a store between primary and replica, and prepares its sessions for the new role. */
#ifndef KV_STORE_SESSION_ROLE_CHANGE_H
#define KV_STORE_SESSION_ROLE_CHANGE_H

#include "kvcore/store/exec/store.h"

/* Makes the store a replica of `primary`, or changes a replica's primary. The tree is kept. All sessions lose their
 * unlogged state (connections, leases, locks and holds on unlinked inodes), and nothing is logged. A session that still
 * has a connection keeps it until store_session_disconnect. */
void store_become_replica(struct store *store, const char *primary);
/* Makes a replica the primary, and starts the grace period for the resumable sessions, as after a restart. */
void store_become_primary(struct store *store);

/* --- internal to the store --- */

/* Takes over the resumable sessions of an earlier run, and starts the grace period. */
void store_restore_sessions(struct store *store, struct sessions *sessions);
/* Drops the session's leases, locks and holds, without logging anything. */
void store_drop_unlogged_state(struct store *store, struct session *session);
/* On a replica, reduces the session to its logged state, without logging anything. */
void store_strip_session(struct store *store, struct resumable_session *resumable);

#endif
