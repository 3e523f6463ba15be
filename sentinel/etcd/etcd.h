/* Stores the sentinels' shared compare-and-swap records, called registers (registers.h), in etcd 3.4 or later. The
 * sentinel then keeps no state of its own.
 */
#ifndef KV_SENTINEL_ETCD_ETCD_H
#define KV_SENTINEL_ETCD_ETCD_H

#include "kvcore/base/errmsg.h"
#include "sentinel/core/registers.h"
#include "sentinel/core/settings.h"

#include <uv.h>

/* Does not wait for etcd: until the first response, registers->id is 0 and its error text gives the reason. Borrows the
 * settings, which name etcd and have passed settings_check. Returns a negative error and sets `errmsg` on failure. */
int etcd_registers_new(uv_loop_t *loop, const struct settings *settings, struct registers **ret_registers,
                       struct errmsg *errmsg);

#endif
