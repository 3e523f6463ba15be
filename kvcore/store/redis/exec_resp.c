#include "kvcore/base/error.h"
#include "kvcore/store/ops/handlers.h"

int exec_RESP(struct exec *exec) { return kv_reply_fail(exec->reply, -ENOSYS, "resp: unknown command"); }
int exec_RESP_READ(struct exec *exec) { return exec_RESP(exec); }
