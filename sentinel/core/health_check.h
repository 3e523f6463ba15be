/* Would the failure of any one process or machine be survived? Says so in words, and what to do if not: the rows of the
 * operation `advice` (docs/reference/protocol.md). Pure. */
#ifndef KV_SENTINEL_CORE_HEALTH_CHECK_H
#define KV_SENTINEL_CORE_HEALTH_CHECK_H

#include "kvcore/rpc/fields.h"
#include "sentinel/core/monitor.h"
#include "sentinel/core/vote.h"

/* All sentinels that share the registers. */
struct fellowship {
    struct fellow fellows[SENTINELS_MAX];
    uint32_t count;
    bool keeps_registers; /* they are the acceptors, so a majority of them is needed */
};

/* An earlier one of `all` at whose address the same sentinel answers as at that of `fellow`; NULL: there is none. */
const struct fellow *fellowship_twin(const struct fellowship *all, const struct fellow *fellow);

/* Each adds rows. True: none of them is a danger. */
bool advise_on_sentinels(const struct fellowship *all, struct kv_fields *fields);
bool advise_on_shard(const struct monitor *monitor, const struct fellowship *all, bool sentinels_are_safe,
                     int64_t now_ms, struct kv_fields *fields);

#endif
