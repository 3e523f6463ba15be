/* Declares the handler of each operation. Handlers that are defined in other folders of the store are also declared
 * there. Internal to the store.
 */
#ifndef KV_STORE_OPS_HANDLERS_H
#define KV_STORE_OPS_HANDLERS_H

#include "kvcore/store/exec/exec.h"

#define X(symbol, name, args, options, flags, reply) exec_handler exec_##symbol;
KV_OP_LIST(X)
#undef X

/* Steps of store_check_queued: they check the permission to write, and that the command alone fits in the log and in
 * memory. */
int exec_authorize_queued(struct store *store, struct session *session, const struct kv_request *request,
                          struct kv_reply *reply);
int exec_admit_queued_record(struct store *store, struct session *session, const struct kv_request *request,
                             struct kv_reply *reply);
int exec_admit_queued(struct store *store, struct session *session, const struct kv_request *request,
                      struct kv_reply *reply);

#endif
