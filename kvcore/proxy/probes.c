#include "kvcore/proxy/probes.h"

#include "kvcore/base/check.h"
#include "kvcore/base/log.h"

/* `reason` includes the node's address. */
static void set_state(struct node_probe *probe, bool down, const char *reason)
{
    if (!probe->probes->running || probe->down == down)
        return;
    probe->down = down;
    if (down)
        log_warning("node %u is ejected from the hash ring: %s", probe->shard, reason);
    else
        log_info("node %u is back in the hash ring, with its old values", probe->shard);
    probe->probes->on_change(probe->probes);
}

static void on_state(void *user, bool connected, const struct errmsg *reason)
{
    if (!connected)
        set_state(user, true, reason->text);
}

static void on_pong(struct kv_call *call, const struct kv_reply *reply)
{
    struct node_probe *probe = (struct node_probe *)call;
    probe->is_pinging = false;
    set_state(probe, reply->error, reply->text);
}

static void on_timer(uv_timer_t *timer)
{
    struct probes *probes = timer->data;
    const struct kv_request ping = {.op = KV_OP_PING};
    for (struct node_probe *probe = probes->all; probe < probes->all + probes->count; probe++)
        if (!probe->is_pinging)
            probe->is_pinging = !backend_submit(client_backend(probe->client), &ping, &probe->ping);
}

int probes_start(struct probes *probes, uv_loop_t *loop, const struct slot_map *ring, const struct login *login)
{
    CHECK(ring->shard_count <= ADDRESS_NODES_MAX);
    uv_timer_init(loop, &probes->timer);
    uv_timer_start(&probes->timer, on_timer, 0, PROBE_PERIOD_MS);
    probes->timer.data = probes;
    probes->running = true;
    for (uint32_t i = 0; i < ring->shard_count; i++) {
        struct node_probe *probe = &probes->all[i];
        struct address address;
        const struct client_options options = {
            .name = "kvproxy probe", .timeout_ms = PROBE_TIMEOUT_MS, .on_state = on_state, .user = probe};
        *probe = (struct node_probe){.ping.on_reply = on_pong, .probes = probes, .shard = ring->shards[i].number};
        int rc = address_of_members(ring->shards[i].addresses, login, &address);
        if (rc == 0)
            rc = client_new(loop, &address, &options, &probe->client);
        if (rc < 0)
            return rc;
        probes->count++;
    }
    return 0;
}

void probes_close(struct probes *probes)
{
    if (!probes->running)
        return;
    probes->running = false;
    for (unsigned i = 0; i < probes->count; i++)
        client_free(probes->all[i].client, NULL, NULL);
    uv_close((uv_handle_t *)&probes->timer, NULL);
}

unsigned probes_down_count(const struct probes *probes)
{
    unsigned count = 0;
    for (unsigned i = 0; i < probes->count; i++)
        count += probes->all[i].down;
    return count;
}

int probes_apply(const struct probes *probes, struct client *client)
{
    int rc = 0;
    for (unsigned i = 0; rc == 0 && i < probes->count; i++)
        rc = client_eject(client, probes->all[i].shard, probes->all[i].down);
    return rc;
}
