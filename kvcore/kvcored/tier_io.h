/* Connects a node to its bucket. While the node is the primary, it runs a tier (kvcore/bucket/tier.h) on the event
 * loop, the log and the bucket's threads. While it is a replica, it only runs the checks (kvcore/bucket/checker.h).
 */
#ifndef KV_KVCORED_TIER_IO_H
#define KV_KVCORED_TIER_IO_H

#include "kvcore/kvcored/config.h"
#include "replica/host/replication.h"

struct tier_io;

/* Call this when the engine has loaded, before replication starts. Borrows both arguments, and does no I/O. */
int tier_io_new(struct replication *replication, const struct config *config, struct tier_io **ret_io,
                struct errmsg *errmsg);
/* Detaches the tier at once, and frees the struct when the loop has closed its handles. Accepts NULL. */
void tier_io_free(struct tier_io *io);

/* Call this after the settings have changed. Also starts a check, because a file of credentials may have changed. */
void tier_io_configure(struct tier_io *io);
/* Checks the bucket again. Until that check has ended, `info` does not report the state `ok`. */
void tier_io_recheck(struct tier_io *io);

/* Returns whether the store has nothing in the bucket, and nothing on its way there or left to delete. */
bool tier_io_is_empty(const struct tier_io *io);
/* Returns whether the checks have found the store's objects at the configured place. */
bool tier_io_is_confirmed(const struct tier_io *io);

#endif
