/* Simulated clients. Each has one request in flight, and retries it until a reply arrives. Mounts only read, and cache
 * the result.
 */
#include "tests/sim/shard/shard_internal.h"

static void send_request(int endpoint, struct client *client)
{
    client->sent_ms = sim.now_ms;
    sim_send((struct message){.kind = REQUEST,
                              .from = endpoint,
                              .to = client->to,
                              .op = client->op,
                              .flag = client->reads,
                              .record = client->floor,
                              .sent_ms = sim_clock_ms(endpoint)});
}

/* Some requests get a timeout so long that the client stays with a primary that has been replaced. */
static void begin_request(int endpoint, struct client *client)
{
    static const unsigned reads_per_mille[CLIENTS] = {0, 600, 950, 1000, 1000};
    client->idle = false;
    client->op++;
    client->reads = sim_maybe(reads_per_mille[endpoint - FIRST_CLIENT]);
    client->floor = sim.seen;
    client->started_ms = sim.now_ms;
    client->timeout_ms = sim.faults_ended ? 40 : sim_maybe(200) ? 2000 : 50 + sim_below(200);
    send_request(endpoint, client);
}

/* Retries through the sentinels (like kv+sentinel://) or at a random node (like kv://a,b,c). */
static void find_primary(int endpoint, struct client *client)
{
    if (!sim.sentinel_count || (!sim.faults_ended && sim_maybe(300)))
        client->to = sim.has_clone && sim_maybe(200) ? CLONE : (int)sim_below((unsigned)sim.node_count);
    else
        for (int i = 0; i < sim.sentinel_count; i++)
            sim_send((struct message){.kind = HELLO, .from = endpoint, .to = FIRST_SENTINEL + i, .op = client->op});
    send_request(endpoint, client);
}

static void read_cache(int endpoint, const struct client *client)
{
    if (sim_clock_ms(endpoint) >= client->cached_until_ms)
        return;
    sim.result->counts.cached_reads++;
    if (client->cached < sim.written)
        sim_fail("a mount reads index %" PRIu64 " from its cache, but the write at index %" PRIu64 " was acknowledged",
                 sim_record_at(client->cached)->index, sim_record_at(sim.written)->index);
}

static void on_tick(int endpoint, struct client *client)
{
    read_cache(endpoint, client);
    if (client->idle && client->idle_until_ms <= sim.now_ms && sim_maybe(endpoint == FIRST_CLIENT ? 500 : 300))
        begin_request(endpoint, client);
    else if (!client->idle && sim.now_ms - client->sent_ms >= client->timeout_ms)
        find_primary(endpoint, client);
}

/* A mount counts its lease from the time of its request, and subtracts the allowance for clock drift. */
static void on_reply(struct client *client, const struct message *message)
{
    sim_check_reply(client, message->record);
    sim.result->counts.reads += client->reads;
    sim.result->counts.writes += !client->reads;
    client->idle = true;
    client->to = message->from;
    client->completed_ms = client->started_ms;
    if (!client->reads && client->started_ms > sim.written_ms)
        sim.written_ms = client->started_ms;
    if (!message->flag || message->record < client->recalled)
        return;
    client->cached = message->record;
    client->cached_until_ms = message->sent_ms + sim.mount_lease_ms - sim.mount_lease_ms / SHARD_DRIFT;
}

static void on_recall(int endpoint, struct client *client, const struct message *message)
{
    client->recalled = message->record > client->recalled ? message->record : client->recalled;
    if (client->cached < client->recalled)
        client->cached_until_ms = 0;
    sim_send((struct message){
        .kind = DROPPED, .from = endpoint, .to = message->from, .epoch = message->epoch, .record = message->record});
}

void sim_on_client(int endpoint, const struct message *message)
{
    struct client *client = &sim.clients[endpoint - FIRST_CLIENT];
    bool is_awaited = !client->idle && message->op == client->op;
    if (message->kind == TICK) {
        on_tick(endpoint, client);
    } else if (message->kind == RECALL) {
        on_recall(endpoint, client, message);
    } else if (is_awaited && message->kind == REPLY) {
        on_reply(client, message);
    } else if (is_awaited && message->kind == MOVED && message->from == client->to) {
        client->timeout_ms = client->timeout_ms < 60 ? client->timeout_ms : 60;
    } else if (is_awaited && message->kind == PRIMARY && (int)message->number != client->to) {
        client->to = (int)message->number;
        send_request(endpoint, client);
    }
}
