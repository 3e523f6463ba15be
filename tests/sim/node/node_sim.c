#include "tests/sim/node/node_sim.h"

#include "kvcore/base/log.h"
#include "tests/support/loop_sim.h"

#include <errno.h>
#include <setjmp.h>
#include <stdlib.h>
#include <string.h>
#include <sys/socket.h>
#include <unistd.h>

#include <cmocka.h>

enum { IDLE_ITERATIONS = 4, ITERATIONS_MAX = 20000, READ_BYTES = 1 << 16 };

/* --- the node ---------------------------------------------------------------------------------------------------- */

void node_sim_init(struct node_sim *node, uint64_t seed)
{
    static unsigned count;
    *node = (struct node_sim){.disk = disk_sim_new(seed), .socket.sun_family = AF_UNIX};
    snprintf(node->socket.sun_path, sizeof node->socket.sun_path, "/tmp/kvfs-test-node-%ld-%u", (long)getpid(),
             ++count);
    store_config_init(&node->config);
    node->config.snapshots.rule_count = 0;
    node->config.snapshots.history_ms = seed % 2 ? 0 : SNAPSHOTS_HISTORY_AUTO; /* a short log causes full syncs */
}

void node_sim_free(struct node_sim *node) { disk_free(node->disk); }

void node_sim_step(struct node_sim *node) { uv_run(&node->loop, UV_RUN_NOWAIT); }

void node_sim_run_until_idle(struct node_sim *node)
{
    for (int quiet = 0; quiet < IDLE_ITERATIONS; quiet++) {
        uint64_t requests = node->engine.store.stats.requests;
        node_sim_step(node);
        if (loop_sim_work(0) || node->engine.store.stats.requests != requests) /* requests run in time slices */
            quiet = 0;
    }
}

void node_sim_pass_time(struct node_sim *node, uint64_t ms)
{
    loop_sim_advance(ms);
    node_sim_run_until_idle(node);
}

void node_sim_snapshot(struct node_sim *node)
{
    uint64_t index = snapshots_request(&node->engine.snapshots);
    for (int iterations = 0; node->engine.snapshots.state.last_index < index; iterations++) {
        assert_true(iterations < ITERATIONS_MAX);
        node_sim_pass_time(node, SNAPSHOTS_PERIOD_MS);
    }
}

void node_sim_apply(struct node_sim *node, struct effect *effect)
{
    struct store_state *state = &node->engine.store.state;
    assert_int_equal(state_apply(state, effect), 0);
    for (struct store_sink *sink = node->engine.store.sinks; sink; sink = sink->next)
        if (sink->on_effect)
            sink->on_effect(sink, NULL, effect);
    state_end(state, state->index + 1, state->last_time_ns);
    for (struct store_sink *sink = node->engine.store.sinks; sink; sink = sink->next)
        if (sink->on_end)
            sink->on_end(sink, state->index);
}

static void on_engine_closed(void *user) { ((struct node_sim *)user)->closed = true; }

static void on_server_closed(void *user)
{
    struct node_sim *node = user;
    engine_close(&node->engine, on_engine_closed, node);
}

static void finish(struct node_sim *node)
{
    for (int iterations = 0; !node->closed; iterations++) {
        assert_true(iterations < ITERATIONS_MAX);
        node_sim_step(node);
        loop_sim_work(0);
        loop_sim_advance(50); /* so that pending timers fire */
    }
    node_sim_step(node);
    assert_int_equal(loop_sim_waiting(), 0);
    assert_int_equal(uv_loop_close(&node->loop), 0);
}

void node_sim_stop(struct node_sim *node)
{
    server_free(node->server, on_server_closed, node);
    finish(node);
}

int node_sim_try_start(struct node_sim *node, struct errmsg *errmsg)
{
    const struct server_options server = {.connections_max = 100, .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT};
    const struct engine_options options = {.disk = node->disk,
                                           .mode = "server",
                                           .config = node->config,
                                           .lease_ms = node->lease_ms,
                                           .history_bytes = node->history_bytes,
                                           .is_member = node->member,
                                           .has_bucket = node->has_bucket};
    node->closed = false;
    assert_int_equal(uv_loop_init(&node->loop), 0);
    assert_int_equal(engine_open(&node->engine, &node->loop, &options, errmsg), 0);
    int rc = engine_load_now(&node->engine, errmsg);
    if (rc < 0) {
        engine_close(&node->engine, on_engine_closed, node);
        finish(node);
        return rc;
    }
    assert_int_equal(server_new(&node->loop, &node->engine.store, &server, &node->server), 0);
    server_use_aof_writer(node->server, engine_aof_writer(&node->engine));
    assert_int_equal(listeners_add_unix(server_listeners(node->server), node->socket.sun_path, errmsg), 0);
    return 0;
}

