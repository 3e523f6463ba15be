/* Releases the resources of ended sessions incrementally. A session may have a million locks, leases or unlinked
 * inodes, and releasing them in one step would stall all clients for up to a second.
 *
 * When a session ends, up to CLEANUP_SLICE resources of each kind are released immediately. Until a later slice handles
 * the rest:
 *   - a lock is abandoned (locks.h), and still conflicts with other locks;
 *   - a lock of an expired session is still held by that session (fencing.h);
 *   - a lease is abandoned (leases.h), and only takes memory;
 *   - an unlinked inode stays allocated.
 */
#ifndef KV_STORE_SESSION_CLEANUP_H
#define KV_STORE_SESSION_CLEANUP_H

#include "kvcore/store/exec/store.h"

enum { CLEANUP_SLICE = 4096 };

/* Sets the callback that signals work for store_run_cleanup. With NULL, the default, a session releases everything as
 * soon as it ends. */
void cleanup_set_callback(struct store *store, void (*on_cleanup)(void *user), void *user);

/* --- internal to the store --- */

/* Returns how many resources of one kind may be released in one step. */
static inline size_t cleanup_limit(const struct store *store) { return store->on_cleanup ? CLEANUP_SLICE : SIZE_MAX; }

bool cleanup_has_work(const struct store *store);
/* Calls on_cleanup if there is work. */
void cleanup_schedule(struct store *store);

/* Postpones releasing an ending session's unlinked inodes if they are too many for one step, or if the primary has lost
 * its lease and so cannot log the release. */
void cleanup_postpone_holds(struct store *store, struct session *session);
/* Releases one slice of the postponed inodes. */
void cleanup_release_holds(struct store *store);
/* Frees the list of postponed inodes without releasing them. */
void cleanup_drop_holds(struct store *store);

#endif
