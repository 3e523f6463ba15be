/* Redirects a replica's clients to the primary. Internal to the store. */
#ifndef KV_STORE_SESSION_REDIRECT_H
#define KV_STORE_SESSION_REDIRECT_H

#include "kvcore/store/exec/store.h"

/* On a replica, rejects requests that only the primary may serve. Returns KV_MOVED unless the client has opted to read
 * from a replica, and otherwise KV_READONLY for writes and lock operations. */
int store_check_role(const struct store *store, bool reads_replica, enum kv_op op, struct kv_reply *reply);

#endif
