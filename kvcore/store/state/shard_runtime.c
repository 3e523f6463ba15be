#include "kvcore/store/state/shard_runtime.h"

void cluster_lead(struct cluster *cluster)
{
    struct buf verdicts = cluster->verdicts;
    verdicts.len = 0;
    *cluster = (struct cluster){.terms = cluster->terms + 1, .verdicts = verdicts, .parked = cluster->parked};
}
