/* Finds the files whose writers must wait for an embedded mount. Internal to the store. */
#ifndef KV_STORE_EXEC_BUSY_FILE_H
#define KV_STORE_EXEC_BUSY_FILE_H

#include "kvcore/store/exec/exec.h"

/* Returns whether a write to this file must yield (store_holder.is_busy). The store must have a holder.
 * The first wait for readers sets session.busy_until_ms, after which the request no longer waits for any. */
bool exec_is_busy_file(const struct exec *exec, const struct kv_ref *ref);

#endif
