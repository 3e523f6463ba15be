#include "kvcore/client/link/identity_check.h"

#include <stddef.h>

enum identity_result identity_check(const struct identity *previous, const struct identity *candidate, bool shard_seen)
{
    bool is_same_node = previous->node && previous->node == candidate->node;
    bool is_outside = !candidate->in_shard && !candidate->cluster;
    if (previous->cluster && candidate->cluster != previous->cluster && !previous->in_shard && !is_same_node &&
        !candidate->is_proxy)
        return IDENTITY_NO_CLUSTER;
    if (!candidate->in_shard && (shard_seen || (previous->in_shard && !is_same_node)))
        return IDENTITY_NO_SHARD;
    if (!candidate->in_shard)
        return is_outside || previous->in_shard ? IDENTITY_FALLBACK : IDENTITY_MEMBER;
    if (!previous->shard || !candidate->shard || previous->shard == candidate->shard)
        return IDENTITY_MEMBER;
    /* A primary that has left its shard bootstraps a new shard when it gets its next replica. */
    return is_same_node && !candidate->is_replica ? IDENTITY_FALLBACK : IDENTITY_OTHER_SHARD;
}

const char *identity_check_error(enum identity_result result)
{
    switch (result) {
    case IDENTITY_NO_SHARD:
        return "belongs to no shard (start it with replica-of if it lost its disk, else name it alone)";
    case IDENTITY_NO_CLUSTER:
        return "does not belong to the cluster";
    case IDENTITY_OTHER_SHARD:
        return "belongs to another shard (restart this client to use that shard)";
    default:
        return NULL;
    }
}