void node_sim_start(struct node_sim *node)
{
    struct errmsg errmsg = {0};
    if (node_sim_try_start(node, &errmsg) < 0)
        fail_msg("the node does not start: %s", errmsg.text);
}

void node_sim_kill(struct node_sim *node, bool power)
{
    disk_sim_power_off(node->disk, 0);
    node_sim_stop(node);
    if (power)
        disk_sim_power_on(node->disk);
    else
        disk_sim_restart(node->disk);
}

int node_sim_setup_logging(void **state)
{
    (void)state;
    log_open("node", getenv("KV_TEST_LOG") ? LOG_LEVEL_DEBUG : LOG_LEVEL_NONE);
    return 0;
}

/* --- clients --- */

void client_sim_open(struct client_sim *client, struct node_sim *node)
{
    *client = (struct client_sim){.fd = socket(AF_UNIX, SOCK_STREAM | SOCK_NONBLOCK | SOCK_CLOEXEC, 0)};
    client->decoder = decoder_new();
    assert_non_null(client->decoder);
    assert_int_equal(connect(client->fd, (struct sockaddr *)&node->socket, sizeof node->socket), 0);
    node_sim_step(node);
}

void client_sim_close(struct client_sim *client)
{
    close(client->fd);
    decoder_free(client->decoder);
    buf_close(&client->in);
}

void client_sim_send(struct client_sim *client, const struct kv_request *request)
{
    client_sim_send_times(client, request, 1);
}

void client_sim_send_times(struct client_sim *client, const struct kv_request *request, int times)
{
    struct buf out = {0};
    while (times--)
        assert_int_equal(encode_request(&out, ++client->id, request), 0);
    assert_int_equal(send(client->fd, out.data, out.len, MSG_NOSIGNAL), out.len);
    buf_close(&out);
    client->is_waiting = true;
    client->op = request->op;
}

/* Reads the next complete message. Returns false if there is none yet. */
static bool next_message(struct client_sim *client, struct message *ret_message)
{
    struct frame_scan scan = {0};
    buf_consume(&client->in, client->used);
    client->used = 0;
    while (client->in.len == 0 || frame_scan(&scan, client->in.data, client->in.len) == 0) {
        assert_int_equal(buf_reserve(&client->in, READ_BYTES), 0);
        ssize_t got = recv(client->fd, client->in.data + client->in.len, READ_BYTES, 0);
        if (got <= 0)
            return false;
        client->in.len += (size_t)got;
    }
    client->used = scan.at;
    assert_int_equal(message_decode(client->decoder, bytes_make(client->in.data, scan.at), ret_message), 0);
    return true;
}

bool client_sim_receive(struct client_sim *client)
{
    struct message message;
    while (next_message(client, &message)) {
        if (message.is_recall) {
            client->recall_ticket = message.recall.ticket;
            continue;
        }
        assert_int_equal(message.type, MESSAGE_RESPONSE);
        assert_int_equal(decode_result(client->decoder, client->op, 0, &client->reply), 0);
        client->is_waiting = message.id != client->id;
        return true;
    }
    return false;
}

int client_sim_call(struct client_sim *client, struct node_sim *node, const struct kv_request *request)
{
    client_sim_send(client, request);
    for (int iterations = 0; !client_sim_receive(client); iterations++) {
        assert_true(iterations < ITERATIONS_MAX);
        node_sim_step(node);
        loop_sim_work(0);
    }
    return client->reply.error;
}

struct kv_request request_set(const char *key, struct bytes value, const char *durability)
{
    return (struct kv_request){.op = KV_OP_SET,
                               .inode = kv_ref_key(bytes_of(key)),
                               .value = value,
                               .options = durability ? KV_OPT_DURABILITY : 0,
                               .durability = durability ? bytes_of(durability) : (struct bytes){0}};
}

struct kv_request request_get(const char *key)
{
    return (struct kv_request){.op = KV_OP_GET, .inode = kv_ref_key(bytes_of(key))};
}
