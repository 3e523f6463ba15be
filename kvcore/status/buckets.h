/* The list `buckets` of the status, from the section `bucket` of each node's `info`. No I/O. */
#ifndef KV_STATUS_BUCKETS_H
#define KV_STATUS_BUCKETS_H

#include "kvcore/status/target.h"

/* Appends a row if the node has a bucket. The list exists only if it has a row. `config` is the reply to `config`. */
void buckets_add_node(json_t *status, const struct sample *info, const json_t *config, const char *node);

#endif
