/* Lets a command about one node ask the primary of each shard in turn.
 *
 *   struct shards shards;
 *   int exit_code = shards_begin(&shards, tool);
 *   while (shards_next(&shards))
 *       ... tool_call(tool, ...) ...
 *   shards_end(&shards);
 */
#ifndef KV_CLI_COMMON_SHARDS_H
#define KV_CLI_COMMON_SHARDS_H

#include "kvcore/cli/common/tool.h"

struct shards {
    struct tool *tool;
    struct slot_map *map; /* NULL: the store is one shard, which is asked once */
    uint32_t asked;
    char address[ROSTER_ADDRESS_BYTES]; /* of the present shard's last known primary; "" without a map */
};

/* Connects anew, to the whole store. Returns an exit code; after an error there is no shard to ask. */
int shards_begin(struct shards *shards, struct tool *tool);
/* Makes tool_call ask the next shard. False: there is none. */
bool shards_next(struct shards *shards);
/* Accepts a zeroed struct. */
void shards_end(struct shards *shards);

#endif
