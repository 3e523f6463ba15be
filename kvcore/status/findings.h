/* Derives findings from a status: what is wrong, why, and what to do, in sentences for the operator. No I/O. */
#ifndef KV_STATUS_FINDINGS_H
#define KV_STATUS_FINDINGS_H

#include <jansson.h>

/* Sets the fields `findings` and `health` of the status. A fault of the `previous` status, which may be NULL, stays
 * listed as inactive for STATUS_LINGER_MS after it has ended, so that the operator sees the cause of a short stall. */
void findings_add(json_t *status, const json_t *previous);

#endif
