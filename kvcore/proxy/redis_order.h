/* Decides when a Redis client's next command may be forwarded while earlier ones are in flight. No I/O.
 *
 * A Redis client expects its commands to take effect in order. The store client keeps the order of single-key writes
 * to one key, and a shard executes a pipeline in order. The next command waits for all replies in the remaining cases:
 *
 *   it is for another shard, unless that is allowed    shards do not wait for each other
 *   it or an earlier one has no keys, like KEYS        that one runs in several steps
 *   it writes a key that an earlier one reads          after a failover the read is repeated, and would see the write
 *   it shares a key with an earlier multi-key one,     a redirect for another of the keys would repeat that one later
 *   and one of the two writes
 *   it has several keys, and an earlier one writes     if it spans shards and cannot be split, the store
 *   one of them                                        client orders it only by its first key
 *   it reads a key of an earlier multi-key read that   with split pipelines, it could overtake the repeated one
 *   has a limit (reply_bound.h)
 *
 * Keys are compared by a hash, so a command sometimes waits needlessly. In a store of one shard, a script may use any
 * key, and the store client keeps the order of all commands (order_queue.h). That holds only for the commands that it
 * gets while its slot map has one shard, so a change in the number of shards counts as a change of the shard.
 */
#ifndef KV_PROXY_REDIS_ORDER_H
#define KV_PROXY_REDIS_ORDER_H

#include "kvcore/rpc/request.h"
#include "kvcore/topology/slot_map.h"

enum {
    REDIS_ORDER_BITS = 4096,
    REDIS_ORDER_ANY_SHARD = 0,
    REDIS_ORDER_ALONE = SHARD_NUMBER_MAX + 1,
    REDIS_ORDER_ONLY_SHARD, /* of a slot map with one shard */
};

/* The commands since the connection last had none in flight. A zeroed struct has none. */
struct redis_order {
    uint32_t shard;                     /* of the last command */
    bool has_keys;                      /* the bitmaps may have bits set */
    bool has_reads, has_reading_script; /* only in a store of one shard */
    uint64_t delays_writes[REDIS_ORDER_BITS / 64], delays_reads[REDIS_ORDER_BITS / 64];
    uint64_t delays_multi_key[REDIS_ORDER_BITS / 64];
};

/* Returns the shard that has all of a request's keys, or REDIS_ORDER_ALONE if there is none. `map` is NULL for a store
 * without a slot map. With `splits_pipelines`, all shards of a map that has several are REDIS_ORDER_ANY_SHARD. */
uint32_t redis_order_shard(const struct slot_map *map, const struct kv_request *request, bool splits_pipelines);

/* Returns whether the request is a script, or a transaction with one, that may use any key of a cluster (any_key.h). */
bool redis_order_allows_any_key(const struct slot_map *map, bool in_cluster, const struct kv_request *request);

/* Returns whether the request, for the shard from redis_order_shard, may follow the commands in flight. */
bool redis_order_allows(const struct redis_order *order, const struct kv_request *request, uint32_t shard);

/* Records a request that is being forwarded. `is_first` means that no other is in flight. */
void redis_order_add(struct redis_order *order, const struct kv_request *request, uint32_t shard, bool is_first);

/* Call this after redis_order_add if the store has a slot map. `may_repeat_apart` means that the request has a limit on
 * its reply, and that its keys may be on several shards. */
void redis_order_add_sharded(struct redis_order *order, const struct kv_request *request, bool may_repeat_apart);

#endif
