/* The entry point of the store: authorizes a request, runs its handler, and determines what the reply must wait for. */
#ifndef KV_STORE_OPS_EXECUTE_H
#define KV_STORE_OPS_EXECUTE_H

#include "kvcore/store/exec/store.h"

/* Executes one request and fills the reply, which need not be initialized. A failure is reported in the reply, which is
 * valid until the next call. The result tells the caller what the reply must wait for, or that the request must run
 * again. */
struct store_outcome store_execute(struct store *store, struct session *session, const struct kv_request *request,
                                   struct kv_reply *reply);

/* Checks a Redis command that is being queued in a transaction, and changes nothing. `request` has the decoded command.
 * Returns an error, with a message in the reply, only if the transaction would fail if it ran now. A command that
 * passes may still fail the transaction. */
int store_check_queued(struct store *store, struct session *session, const struct kv_request *request,
                       struct kv_reply *reply);

#endif
