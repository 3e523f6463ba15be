#include "kvcore/cli/common/shards.h"

#include "kvcore/base/error.h"

#include <stdio.h>

int shards_begin(struct shards *shards, struct cli *cli)
{
    const struct kv_request request = {.op = KV_OP_SLOT_MAP};
    *shards = (struct shards){.cli = cli, .visited = UINT32_MAX};
    cli_disconnect(cli);
    const struct kv_reply *reply = cli_call(cli, &request);
    if (reply->error && reply->error != -ENOSYS)
        return cli_check(cli, NULL, reply);
    int rc = !reply->error && client_is_routed(cli->client) ? slot_map_decode(kv_reply_bytes(reply), &shards->map) : 0;
    if (rc < 0) {
        cli_error(cli, "cannot decode the slot map: %s", error_text(rc));
        return EXIT_FAILED;
    }
    shards->visited = 0;
    return EXIT_OK;
}

bool shards_next(struct shards *shards)
{
    if (shards->visited >= (shards->map ? shards->map->shard_count : 1))
        return false;
    if (shards->map) {
        const struct map_shard *shard = &shards->map->shards[shards->visited];
        struct bytes primary = map_shard_primary(shard);
        snprintf(shards->address, sizeof shards->address, "%.*s", (int)primary.len, primary.data);
        shards->cli->shard = shard->number;
    }
    shards->visited++;
    return true;
}

void shards_end(struct shards *shards)
{
    if (shards->cli)
        shards->cli->shard = 0;
    slot_map_free(shards->map);
}
