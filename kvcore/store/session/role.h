/* Switches a store between primary and replica, and prepares its sessions for the new role. */
#ifndef KV_STORE_SESSION_ROLE_H
#define KV_STORE_SESSION_ROLE_H

#include "kvcore/store/exec/store.h"

/* The store follows another node from now on, or follows `primary` now. Its tree stays. All sessions lose what the log
 * does not describe: connections, leases, locks, nodes without a name. Nothing of this is recorded. Sessions that still
 * have a connection keep it until store_session_leave. */
void store_follow(struct store *store, const char *primary);
/* Ends that: the clients of the lasting sessions are expected back, as after a restart. */
void store_lead(struct store *store);

/* --- internal to the store --- */

/* Takes over the lasting sessions of an earlier run, and expects their clients back. */
void store_expect_sessions(struct store *store, struct sessions *sessions);
/* In a store that follows: leaves of the session what the log describes, and records nothing. */
void store_retire(struct store *store, struct resumable_session *resumable);

#endif
