/* Rejects a command that would make a transaction span shards, when the command is queued. The proxy's slot maps may be
 * stale, so they only decide whether to check: a WATCH of two keys then lets the shard decide, as it would for EXEC.
 *
 * Only the nodes know their memory and the permissions that they enforce, so those errors remain for EXEC.
 */
#include "kvcore/proxy/downstream.h"

#include "kvcore/base/container_of.h"
#include "kvcore/base/error.h"
#include "kvcore/client/route/resp_split.h"
#include "kvcore/redis/paths.h"

#include <stdlib.h>

struct shard_check {
    struct redis_task task;
    bool has_watched_keys;
    struct kv_ref keys[2];
    char paths[];
};

static int step_check(struct redis_task *task, struct redis_conn *redis, const struct kv_reply *reply,
                      struct kv_request *ret_request, struct buf *out)
{
    struct shard_check *check = container_of(task, struct shard_check, task);
    if (!reply) { /* the store uses the paths, and ignores the keys in the command */
        redis_request_init(ret_request, false, bytes_of("*3\r\n$5\r\nWATCH\r\n$1\r\na\r\n$1\r\nb\r\n"), 0, false);
        ret_request->inodes = check->keys;
        ret_request->inode_count = 2;
        return 1;
    }
    if (!reply->error)
        return buf_printf(out, "+QUEUED\r\n");
    redis_conn_fail_transaction(redis);
    if (reply->error != KV_CROSSSLOT || check->has_watched_keys)
        return redis_encode_failure(out, reply);
    return redis_encode_error(out, KV_CROSSSLOT,
                              "the transaction's keys are on different shards; give them one {tag}, or allow a "
                              "transaction per shard with kvproxy --split-transactions");
}

static void free_check(struct redis_task *task) { free(container_of(task, struct shard_check, task)); }

static int start_check(struct redis_conn *redis, const struct redis_queued *queued, struct bytes other)
{
    struct bytes first = queued->first_path;
    struct shard_check *check = malloc(sizeof *check + first.len + other.len);
    if (!check)
        return -ENOMEM;
    check->task = (struct redis_task){step_check, free_check};
    check->has_watched_keys = queued->has_watched_keys;
    check->keys[0] = kv_ref_key(bytes_make(memcpy(check->paths, first.data, first.len), first.len));
    check->keys[1] = kv_ref_key(bytes_make(memcpy(check->paths + first.len, other.data, other.len), other.len));
    redis_conn_start_task(redis, &check->task);
    return 0;
}

static bool are_apart(const struct slot_map *map, struct bytes path, struct bytes other)
{
    return map->owners[spread_value_slot(&map->spreads, path)] != map->owners[spread_value_slot(&map->spreads, other)];
}

int redis_queued_check(struct redis_conn *redis, const struct redis_queued *queued, struct buf *out)
{
    struct downstream *downstream = container_of(redis, struct downstream, redis);
    const struct proxy *proxy = downstream->proxy;
    const struct kv_request *request = queued->request;
    const struct resp_spec *spec = request->command->info;
    const struct client *client = downstream_client(downstream);
    const struct slot_map *map = client ? client_map(client) : NULL;
    if (map && map->shard_count > 1 && resp_covers_keyspace(spec)) { /* EXEC is rejected by this map alone */
        struct errmsg errmsg;
        errmsg_set(&errmsg, KV_CROSSSLOT, "'%s' needs all shards, so it cannot be part of a transaction", spec->name);
        return redis_encode_error(out, KV_CROSSSLOT, errmsg.text) < 0 ? -ENOMEM : 1;
    }
    /* The trackers read a cluster's map periodically, and the client only after a redirect. */
    if (proxy->trackers.map && proxy->trackers.map->cluster)
        map = proxy->trackers.map;
    if (!map || map->shard_count == 1 || (proxy->settings->splits_transactions && !queued->has_watched_keys))
        return 0;
    for (size_t i = 0; i < request->inode_count; i++)
        if (are_apart(map, queued->first_path, request->inodes[i].name))
            return start_check(redis, queued, request->inodes[i].name);
    return 0;
}
