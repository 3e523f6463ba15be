/* Applies records of the log to a store's state. This is the only way from a record back to the changes that it
 * describes: for a starting node, for a replica, and for tests. Pure. */
#ifndef KV_ENGINE_APPLY_H
#define KV_ENGINE_APPLY_H

#include "kvcore/persist/aof/record.h"
#include "kvcore/store/exec/store.h"

/* Repeats what the request did: its effects, the answer or event of its session, and the history. The record must be
 * whole, and must follow state->index. `sinks`: those of a running store, which hear of the change; NULL: nobody does.
 * -EBADMSG: an effect is invalid, or does not fit the tree; -ENOMEM. After an error the state is useless. */
int apply_record(struct store_state *state, const struct record *record, struct store_sink *sinks);

#endif
