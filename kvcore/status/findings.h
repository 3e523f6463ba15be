/* Applies the health rules (rules.h) to a status: what is wrong, why, and what to do. `kv top`, the status page,
 * `kv cluster check` and `kv sentinel check` all get their findings here. No I/O.
 */
#ifndef KV_STATUS_FINDINGS_H
#define KV_STATUS_FINDINGS_H

#include <jansson.h>
#include <stdint.h>

enum findings_view { VIEW_STATUS, VIEW_CLUSTER_CHECK, VIEW_SENTINEL_CHECK, VIEW_COUNT };

/* Sets the fields `findings` and `health` of the status. A fault of the `previous` status, which may be NULL, stays
 * listed as inactive for STATUS_LINGER_MS after it has ended, so that the operator sees the cause of a short stall. */
void findings_add(json_t *status, const json_t *previous);

struct findings_check {
    enum findings_view view;
    const char *shard;  /* omit the findings about other shards; "" for none */
    int64_t elapsed_ms; /* since the check's first status */
    json_t *advice;     /* the sentinels' own rows, which come first; may be NULL */
    bool folds;         /* one row stands for a cause and its consequences (causes.h) */
};

/* Returns all active findings as the new JSON rows of a check command. Returns NULL if the check needs another status:
 * to measure rates, or because a finding is within its grace period. */
json_t *findings_for_check(const json_t *status, const json_t *previous, const struct findings_check *check);

#endif
