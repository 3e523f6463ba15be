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

/* Sets the callback that signals work for cleanup_step. With NULL, the default, a session releases everything as soon
 * as it ends. */
void cleanup_set_callback(struct store *store, void (*on_cleanup)(void *user), void *user);

/* Runs one slice. Returns whether more work remains. */
bool cleanup_step(struct store *store);

/* --- internal to the store --- */

/* Returns how many resources of one kind may be released in one step. */
static inline size_t cleanup_limit(const struct store *store) { return store->on_cleanup ? CLEANUP_SLICE : SIZE_MAX; }

/* Calls on_cleanup if there is work. */
void cleanup_schedule(struct store *store);

#endif
