/* Creates and destroys a store, and replaces its state. */
#ifndef KV_STORE_LIFECYCLE_H
#define KV_STORE_LIFECYCLE_H

#include "kvcore/store/exec/store.h"

/* Initializes a store with an empty tree. Returns -ENOMEM on failure. */
int store_init(struct store *store, const struct store_options *options);
void store_close(struct store *store);

/* Replaces the store's initial, empty state by the one that recovery has built, and takes ownership of it. Unless the
 * store is a replica, this starts the grace period for the recovered sessions. */
void store_adopt(struct store *store, struct store_state *state);

/* Moves a replica's state to *ret_old, and starts over with an empty state, as store_init does. No resumable session
 * may be connected. Returns -ENOMEM on failure, leaving the store unchanged. */
int store_reset(struct store *store, uint64_t history_bytes, struct store_state *ret_old);

#endif
