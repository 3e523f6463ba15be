/* Iterates over the shards, so that a per-node command can query each primary in turn.
 *
 *   struct shards shards;
 *   int exit_code = shards_begin(&shards, cli);
 *   while (shards_next(&shards))
 *       ... cli_call(cli, ...) ...
 *   shards_end(&shards);
 */
#ifndef KV_CLI_COMMON_SHARDS_H
#define KV_CLI_COMMON_SHARDS_H

#include "kvcore/cli/common/cli.h"

struct shards {
    struct cli *cli;
    struct slot_map *map; /* NULL if the store is a single shard, which is visited once */
    uint32_t visited;
    char address[MEMBER_ADDRESS_BYTES]; /* last known primary of the current shard; "" without a map */
};

/* Fetches the slot map, also through a proxy. The caller frees it. Sets *ret_map to NULL if the store is a single node
 * or shard. Returns an exit code. */
int shards_fetch_map(struct cli *cli, struct slot_map **ret_map);
/* Returns the slot of a key under a map that may be NULL. */
static inline unsigned shards_key_slot(const struct slot_map *map, struct bytes key)
{
    return map ? slot_map_key_slot(map, key) : key_slot(key);
}
/* If symlinks lead a key into a spread directory, returns the key by way of that directory's own key, because a rename
 * or an mset cannot follow a symlink to another shard. Otherwise returns a copy. `follow` applies to the last
 * component. `map` may be NULL. The caller frees the result. */
char *shards_resolve_key(struct cli *cli, const struct slot_map *map, const char *key, bool follow);

/* Reconnects to the whole store. Returns an exit code; after an error the iteration is empty. */
int shards_begin(struct shards *shards, struct cli *cli);
/* Directs cli_call to the next shard. Returns false after the last shard. */
bool shards_next(struct shards *shards);
/* Accepts a zeroed struct. */
void shards_end(struct shards *shards);

#endif
