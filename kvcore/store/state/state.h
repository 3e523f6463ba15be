/* The persistent, replicated state of a store: the tree, the client sessions that outlive their connections, their
 * cached replies, the recent events for `watch`, and the ownership of hash slots. Does no I/O.
 *
 * The state is changed by requests (exec_apply) and by log records that recovery or a replica applies
 * (kvcore/engine/apply.h). Both use the functions below, so equal records produce equal states. Connections, leases,
 * locks and waiting requests are not logged, and are kept in struct store (store.h).
 */
#ifndef KV_STORE_STATE_STATE_H
#define KV_STORE_STATE_STATE_H

#include "kvcore/store/state/history.h"
#include "kvcore/store/state/sessions.h"
#include "kvcore/store/state/slot_ownership.h"
#include "kvcore/store/state/traverse_dirs.h"
#include "kvcore/tree/tree.h"

/* What the store still had when it last started an epoch after a possible loss of writes. Snapshots omit it. */
struct kept_writes {
    uint64_t first_sequence; /* of the tree before that epoch */
    uint64_t epoch, version; /* of the last record before that epoch; 0 if unknown */
};

struct store_state {
    struct tree *tree;
    struct sessions sessions;
    struct history history;
    struct slot_ownership ownership;
    struct traverse_dirs traverse_dirs; /* not logged, but updated by every effect */
    uint64_t index;                     /* log index of the last write */
    int64_t last_time_ns;               /* time of the last write */
    uint64_t names_index;   /* version of the last write that renamed a directory or raised the version offset */
    uint64_t applied_epoch; /* a lower bound for the epoch of the last record */
    struct kept_writes kept;
};

/* Returns the version that the write with this log index assigns. Clients see only versions, including as the indexes
 * of `watch`. */
static inline uint64_t state_version(const struct store_state *state, uint64_t index)
{
    return index + state->ownership.version_offset;
}

/* Returns the log index of the write that assigned this version, or of a later write. */
static inline uint64_t state_index(const struct store_state *state, uint64_t version)
{
    version = version > state->names_index ? version : state->names_index;
    return version > state->ownership.version_offset ? version - state->ownership.version_offset : version != 0;
}

/* Initializes an empty state, without a tree or a history. */
void state_init(struct store_state *state);
/* Sets the tree, and gives it the spread directories of the current slot map. */
void state_set_tree(struct store_state *state, struct tree *tree);

/* Applies one mutation (effect.h) to the tree and records it in the history of recent events for `watch`. On failure
 * returns an error of tree_apply, leaving the state unchanged. */
int state_apply(struct store_state *state, struct effect *effect);

/* Ends a write: the effects since the last call have this index and time. */
void state_end(struct store_state *state, uint64_t index, int64_t time_ns);

/* The sessions must hold nothing but cached replies. Accepts a zeroed state. */
void state_close(struct store_state *state);

#endif
