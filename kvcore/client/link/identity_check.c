#include "kvcore/client/link/identity_check.h"

#include <stddef.h>

enum affinity affinity_judge(const struct identity *served, const struct identity *willing, bool shard_nearby)
{
    bool is_same_node = served->node && served->node == willing->node;
    bool is_outside = !willing->in_shard && !willing->cluster;
    if (served->cluster && willing->cluster != served->cluster && !served->in_shard && !is_same_node &&
        !willing->is_proxy)
        return AFFINITY_NO_CLUSTER;
    if (!willing->in_shard && (shard_nearby || (served->in_shard && !is_same_node)))
        return AFFINITY_NO_SHARD;
    if (!willing->in_shard)
        return is_outside || served->in_shard ? AFFINITY_FALLBACK : AFFINITY_MEMBER;
    if (!served->shard || !willing->shard || served->shard == willing->shard)
        return AFFINITY_MEMBER;
    /* A primary that has left its shard founds a new one with its next replica. */
    return is_same_node && !willing->is_replica ? AFFINITY_FALLBACK : AFFINITY_OTHER_SHARD;
}

const char *affinity_refusal(enum affinity affinity)
{
    switch (affinity) {
    case AFFINITY_NO_SHARD:
        return "belongs to no shard (start it with replica-of if it lost its disk, else name it alone)";
    case AFFINITY_NO_CLUSTER:
        return "does not belong to the cluster";
    case AFFINITY_OTHER_SHARD:
        return "belongs to another shard (start this client again to use that one)";
    default:
        return NULL;
    }
}
