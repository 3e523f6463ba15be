/* Clients, each with one request at a time, which it repeats until it has an answer. Mounts only read, and cache. */
#include "tests/sim/shard/shard_internal.h"

static void send_request(int place, struct client *client)
{
    client->sent_ms = sim.now_ms;
    sim_send((struct message){.kind = REQUEST,
                              .from = place,
                              .to = client->to,
                              .op = client->op,
                              .yes = client->reads,
                              .record = client->floor,
                              .sent_ms = sim_clock_ms(place)});
}

/* Some are so patient that they stay with a primary that has been replaced. */
static void begin_request(int place, struct client *client)
{
    static const unsigned reads_per_mille[CLIENTS] = {0, 600, 950, 1000, 1000};
    client->idle = false;
    client->op++;
    client->reads = sim_maybe(reads_per_mille[place - FIRST_CLIENT]);
    client->floor = sim.seen;
    client->begun_ms = sim.now_ms;
    client->patience_ms = sim.calm ? 40 : sim_maybe(200) ? 2000 : 50 + sim_below(200);
    send_request(place, client);
}

/* As kv+sentinel:// does, or as kv://a,b,c. */
static void seek(int place, struct client *client)
{
    if (!sim.sentinel_count || (!sim.calm && sim_maybe(300)))
        client->to = sim.has_clone && sim_maybe(200) ? CLONE : (int)sim_below((unsigned)sim.node_count);
    else
        for (int i = 0; i < sim.sentinel_count; i++)
            sim_send((struct message){.kind = HELLO, .from = place, .to = FIRST_SENTINEL + i, .op = client->op});
    send_request(place, client);
}

static void read_cache(int place, const struct client *client)
{
    if (sim_clock_ms(place) >= client->cached_until_ms)
        return;
    sim.result->counts.cached_reads++;
    if (client->cached < sim.written)
        sim_fail("a mount shows index %" PRIu64 " from its cache, but the write of index %" PRIu64 " was answered",
                 sim_record_at(client->cached)->index, sim_record_at(sim.written)->index);
}

static void on_tick(int place, struct client *client)
{
    read_cache(place, client);
    if (client->idle && client->away_until_ms <= sim.now_ms && sim_maybe(place == FIRST_CLIENT ? 500 : 300))
        begin_request(place, client);
    else if (!client->idle && sim.now_ms - client->sent_ms >= client->patience_ms)
        seek(place, client);
}

/* A mount counts its lease from its request on, and takes off the drift of clocks. */
static void on_answer(struct client *client, const struct message *message)
{
    sim_check_answer(client, message->record);
    sim.result->counts.reads += client->reads;
    sim.result->counts.writes += !client->reads;
    client->idle = true;
    client->to = message->from;
    client->answered_ms = client->begun_ms;
    if (!client->reads && client->begun_ms > sim.written_ms)
        sim.written_ms = client->begun_ms;
    if (!message->yes || message->record < client->recalled)
        return;
    client->cached = message->record;
    client->cached_until_ms = message->sent_ms + sim.term_ms - sim.term_ms / SHARD_DRIFT;
}

static void on_recall(int place, struct client *client, const struct message *message)
{
    client->recalled = message->record > client->recalled ? message->record : client->recalled;
    if (client->cached < client->recalled)
        client->cached_until_ms = 0;
    sim_send((struct message){
        .kind = DROPPED, .from = place, .to = message->from, .epoch = message->epoch, .record = message->record});
}

void sim_on_client(int place, const struct message *message)
{
    struct client *client = &sim.clients[place - FIRST_CLIENT];
    bool is_awaited = !client->idle && message->op == client->op;
    if (message->kind == TICK) {
        on_tick(place, client);
    } else if (message->kind == RECALL) {
        on_recall(place, client, message);
    } else if (is_awaited && message->kind == ANSWER) {
        on_answer(client, message);
    } else if (is_awaited && message->kind == MOVED && message->from == client->to) {
        client->patience_ms = client->patience_ms < 60 ? client->patience_ms : 60;
    } else if (is_awaited && message->kind == PRIMARY && (int)message->number != client->to) {
        client->to = (int)message->number;
        send_request(place, client);
    }
}
