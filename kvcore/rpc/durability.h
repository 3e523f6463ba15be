/* Durability levels: how far a write must have progressed before its reply is sent. Each node has a default level, and
 * a request may ask for a higher one.
 */
#ifndef KV_RPC_DURABILITY_H
#define KV_RPC_DURABILITY_H

#include "kvcore/base/bytes.h"

#include <stdint.h>

/* Each level up to DURABILITY_SYNCED implies the preceding ones. */
enum durability {
    DURABILITY_MEMORY,     /* applied in memory; logged in the next event-loop iteration */
    DURABILITY_WRITTEN,    /* write(2) of the record has returned; survives a process crash */
    DURABILITY_REPLICATED, /* also written on every in-sync replica; survives the loss of the machine */
    DURABILITY_SYNCED,     /* fdatasync(2) has also returned on all of these nodes; survives a power failure */
    /* No request can ask for this. It guarantees DURABILITY_REPLICATED in a shard and DURABILITY_WRITTEN elsewhere, and
     * also waits until the disks have caught up (flow_control.h). */
    DURABILITY_THROTTLED,
    DURABILITY_THROTTLED_SYNCED, /* the same, but it guarantees DURABILITY_SYNCED */
};

static inline bool durability_needs_sync(enum durability level)
{
    return level == DURABILITY_SYNCED || level == DURABILITY_THROTTLED_SYNCED;
}

static inline bool durability_is_throttled(enum durability level) { return level >= DURABILITY_THROTTLED; }

/* The condition for sending a reply: the log must reach `level` up to `index`. With index 0, the reply waits for no
 * record, but from DURABILITY_REPLICATED on it still needs the primary's lease. */
struct durability_wait {
    uint64_t index;
    enum durability level;
    bool is_read; /* the request wrote nothing, and waits for the writes that it has observed */
};

extern const char *const durability_names[]; /* indexed by level; NULL-terminated */

bool durability_parse(struct bytes name, enum durability *ret_level);

#endif
