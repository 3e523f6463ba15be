/* Durability levels: how safe a change must be before its answer leaves. A node has a default, a request may ask for
 * more. */
#ifndef KV_RPC_DURABILITY_H
#define KV_RPC_DURABILITY_H

#include "kvcore/base/bytes.h"

#include <stdbool.h>
#include <stdint.h>

/* Each level includes those before it. */
enum durability {
    DURABILITY_MEMORY,     /* the change is in memory; it is logged at the loop's next turn */
    DURABILITY_WRITTEN,    /* write(2) of its record has returned: the change survives the end of the process */
    DURABILITY_REPLICATED, /* so it has on every replica in sync: the change survives the end of the machine */
    DURABILITY_SYNCED,     /* fdatasync(2) has returned as well, everywhere: the change survives a power loss */
};

/* What the answer to a request waits for: until the log has reached `level` up to `index`. Index 0: nothing. */
struct store_wait {
    uint64_t index;
    enum durability level;
    bool reads; /* the request changed nothing; it waits for the changes of others that it has read */
};

extern const char *const durability_names[]; /* indexed by level; ends with NULL */

bool durability_of(struct bytes name, enum durability *ret_level);

#endif
