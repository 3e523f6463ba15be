/* The parts of the status that compare a cluster's slot map with what its nodes serve. No I/O. */
#ifndef KV_STATUS_SUMMARY_CLUSTER_H
#define KV_STATUS_SUMMARY_CLUSTER_H

#include "kvcore/status/discovery.h"

/* Sets the field `cluster`, and extends the rows of `shards`. Requires discovery->map. `previous` may be NULL. */
void summary_cluster_add(json_t *status, const json_t *previous, const struct discovery *discovery, int64_t now_ms);

#endif
