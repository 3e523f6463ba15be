/* Releases what ended sessions have left behind, in slices. A session may have a million locks, leases or unlinked
 * inodes, and releasing them at once would stall all clients for up to a second.
 *
 * The end of a session releases up to CLEANUP_SLICE of each at once. If that is not all, then until its slice has run
 *   - a lock is abandoned (locks.h), and still conflicts with others;
 *   - a lock of an expired session is still held by that session (fencing.h);
 *   - a lease is abandoned (leases.h), and only takes memory;
 *   - an unlinked inode stays.
 */
#ifndef KV_STORE_SESSION_CLEANUP_H
#define KV_STORE_SESSION_CLEANUP_H

#include "kvcore/store/exec/store.h"

enum { CLEANUP_SLICE = 4096 };

/* From now on on_cleanup is called when there is work for cleanup_step. NULL, the default: the end of a session
 * releases everything at once. */
void cleanup_set_callback(struct store *store, void (*on_cleanup)(void *user), void *user);

/* Runs one slice. True: more work remains. */
bool cleanup_step(struct store *store);

/* --- internal to the store --- */

/* How many things of one kind may be released at once. */
static inline size_t cleanup_limit(const struct store *store) { return store->on_cleanup ? CLEANUP_SLICE : SIZE_MAX; }

/* Calls on_cleanup if there is work. */
void cleanup_schedule(struct store *store);

#endif
