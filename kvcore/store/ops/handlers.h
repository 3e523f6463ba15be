/* Declares the handler of each operation. Handlers that are defined in other folders of the store are also declared
 * there. Internal to the store.
 */
#ifndef KV_STORE_OPS_HANDLERS_H
#define KV_STORE_OPS_HANDLERS_H

#include "kvcore/store/exec/exec.h"

#define X(symbol, name, args, options, flags, reply) exec_handler exec_##symbol;
KV_OP_LIST(X)
#undef X

#endif
