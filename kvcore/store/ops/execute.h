/* The entry point of the store: authorizes a request, runs its handler, and determines what the reply must wait for. */
#ifndef KV_STORE_OPS_EXECUTE_H
#define KV_STORE_OPS_EXECUTE_H

#include "kvcore/store/exec/store.h"

/* Executes one request and fills the reply, which need not be initialized. The reply is valid until the next call. */
struct store_outcome store_execute(struct store *store, struct session *session, const struct kv_request *request,
                                   struct kv_reply *reply);

#endif
