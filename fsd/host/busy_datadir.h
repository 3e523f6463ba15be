/* Explains why a data directory is in use when its user believes that the process using it has ended.
 *
 * A daemon ends with the last copy of its mount. Whoever makes a mount namespace (a container, a sandboxed service)
 * gets copies of all mounts there are, and keeps them when a mount is unmounted elsewhere.
 */
#ifndef KV_FSD_HOST_BUSY_DATADIR_H
#define KV_FSD_HOST_BUSY_DATADIR_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

/* Appends to the sentence in `errmsg` where this store is mounted. If that is only in another mount namespace, appends
 * which process keeps the mount there, and what helps. */
void busy_datadir_explain(const char *store, struct errmsg *errmsg);

#endif
