/* Tests that each write executes exactly once, and that a resent write gets the original reply. Clients reach a real
 * server through connections that break after some number of bytes. A model store executes the same requests without
 * faults, and its replies must match.
 */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/client/client.h"
#include "kvcore/engine/engine.h"
#include "kvcore/server/server.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/fault_proxy.h"
#include "tests/support/reserved_port.h"
#include "tests/support/rng.h"

#include <stdio.h>
#include <string.h>

enum {
    CLIENTS = 24,
    ROUNDS = 40,
    BATCH_MAX = 6, /* concurrent requests per client */
    CUT_BYTES_MAX = 1600,
    TIMEOUT_MS = 60000,
    RESTARTS = 5,
    RESTART_MS = 200,
};

struct request {
    struct kv_call call; /* must be first */
    struct actor *actor;
    struct kv_request request;
    char keys[2][32];
    char value[16];
};

/* A client with its own keys, and its session in the model store. */
struct actor {
    struct client *client;
    unsigned number, round, left;
    struct request requests[BATCH_MAX];
    struct session session;
    struct rng rng;
    bool closed;
};

static struct fixture {
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    struct fault_proxy proxy;
    struct store model;
    struct kv_reply reply;
    struct actor actors[CLIENTS];
    unsigned done;
    struct rng rng;
    uv_timer_t timeout, restart;
    char dir[40]; /* data directory; "" for no persistence and no restarts */
    int port;
    unsigned restarts;
    uint64_t replayed;
    bool running, ending, closed;
} f;

static void on_timeout(uv_timer_t *timer)
{
    (void)timer;
    fail_msg("%u of %u clients are done, after %u connections", f.done, CLIENTS, f.proxy.connections);
}

/* Varies the offset at which connections break, and alternates the direction. The other direction is not limited. */
static void choose_cut(struct fault_proxy *proxy, size_t ret_limits[2])
{
    size_t at = (proxy->connections * 7919u) % CUT_BYTES_MAX;
    ret_limits[proxy->connections % 2] = at;
    ret_limits[1 - proxy->connections % 2] = SIZE_MAX;
}

/* --- requests --- */

/* Concurrent requests use different keys, because a request that failed and is resent may execute after later
 * requests. */
static struct kv_ref key_of(struct request *request, int which)
{
    struct actor *actor = request->actor;
    snprintf(request->keys[which], sizeof request->keys[which], "%u/%u.%u", actor->number,
             (unsigned)(request - actor->requests), (unsigned)rng_below(&actor->rng, 3));
    return kv_ref_key(bytes_of(request->keys[which]));
}

/* Builds a random request that is not idempotent: a second execution would change the state or the reply. */
static void request_make(struct request *request)
{
    static const enum kv_op ops[] = {KV_OP_APPEND, KV_OP_APPEND, KV_OP_INCR,   KV_OP_INCR,  KV_OP_RENAME,
                                     KV_OP_UNLINK, KV_OP_DEL,    KV_OP_CREATE, KV_OP_MKDIR, KV_OP_SYMLINK};
    struct actor *actor = request->actor;
    struct kv_request *made = &request->request;
    *made = (struct kv_request){.op = ops[rng_below(&actor->rng, sizeof ops / sizeof ops[0])]};
    made->inode = key_of(request, 0);
    made->target = key_of(request, 1);
    snprintf(request->value, sizeof request->value, "%u", (unsigned)rng_below(&actor->rng, 10));
    made->value = bytes_of(request->value);
    if (made->op == KV_OP_DEL) {
        made->inodes = &made->inode;
        made->inode_count = 1;
    }
    if (made->op == KV_OP_INCR)
        made->delta = 1;
    if (made->op == KV_OP_CREATE)
        made->options = KV_OPT_NX;
    if (rng_below(&actor->rng, 2)) /* request a lease, as a mount does */
        made->options |= kv_op_info(made->op)->options & KV_OPT_LEASE;
}

/* Ignores versions and timestamps, which differ between the two stores. */
static void assert_same_reply(const struct kv_request *request, const struct kv_reply *got, const struct kv_reply *want)
{
    if (got->error != want->error)
        fail_msg("%s %.*s: %s, not %s", kv_op_info(request->op)->name, (int)request->inode.name.len,
                 request->inode.name.data, got->error ? error_name(got->error) : "done",
                 want->error ? error_name(want->error) : "done");
    if (want->error)
        return;
    assert_int_equal(got->kind, want->kind);
    assert_int_equal(got->has_post_op, want->has_post_op);
    if (want->kind == KV_REPLY_INT)
        assert_int_equal(got->integer, want->integer);
    if (want->kind == KV_REPLY_UINT)
        assert_int_equal(got->uint, want->uint);
    if (want->kind == KV_REPLY_ATTR)
        assert_int_equal(got->attr.size, want->attr.size);
}

static void batch_start(struct actor *actor);

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct request *request = (struct request *)call;
    struct actor *actor = request->actor;
    store_execute(&f.model, &actor->session, &request->request, &f.reply);
    assert_same_reply(&request->request, reply, &f.reply);
    if (--actor->left)
        return;
    if (++actor->round < ROUNDS || (f.dir[0] && f.restarts < RESTARTS))
        batch_start(actor);
    else
        f.done++;
}

static void batch_start(struct actor *actor)
{
    actor->left = 1 + (unsigned)rng_below(&actor->rng, BATCH_MAX);
    for (unsigned i = 0, count = actor->left; i < count; i++) {
        struct request *request = &actor->requests[i];
        *request = (struct request){.call.on_reply = on_reply, .actor = actor};
        request_make(request);
        assert_null(backend_submit(client_backend(actor->client), &request->request, &request->call));
    }
}

/* --- fixture --- */

