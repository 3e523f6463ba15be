/* The part of a store that the log and the snapshots describe: names and nodes, the lasting sessions with their
 * answers, the history, and the place in a cluster. Pure.
 *
 * Two things change this state: a request (exec_apply), and a record that a start or a replica reads
 * (kvcore/engine/apply.h). Both use the functions below, so equal records give equal states. Connections, leases, locks
 * and waiting requests are in struct store (store.h): no record describes them.
 */
#ifndef KV_STORE_STATE_STATE_H
#define KV_STORE_STATE_STATE_H

#include "kvcore/store/state/history.h"
#include "kvcore/store/state/sessions.h"
#include "kvcore/store/state/slot_ownership.h"
#include "kvcore/store/state/traverse_dirs.h"
#include "kvcore/tree/tree.h"

struct store_state {
    struct tree *tree;
    struct sessions sessions;
    struct history history;
    struct placement placement;
    struct passages passages; /* no record describes these, but every effect concerns them */
    uint64_t index;           /* of the last change */
    int64_t last_time_ns;     /* time of the last change */
    uint64_t names_index;     /* version of the last change that moved a directory, or raised the lead */
};

/* The version that the change with this index gives. Clients see only versions, also as the indexes of `watch`. */
static inline uint64_t state_version(const struct store_state *state, uint64_t index)
{
    return index + state->placement.lead;
}

/* The index of the change that gave this version, or of a later one. */
static inline uint64_t state_index(const struct store_state *state, uint64_t version)
{
    version = version > state->names_index ? version : state->names_index;
    return version > state->placement.lead ? version - state->placement.lead : version != 0;
}

/* Makes an empty state, without a tree and a history. */
void state_init(struct store_state *state);

/* Applies an effect to the tree and notes it in the history. Negative: nothing has changed (tree_apply). */
int state_apply(struct store_state *state, struct effect *effect);

/* Ends a change: the effects since the last call were the change `index`, made at this time. */
void state_end(struct store_state *state, uint64_t index, int64_t time_ns);

/* The sessions must hold nothing but answers. Accepts a zeroed state. */
void state_close(struct store_state *state);

#endif
