/* What a start decides from the files of a data directory, before and after recovery: which node this is, and whether
 * the store goes on where it ended or begins a new epoch (kvcore/persist/aof/epoch.h). */
#ifndef KV_ENGINE_STARTUP_EPOCH_H
#define KV_ENGINE_STARTUP_EPOCH_H

#include "kvcore/engine/engine.h"

/* Before recovery: reads node.conf, which tells this node's id and whether a newer kvfs has used the directory. A
 * directory without node.conf gets one when everything else has been read. A copy gets a node id of its own, since the
 * original may still be running. Negative, perhaps with a sentence in loading->errmsg. */
int start_identify(struct engine_loading *loading, struct disk *disk);

/* After recovery: sets loading->conf as it is to be saved, and loading->epoch if an epoch begins.
 * `tells_what_is_written`: no answer leaves before the log has its change. `member`: the store is to follow, and begins
 * no epoch. -EIO, -ENOMEM. */
int start_plan(struct engine_loading *loading, struct disk *disk, bool tells_what_is_written, bool member);

#endif
