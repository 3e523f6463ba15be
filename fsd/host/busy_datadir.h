/* Diagnoses why a data directory is still in use, typically after the user has unmounted its store.
 *
 * A kvfs daemon exits only when the last copy of its mount is gone. A new mount namespace (a container, a sandboxed
 * service) inherits copies of all mounts, and keeps them when the original is unmounted.
 */
#ifndef KV_FSD_HOST_BUSY_DATADIR_H
#define KV_FSD_HOST_BUSY_DATADIR_H

#include "kvcore/base/errmsg.h"

#include <stddef.h>

/* Appends the store's mount point to `errmsg`. If the store is mounted only in another mount namespace, appends a
 * process in that namespace and the command that unmounts it there. */
void busy_datadir_explain(const char *store, struct errmsg *errmsg);

#endif
