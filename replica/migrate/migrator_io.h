/* Carries out what the mover (migrator.h) asks for, with the other shards, the sentinels and the log. A node outside
 * any cluster pays one comparison for each effect.
 *
 * Links to other nodes are made when needed (kvcore/client/link/peers.h). A shard's primary is looked for where it last
 * was, then where a replica says, then at the shard's other addresses in turn; likewise a sentinel that answers.
 */
#ifndef KV_REPLICA_MIGRATE_MIGRATOR_IO_H
#define KV_REPLICA_MIGRATE_MIGRATOR_IO_H

#include "replica/host/replication.h"

struct courier;

/* The membership has started, and is borrowed with its engine. -ENOMEM. */
int courier_new(struct replication *replication, struct courier **ret_courier);
/* Before the membership is closed. on_closed fires when the loop no longer uses the courier; at once for NULL. */
void courier_free(struct courier *courier, void (*on_closed)(void *user), void *user);

#endif
