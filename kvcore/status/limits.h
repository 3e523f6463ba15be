/* The directories that have a limit, from the section `limits` of `info`. No I/O. */
#ifndef KV_STATUS_LIMITS_H
#define KV_STATUS_LIMITS_H

#include "kvcore/status/target.h"

/* Appends a row for each directory in `info`: directory, used_bytes, max_bytes, evicted and rejected. Returns the
 * number of limits that `info` counts but omits. */
json_int_t limits_add_rows(json_t *rows, const json_t *info);

/* Appends a node's rows to the status's list `limits`, with their rates and `used_ratio`. Adds to `limits_omitted`. */
void limits_add_node(json_t *status, const struct sample *info, const char *node);

#endif
