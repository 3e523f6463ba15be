/* Finds the common cause of several findings. A host that fails takes a node and a sentinel with it, the other daemons
 * report both, and the shard may stop serving. The operator has only one thing to repair. No I/O.
 */
#ifndef KV_STATUS_CAUSES_H
#define KV_STATUS_CAUSES_H

#include <jansson.h>

/* Inserts the findings `hosts-down` and `hosts-unreachable` at the start of `findings`, each only if it explains at
 * least two of them. Sets the field `cause` of those to its kind. `matches` has the rule's match for each finding. */
void causes_add(json_t *findings, const json_t *matches, const json_t *status);

#endif
