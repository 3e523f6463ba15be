/* The registers (registers.h) in etcd, 3.4 or later. The sentinel keeps no state. */
#ifndef KV_SENTINEL_ETCD_ETCD_H
#define KV_SENTINEL_ETCD_ETCD_H

#include "kvcore/base/errmsg.h"
#include "sentinel/core/registers.h"
#include "sentinel/core/settings.h"

#include <uv.h>

/* Does not wait for etcd: until that has answered, the id is 0 and `trouble` says why. Copies what it needs of the
 * settings. Negative with a sentence in `errmsg`. */
int etcd_registers_new(uv_loop_t *loop, const struct settings *settings, struct registers **ret_registers,
                       struct errmsg *errmsg);

#endif
