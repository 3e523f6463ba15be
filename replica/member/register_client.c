#include "replica/member/register_client.h"

#include "kvcore/os/disk_health.h"

#include <stdio.h>

enum {
    HEDGE_MS = 150,
    SLOW_SWAP_MS = 40,  /* from then on, reads show whether the sentinels are reachable */
    READ_MS = 5000,     /* the sentinels announce changes; this period only detects that they are unreachable */
    READ_SOON_MS = 250, /* while the member has no primary, or a call has no reply */
    READ_START_MS = 60, /* before the first reply, without which the member may not act */
    UNREACHABLE_MS = 1000,
    UNPROBED_MS = 1500, /* if unpolled this long, the sentinels may have an old address; reads correct that */
    SHRINK_WAIT_MS = 3000,
};

void register_client_reset(struct register_client *client)
{
    client->request_ms = client->reply_ms = client->read_ms = client->probed_ms = 0;
    client->error[0] = '\0';
}

static void record_request(struct register_client *client, int64_t now_ms)
{
    client->request_ms = client->request_ms ? client->request_ms : now_ms;
}

void register_client_read(struct register_client *client, const struct membership *own, int64_t now_ms,
                          struct register_actions *actions)
{
    client->read_ms = now_ms;
    for (uint32_t i = 0; i < own->group.sentinels.count; i++) {
        if (client->sentinels[i].reads)
            continue;
        client->sentinels[i].reads = true;
        actions->reads |= 1u << i;
        record_request(client, now_ms);
    }
}

void register_client_tick(struct register_client *client, const struct membership *own, bool is_active, int64_t now_ms,
                          struct register_actions *actions)
{
    int64_t period_ms = is_active && !client->request_ms ? READ_MS : READ_SOON_MS;

    /* A read carries this node's address, which sentinels that have stopped polling it may lack. */
    if (period_ms == READ_MS && now_ms - client->probed_ms >= UNPROBED_MS)
        period_ms = UNREACHABLE_MS;

    /* A restarted primary takes no role before the first reply. */
    if (!client->reply_ms && !register_client_is_unreachable(client, now_ms))
        period_ms = READ_START_MS;

    /* Reads show whether a compare-and-swap only waits for slow disks (register_client_is_swapping). The first one is
     * sent at once. */
    bool is_swap_slow = client->swap_version > own->config.version && now_ms - client->swap_ms < REGISTER_TIMEOUT_MS &&
                        now_ms - client->first_swap_ms >= SLOW_SWAP_MS;
    if (is_swap_slow && period_ms > READ_START_MS)
        period_ms = client->read_ms <= client->first_swap_ms ? 0 : READ_SOON_MS;

    if (now_ms - client->read_ms >= period_ms)
        register_client_read(client, own, now_ms, actions);
}

/* Returns the sentinel that should get the compare-and-swap of this version now, or -1 for none. */
static int choose_sentinel(const struct register_client *client, uint32_t count, uint64_t version, int64_t now_ms)
{
    bool is_early = version == client->swap_version && now_ms - client->swap_ms < HEDGE_MS;
    if (!client->reply_ms || (is_early && client->sentinels[client->swap_at].swaps))
        return -1;
    for (uint32_t i = 0; i < count; i++)
        if (!client->sentinels[(client->preferred + i) % count].swaps)
            return (int)((client->preferred + i) % count);
    return -1;
}

void register_client_swap(struct register_client *client, const struct membership *own, uint64_t version,
                          bool shrinks_to_one, int64_t now_ms, struct register_actions *actions)
{
    if (shrinks_to_one && client->shrink_version != version) {
        client->shrink_version = version;
        client->shrink_ms = now_ms;
    }
    if (shrinks_to_one && !register_client_has_majority(client, own) && now_ms - client->shrink_ms < SHRINK_WAIT_MS) {
        register_client_read(client, own, now_ms, actions);
        return;
    }
    int at = choose_sentinel(client, own->group.sentinels.count, version, now_ms);
    if (at < 0)
        return;
    client->sentinels[at].swaps = true;
    client->swap_at = (uint32_t)at;
    client->first_swap_ms = version == client->swap_version ? client->first_swap_ms : now_ms;
    client->swap_version = version;
    client->swap_ms = now_ms;
    actions->swaps |= 1u << at;
    record_request(client, now_ms);
}

/* Returns the reason why the register's value is not a membership of this shard, or NULL if it is one. */
static const char *check_value(const struct membership *own, const struct membership *value)
{
    if (!value->shard && value->config.version > own->config.version)
        return "`kv cluster add --force` or `kv sentinel adopt` has discarded this shard's data; start this node with "
               "an empty directory";
    if (value->shard != own->shard || value->config.version < own->group.since)
        return "their register does not hold this shard; `kv sentinel status` says why";
    return NULL;
}

bool register_client_reply(struct register_client *client, const struct membership *own,
                           const struct register_reply *reply, int64_t now_ms)
{
    uint32_t at = reply->sentinel;
    *(reply->is_swap ? &client->sentinels[at].swaps : &client->sentinels[at].reads) = false;
    if (!own->group.registers_id)
        return false;
    const char *error = reply->membership ? check_value(own, reply->membership) : reply->error;
    if (error) {
        snprintf(client->error, sizeof client->error, "%s", error);
        client->error_ms = now_ms;
    }
    if (error || !reply->membership) {
        if (at == client->preferred)
            client->preferred = (at + 1) % own->group.sentinels.count;
        return false;
    }
    if (client->request_ms)
        client->preferred = at;
    client->request_ms = 0;
    client->reply_ms = client->sentinels[at].reply_ms = now_ms;
    client->error[0] = '\0';
    return true;
}

bool register_client_has_majority(const struct register_client *client, const struct membership *own)
{
    uint32_t count = own->group.sentinels.count, replied = 0;
    for (uint32_t i = 0; i < count; i++)
        replied += client->sentinels[i].reply_ms >= client->shrink_ms;
    return replied > count / 2;
}

/* A read may have to wait for one sync. */
bool register_client_is_swapping(const struct register_client *client, uint64_t version, int64_t now_ms)
{
    return version && version == client->swap_version && now_ms - client->first_swap_ms < REGISTER_SLOW_DISK_MS &&
           client->reply_ms >= client->first_swap_ms && now_ms - client->reply_ms < DISK_HUNG_MS && !client->error[0];
}

bool register_client_is_unreachable(const struct register_client *client, int64_t now_ms)
{
    return client->request_ms && now_ms - client->request_ms >= UNREACHABLE_MS;
}

void register_client_explain(const struct register_client *client, const struct membership *own, int64_t now_ms,
                             char ret_text[ERROR_TEXT_BYTES])
{
    char all[ERROR_TEXT_BYTES / 2];
    sentinel_list_format(&own->group.sentinels, all, sizeof all);
    if (client->error[0] && now_ms - client->error_ms < 2 * REGISTER_TIMEOUT_MS)
        snprintf(ret_text, ERROR_TEXT_BYTES, "the shard waits for its sentinels: %.280s", client->error);
    else
        snprintf(ret_text, ERROR_TEXT_BYTES, "the shard waits for its sentinels, and none of them replies: start %s",
                 all);
}
