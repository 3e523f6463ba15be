/* Applies log records to a store's state. Recovery, replicas and tests all use this one function, so they reach the
 * same state from the same records. This module does no I/O.
 */
#ifndef KV_ENGINE_APPLY_H
#define KV_ENGINE_APPLY_H

#include "kvcore/persist/aof/record.h"
#include "kvcore/store/exec/store.h"

/* Replays a request: applies its effects, restores its session's reply or event, and updates the history. The record
 * must have a valid checksum, and must follow state->index. `sinks` are notified of the effects, and may be NULL.
 * Returns -EBADMSG if an effect is invalid or inconsistent with the tree, or -ENOMEM. The state is unusable after an
 * error. */
int apply_record(struct store_state *state, const struct record *record, struct store_sink *sinks);

#endif
