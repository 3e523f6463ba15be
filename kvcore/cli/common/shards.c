#include "kvcore/cli/common/shards.h"

#include "kvcore/base/error.h"

#include <stdio.h>

int shards_begin(struct shards *shards, struct tool *tool)
{
    const struct kv_request request = {.op = KV_OP_SLOT_MAP};
    *shards = (struct shards){.tool = tool, .visited = UINT32_MAX};
    tool_disconnect(tool);
    const struct kv_reply *reply = tool_call(tool, &request);
    if (reply->error && reply->error != -ENOSYS)
        return tool_check(tool, NULL, reply);
    int rc = !reply->error && client_is_routed(tool->client) ? slot_map_decode(kv_reply_bytes(reply), &shards->map) : 0;
    if (rc < 0) {
        tool_complain(tool, "cannot decode the slot map: %s", error_text(rc));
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
        shards->tool->shard = shard->number;
    }
    shards->visited++;
    return true;
}

void shards_end(struct shards *shards)
{
    if (shards->tool)
        shards->tool->shard = 0;
    slot_map_free(shards->map);
}
