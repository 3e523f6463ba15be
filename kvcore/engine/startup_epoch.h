/* The decisions that a node makes at startup from its data directory: which node id it has, and whether its store
 * continues the last epoch or starts a new one (kvcore/persist/aof/epoch.h).
 */
#ifndef KV_ENGINE_STARTUP_EPOCH_H
#define KV_ENGINE_STARTUP_EPOCH_H

#include "kvcore/engine/engine.h"

/* Reads node.conf before recovery, to get the node id and to detect a newer format. A directory without node.conf gets
 * a new id, and the file is written after everything else has been read. A copied directory also gets a new id, because
 * the original may still be running. On failure, returns a negative error and sets loading->errmsg. */
int startup_identify(struct engine_loading *loading, struct disk *disk);

/* Gives the node a new id after recovery, if its store has no keys and belongs to no cluster. Hosts from one machine
 * image have the same node.conf, which startup_identify cannot recognize as a copy, and a shard admits each id only
 * once. Nothing refers to the id of such a node, and its data remains as it is. */
void startup_renew_empty_id(struct engine_loading *loading);

/* Plans the epoch after recovery: sets loading->conf to the values to save, and loading->epoch_record if a new epoch
 * starts. `replies_after_write` means that no reply is sent before its write is in the log. A shard member
 * (`is_member`) starts as a replica, and starts no epoch. Returns -ENOMEM on failure. */
int startup_plan_epoch(struct engine_loading *loading, struct disk *disk, bool replies_after_write, bool is_member);

#endif
