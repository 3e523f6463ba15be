/* Durability levels: how far a write must have progressed before its reply is sent. Each node has a default level, and
 * a request may ask for a higher one.
 */
#ifndef KV_RPC_DURABILITY_H
#define KV_RPC_DURABILITY_H

#include "kvcore/base/bytes.h"

#include <stdbool.h>
#include <stdint.h>

/* Each level up to DURABILITY_SYNCED implies the preceding ones. */
enum durability {
    DURABILITY_MEMORY,     /* applied in memory; logged in the next event-loop iteration */
    DURABILITY_WRITTEN,    /* write(2) of the record has returned; survives a process crash */
    DURABILITY_REPLICATED, /* also written on every in-sync replica; survives the loss of the machine */
    DURABILITY_SYNCED,     /* fdatasync(2) has also returned on all of these nodes; survives a power failure */
    /* No request can ask for this. It guarantees only DURABILITY_REPLICATED, and also waits until the primary has
     * started to sync the record (write_throttle.h). */
    DURABILITY_THROTTLED,
};

/* The condition for sending a reply: the log must reach `level` up to `index`. With index 0 the reply does not wait. */
struct durability_wait {
    uint64_t index;
    enum durability level;
    bool is_read; /* the request wrote nothing, and waits for the writes that it has observed */
};

extern const char *const durability_names[]; /* indexed by level; NULL-terminated */

bool durability_parse(struct bytes name, enum durability *ret_level);

#endif