static void server_start(void)
{
    struct engine_options engine = {.dir = f.dir[0] ? f.dir : NULL, .mode = "server", .lease_ms = 10000};
    struct server_options server = {.connections_max = 1000, .input_bytes_max = INPUT_TOTAL_BYTES_DEFAULT};
    struct address address = {.kind = ADDRESS_TCP, .host = "127.0.0.1", .port = f.port};
    struct errmsg errmsg;
    store_config_init(&engine.config);
    if (engine_open(&f.engine, &f.loop, &engine, &errmsg) < 0 || engine_load_now(&f.engine, &errmsg) < 0 ||
        server_new(&f.loop, &f.engine.store, &server, &f.server) < 0 ||
        listeners_add_tcp(server_listeners(f.server), &address, 1, &errmsg) < 0)
        fail_msg("%s", errmsg.text);
    server_use_aof_writer(f.server, engine_aof_writer(&f.engine));
    f.running = true;
}

static void make_directory(struct store *store, unsigned number)
{
    struct session session;
    char name[16];
    snprintf(name, sizeof name, "%u", number);
    struct kv_request mkdir = {.op = KV_OP_MKDIR, .inode = kv_ref_key(bytes_of(name))};
    store_session_begin(store, &session);
    store_execute(store, &session, &mkdir, &f.reply);
    assert_int_equal(f.reply.error, 0);
    store_session_end(store, &session);
}

static void actor_start(struct actor *actor, unsigned number)
{
    struct address address = {.kind = ADDRESS_TCP, .host = "127.0.0.1", .port = f.proxy.port, .text = "the server"};
    struct client_options options = {.resumable = true};
    *actor = (struct actor){.number = number, .rng = {rng_next(&f.rng)}};
    store_session_begin(&f.model, &actor->session);
    make_directory(&f.model, number);
    make_directory(&f.engine.store, number);
    assert_int_equal(client_new(&f.loop, &address, &options, &actor->client), 0);
    batch_start(actor);
}

static void on_engine_closed(void *user)
{
    (void)user;
    f.closed = f.ending;
    if (!f.ending)
        server_start();
}

static void on_server_closed(void *user)
{
    (void)user;
    engine_close(&f.engine, on_engine_closed, NULL);
}

static void server_stop(void)
{
    f.running = false;
    server_free(f.server, on_server_closed, NULL);
}

/* Restarts the server, and saves a snapshot on every second restart. */
static void on_restart(uv_timer_t *timer)
{
    (void)timer;
    if (!f.running || f.restarts == RESTARTS)
        return;
    f.restarts++;
    f.replayed += f.engine.store.state.sessions.replayed;
    if (f.restarts % 2)
        f.engine.config.snapshots.at_exit = f.engine.snapshots.policy.at_exit = true;
    server_stop();
}

static void on_client_closed(void *user) { ((struct actor *)user)->closed = true; }

static void run(const char *test)
{
    struct store_options model = {.memory_bytes_max = UINT64_MAX, .clock = clock_system(), .root_mode = 0755};
    f.rng = rng_start(test);
    uv_loop_init(&f.loop);
    uv_timer_init(&f.loop, &f.timeout);
    uv_timer_init(&f.loop, &f.restart);
    uv_timer_start(&f.timeout, on_timeout, TIMEOUT_MS, 0);
    f.port = reserve_port();
    assert_int_equal(store_init(&f.model, &model), 0);
    server_start();
    fault_proxy_start(&f.proxy, &f.loop, f.port, choose_cut);
    for (unsigned i = 0; i < CLIENTS; i++)
        actor_start(&f.actors[i], i);
    if (f.dir[0])
        uv_timer_start(&f.restart, on_restart, RESTART_MS, RESTART_MS);
    while (f.done < CLIENTS || !f.running)
        uv_run(&f.loop, UV_RUN_ONCE);
    f.replayed += f.engine.store.state.sessions.replayed;
}

static void clean_up(void)
{
    f.proxy.faults_disabled = f.ending = true;
    for (unsigned i = 0; i < CLIENTS; i++)
        client_free(f.actors[i].client, on_client_closed, &f.actors[i]);
    while (f.proxy.open)
        uv_run(&f.loop, UV_RUN_ONCE);
    fault_proxy_stop(&f.proxy);
    server_stop();
    while (!f.closed)
        uv_run(&f.loop, UV_RUN_ONCE);
    uv_close((uv_handle_t *)&f.timeout, NULL);
    uv_close((uv_handle_t *)&f.restart, NULL);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&f.loop), 0);
    for (unsigned i = 0; i < CLIENTS; i++)
        store_session_end(&f.model, &f.actors[i].session);
    store_close(&f.model);
    memset(&f, 0, sizeof f);
}

static void writes_execute_once_when_connections_break_at_any_byte(void **state)
{
    (void)state;
    run("connections that break");
    assert_true(f.replayed > 0);
    assert_true(f.engine.store.state.sessions.resumed > CLIENTS);
    clean_up();
}

static void writes_execute_once_across_server_restarts(void **state)
{
    char remove[64];
    (void)state;
    snprintf(f.dir, sizeof f.dir, "/tmp/kvfs-test-once-XXXXXX");
    assert_non_null(mkdtemp(f.dir));
    snprintf(remove, sizeof remove, "rm -r %s", f.dir);
    run("restarts");
    assert_true(f.replayed > 0);
    clean_up();
    assert_int_equal(system(remove), 0);
}

int main(void)
{
    log_open("test", LOG_LEVEL_ERROR);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(writes_execute_once_when_connections_break_at_any_byte),
        cmocka_unit_test(writes_execute_once_across_server_restarts),
    };
    return cmocka_run_group_tests_name("exactly once", tests, NULL, NULL);
}
