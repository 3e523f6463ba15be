/* Creates and destroys a store, and replaces its state. */
#ifndef KV_STORE_LIFECYCLE_H
#define KV_STORE_LIFECYCLE_H

#include "kvcore/store/exec/store.h"

/* Makes a store with an empty tree. -ENOMEM. */
int store_init(struct store *store, const struct store_options *options);
void store_close(struct store *store);

/* Replaces the empty state by the one that recovery has made. The store must be unchanged until then. Unless it
 * follows, the lasting sessions of the earlier run are expected back. */
void store_adopt(struct store *store, struct store_state *state);

/* Moves the state of a store that follows to *ret_old, and begins with an empty one, as store_init does. No lasting
 * session may have a connection. -ENOMEM: nothing has changed. */
int store_begin_anew(struct store *store, uint64_t history_bytes, struct store_state *ret_old);

#endif
