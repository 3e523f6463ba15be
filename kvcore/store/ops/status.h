/* The state of a store, for the operations `info` and `ready` and for the HTTP server. */
#ifndef KV_STORE_OPS_STATUS_H
#define KV_STORE_OPS_STATUS_H

#include "kvcore/base/errmsg.h"
#include "kvcore/store/exec/store.h"

/* Adds all fields of `info`. */
void store_add_info(struct store *store, struct kv_fields *fields);

/* Returns whether the store is ready (readiness.h). If not, sets `reason`. */
bool store_is_ready(struct store *store, struct errmsg *reason);

#endif
