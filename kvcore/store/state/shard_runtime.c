#include "kvcore/store/state/shard_runtime.h"

void shard_runtime_reset(struct shard_runtime *runtime)
{
    struct buf rename_results = runtime->rename_results;
    rename_results.len = 0;
    *runtime = (struct shard_runtime){
        .promotions = runtime->promotions + 1, .rename_results = rename_results, .parked = runtime->parked};
}
