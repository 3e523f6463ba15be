/* Decides which leases a reply grants, that is, which of its data the client may cache. coherence.h lists the rules.
 * Internal to coherence/.
 */
#ifndef KV_COHERENCE_GRANTS_H
#define KV_COHERENCE_GRANTS_H

#include "kvcore/coherence/coherence.h"

/* Grants leases to coherence->current, and flags them in the reply. */
void grants_add(struct coherence *coherence, const struct kv_request *request, struct kv_reply *reply);

#endif
