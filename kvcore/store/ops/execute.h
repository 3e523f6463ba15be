/* Executes requests on a store. */
#ifndef KV_STORE_OPS_EXECUTE_H
#define KV_STORE_OPS_EXECUTE_H

#include "kvcore/store/exec/store.h"

/* Runs one request and fills the reply, which need not be cleared before. The reply is borrowed until the next call. */
struct store_outcome store_execute(struct store *store, struct session *session, const struct kv_request *request,
                                   struct kv_reply *reply);

/* Announces a request that will be executed after `steps_left` others; called for each of 3, 2 and 1. Begins to load
 * the nodes that it names into the processor's cache, since a small request spends most of its time waiting for memory.
 * Changes nothing. */
void store_fetch(const struct store *store, const struct kv_request *request, unsigned steps_left);

#endif
