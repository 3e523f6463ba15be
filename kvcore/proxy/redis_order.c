#include "kvcore/proxy/redis_order.h"

#include "kvcore/base/crc32c.h"
#include "kvcore/client/route/resp_split.h"

uint32_t redis_order_shard(const struct slot_map *map, const struct kv_request *request, bool splits_pipelines)
{
    uint32_t shard = REDIS_ORDER_ANY_SHARD;
    if (!kv_op_is_resp(request->op) || !request->inode_count)
        return REDIS_ORDER_ALONE;
    if (map && map->shard_count == 1)
        return REDIS_ORDER_ONLY_SHARD;
    for (size_t i = 0; map && !splits_pipelines && i < request->inode_count; i++) {
        uint32_t owner = map->owners[spread_value_slot(&map->spreads, request->inodes[i].name)];
        if (i > 0 && owner != shard)
            return REDIS_ORDER_ALONE;
        shard = owner;
    }
    return shard;
}

static uint32_t bit_of(const struct kv_ref *key) { return crc32c(0, key->name.data, key->name.len) % REDIS_ORDER_BITS; }

static bool has_several_keys(const struct kv_request *request)
{
    for (size_t i = 1; i < request->inode_count; i++)
        if (!bytes_equal(request->inodes[i].name, request->inodes[0].name))
            return true;
    return false;
}

static bool has_script(const struct kv_request *request)
{
    if (request->command)
        return request->command->info->flags & RESP_SCRIPT;
    struct resp_commands commands;
    bool is_found = false;
    resp_commands_init(&commands, request);
    while (!is_found && resp_commands_next(&commands))
        is_found = commands.spec->flags & RESP_SCRIPT;
    resp_commands_close(&commands);
    return is_found;
}

bool redis_order_allows_any_key(const struct slot_map *map, bool in_cluster, const struct kv_request *request)
{
    /* Until the slot map of a cluster has arrived, each command runs alone. */
    bool keeps_order = map ? map->cluster && map->shard_count == 1 : in_cluster;
    return keeps_order && kv_op_is_resp(request->op) && has_script(request);
}

bool redis_order_allows(const struct redis_order *order, const struct kv_request *request, uint32_t shard)
{
    const uint64_t *delays = request->op == KV_OP_RESP ? order->delays_writes : order->delays_reads;
    if (shard == REDIS_ORDER_ALONE || shard != order->shard)
        return false;
    if (request->op == KV_OP_RESP && (order->has_reading_script || (order->has_reads && has_script(request))))
        return false;
    bool is_multi_key = order->has_keys && has_several_keys(request);
    for (size_t i = 0; order->has_keys && i < request->inode_count; i++) {
        uint32_t bit = bit_of(&request->inodes[i]);
        if ((delays[bit / 64] | (is_multi_key ? order->delays_multi_key[bit / 64] : 0)) >> bit % 64 & 1)
            return false;
    }
    return true;
}

void redis_order_add(struct redis_order *order, const struct kv_request *request, uint32_t shard, bool is_first)
{
    bool writes = request->op == KV_OP_RESP;
    if (is_first && order->has_keys)
        memset(order, 0, sizeof *order);
    order->shard = shard;
    if (shard == REDIS_ORDER_ALONE || (writes && !has_several_keys(request)))
        return;
    order->has_keys = true;
    order->has_reads |= !writes;
    order->has_reading_script |= !writes && has_script(request);
    for (size_t i = 0; i < request->inode_count; i++) {
        uint32_t bit = bit_of(&request->inodes[i]);
        order->delays_writes[bit / 64] |= 1ull << bit % 64;
        order->delays_reads[bit / 64] |= (uint64_t)writes << bit % 64;
    }
}

void redis_order_add_sharded(struct redis_order *order, const struct kv_request *request, bool may_repeat_apart)
{
    if (order->shard != REDIS_ORDER_ONLY_SHARD)
        order->has_reads = order->has_reading_script = false;
    if (request->op != KV_OP_RESP && !(may_repeat_apart && has_several_keys(request)))
        return;
    uint64_t *delays = request->op == KV_OP_RESP ? order->delays_multi_key : order->delays_reads;
    order->has_keys = true;
    for (size_t i = 0; i < request->inode_count; i++) {
        uint32_t bit = bit_of(&request->inodes[i]);
        delays[bit / 64] |= 1ull << bit % 64;
    }
}
