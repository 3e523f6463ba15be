/* Decodes the blocks of a snapshot, and passes their contents to a build (kvcore/tree/mutate/tree_loader.h) or only
 * checks them. */
#ifndef KV_PERSIST_SNAPSHOT_SNAPSHOT_LOAD_H
#define KV_PERSIST_SNAPSHOT_SNAPSHOT_LOAD_H

#include "kvcore/persist/snapshot/snapshot_format.h"
#include "kvcore/tree/mutate/tree_loader.h"

struct load {
    struct tree_loader *build; /* NULL: only check */
    struct snapshot_counts counts;
    const char *wrong; /* static */
};

/* Takes the payload of a BLOCK_NODES. -EBADMSG and `wrong`; -ENOMEM. */
int load_nodes(struct load *load, struct bytes payload);
/* Takes the payload of the BLOCK_END, and compares its counts with what was loaded. -EBADMSG and `wrong`. */
int load_counts(struct load *load, struct bytes payload);

#endif
