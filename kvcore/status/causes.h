/* Finds the common cause of several findings. A host that fails takes a node and a sentinel with it, the other daemons
 * report both, and the shard may stop serving. The operator has only one thing to repair. No I/O.
 */
#ifndef KV_STATUS_CAUSES_H
#define KV_STATUS_CAUSES_H

#include <jansson.h>

/* Inserts the findings `hosts-down`, `ports-blocked` and `hosts-unreachable` at the start of `findings`, each only if
 * it explains at least two of them. If one finding explains another, the latter gets its kind as `cause`, and any
 * subject as `cause_subject`. A cause has no cause itself. `matches` has the rule's match for each finding. */
void causes_add(json_t *findings, const json_t *matches, const json_t *status);

#endif
