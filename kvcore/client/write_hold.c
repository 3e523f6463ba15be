#include "kvcore/client/write_hold.h"

#include "kvcore/client/channel_internal.h"
#include "kvcore/client/client_internal.h"

bool write_hold_add(struct client *client, uint64_t id) { return hash_set_add(&client->held_ids, id); }

void write_hold_reduce(struct client *client, struct hash_set *kept_ids)
{
    const struct shard_channel *conn;
    hash_set_free(&client->held_ids);
    client->held_ids = kept_ids;
    TAILQ_FOREACH(conn, &client->channels, list)
        if (!conn->closing)
            channel_send_waiting(conn->channel);
}

bool write_hold_applies(const struct hash_set *held_ids, const struct pending_request *pending)
{
    bool is_query = pending->op == KV_OP_STAT || pending->op == KV_OP_GETXATTR;
    if (is_query && !(pending->options & KV_OPT_LEASE))
        return false;
    for (size_t i = 0; i < 2; i++)
        if (pending->bulk.ids[i] && hash_set_has(held_ids, pending->bulk.ids[i]))
            return true;
    return false;
}
