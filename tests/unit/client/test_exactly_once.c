/* Tests that each change happens exactly once, and is answered as the first time, whatever happens to the connection.
 * Clients of a real server use connections that break after some number of bytes. A second store gets the same requests
 * without failures, and must end in the same state. */
#include "kvcore/base/error.h"
#include "kvcore/base/log.h"
#include "kvcore/client/client.h"
#include "kvcore/engine/engine.h"
#include "kvcore/server/server.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "tests/support/cutter.h"
#include "tests/support/seed.h"

#include <stdio.h>
#include <string.h>

enum {
    CLIENTS = 24,
    ROUNDS = 40,
    BATCH_MAX = 6, /* requests at a time */
    CUT_BYTES_MAX = 1600,
    PATIENCE_MS = 60000,
    RESTARTS = 5,
    RESTART_MS = 200,
};

struct request {
    struct kv_call call; /* first */
    struct actor *user;
    struct kv_request request;
    char keys[2][32];
    char value[16];
};

/* One client with its own keys, and what a store without connections answers. */
struct actor {
    struct client *client;
    unsigned number, round, left;
    struct request requests[BATCH_MAX];
    struct session session;
    struct chance chance;
    bool closed;
};

static struct fixture {
    uv_loop_t loop;
    struct engine engine;
    struct server *server;
    struct cutter cutter;
    struct store model;
    struct kv_reply reply;
    struct actor users[CLIENTS];
    unsigned done;
    struct chance chance;
    uv_timer_t patience, restart;
    char dir[40]; /* "": the server keeps nothing, and is not started anew */
    int port;
    unsigned restarts;
    uint64_t repeated;
    bool running, ending, closed;
} f;

static void on_patience(uv_timer_t *timer)
{
    (void)timer;
    fail_msg("%u of %u clients are done, after %u connections", f.done, CLIENTS, f.cutter.connections);
}

/* Every length comes, in both directions: the other one is left whole. */
static void cut_somewhere(struct cutter *cutter, size_t ret_limits[2])
{
    size_t at = (cutter->connections * 7919u) % CUT_BYTES_MAX;
    ret_limits[cutter->connections % 2] = at;
    ret_limits[1 - cutter->connections % 2] = SIZE_MAX;
}

/* --- what is asked --- */

/* Requests that are under way together have no name in common: one that failed, and is sent again, may be carried out
 * after those behind it. */
static struct kv_ref key_of(struct request *request, int which)
{
    struct actor *user = request->user;
    snprintf(request->keys[which], sizeof request->keys[which], "%u/%u.%u", user->number,
             (unsigned)(request - user->requests), (unsigned)chance_below(&user->chance, 3));
    return kv_ref_key(bytes_of(request->keys[which]));
}

/* What leads to another state, or another answer, when it is done twice. */
static void request_make(struct request *request)
{
    static const enum kv_op ops[] = {KV_OP_APPEND, KV_OP_APPEND, KV_OP_INCR,   KV_OP_INCR,  KV_OP_RENAME,
                                     KV_OP_UNLINK, KV_OP_DEL,    KV_OP_CREATE, KV_OP_MKDIR, KV_OP_SYMLINK};
    struct actor *user = request->user;
    struct kv_request *made = &request->request;
    *made = (struct kv_request){.op = ops[chance_below(&user->chance, sizeof ops / sizeof ops[0])]};
    made->inode = key_of(request, 0);
    made->target = key_of(request, 1);
    snprintf(request->value, sizeof request->value, "%u", (unsigned)chance_below(&user->chance, 10));
    made->value = bytes_of(request->value);
    if (made->op == KV_OP_DEL) {
        made->inodes = &made->inode;
        made->inode_count = 1;
    }
    if (made->op == KV_OP_INCR)
        made->delta = 1;
    if (made->op == KV_OP_CREATE)
        made->options = KV_OPT_NX;
    if (chance_below(&user->chance, 2)) /* as a mount asks */
        made->options |= kv_op_info(made->op)->options & KV_OPT_LEASE;
}

/* Versions and times are the server's own. */
static void assert_same_answer(const struct kv_request *request, const struct kv_reply *got,
                               const struct kv_reply *want)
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

static void batch_begin(struct actor *user);

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct request *request = (struct request *)call;
    struct actor *user = request->user;
    store_execute(&f.model, &user->session, &request->request, &f.reply);
    assert_same_answer(&request->request, reply, &f.reply);
    if (--user->left)
        return;
    if (++user->round < ROUNDS || (f.dir[0] && f.restarts < RESTARTS))
        batch_begin(user);
    else
        f.done++;
}

static void batch_begin(struct actor *user)
{
    user->left = 1 + (unsigned)chance_below(&user->chance, BATCH_MAX);
    for (unsigned i = 0, count = user->left; i < count; i++) {
        struct request *request = &user->requests[i];
        *request = (struct request){.call.on_reply = on_reply, .user = user};
        request_make(request);
        assert_null(backend_submit(client_backend(user->client), &request->request, &request->call));
    }
}

/* --- the fixture --- */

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
    f.port = socket_address_port(&server_listeners(f.server)->bound[0]);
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

static void user_start(struct actor *user, unsigned number)
{
    struct address address = {.kind = ADDRESS_TCP, .host = "127.0.0.1", .port = f.cutter.port, .text = "the server"};
    struct client_options options = {.resumable = true};
    *user = (struct actor){.number = number, .chance = {chance_next(&f.chance)}};
    store_session_begin(&f.model, &user->session);
    make_directory(&f.model, number);
    make_directory(&f.engine.store, number);
    assert_int_equal(client_new(&f.loop, &address, &options, &user->client), 0);
    batch_begin(user);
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

/* Every other time with a snapshot in between. */
static void on_restart(uv_timer_t *timer)
{
    (void)timer;
    if (!f.running || f.restarts == RESTARTS)
        return;
    f.restarts++;
    f.repeated += f.engine.store.state.sessions.replayed;
    if (f.restarts % 2)
        f.engine.config.snapshots.at_exit = f.engine.snapshots.policy.at_exit = true;
    server_stop();
}

static void on_client_closed(void *user) { ((struct actor *)user)->closed = true; }

static void run(const char *test)
{
    struct store_options model = {.memory_bytes_max = UINT64_MAX, .clock = clock_system(), .root_mode = 0755};
    f.chance = chance_start(test);
    uv_loop_init(&f.loop);
    uv_timer_init(&f.loop, &f.patience);
    uv_timer_init(&f.loop, &f.restart);
    uv_timer_start(&f.patience, on_patience, PATIENCE_MS, 0);
    assert_int_equal(store_init(&f.model, &model), 0);
    server_start();
    cutter_start(&f.cutter, &f.loop, f.port, cut_somewhere);
    for (unsigned i = 0; i < CLIENTS; i++)
        user_start(&f.users[i], i);
    if (f.dir[0])
        uv_timer_start(&f.restart, on_restart, RESTART_MS, RESTART_MS);
    while (f.done < CLIENTS || !f.running)
        uv_run(&f.loop, UV_RUN_ONCE);
    f.repeated += f.engine.store.state.sessions.replayed;
}

static void end(void)
{
    f.cutter.heals = f.ending = true;
    for (unsigned i = 0; i < CLIENTS; i++)
        client_free(f.users[i].client, on_client_closed, &f.users[i]);
    while (f.cutter.open)
        uv_run(&f.loop, UV_RUN_ONCE);
    cutter_stop(&f.cutter);
    server_stop();
    while (!f.closed)
        uv_run(&f.loop, UV_RUN_ONCE);
    uv_close((uv_handle_t *)&f.patience, NULL);
    uv_close((uv_handle_t *)&f.restart, NULL);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&f.loop), 0);
    for (unsigned i = 0; i < CLIENTS; i++)
        store_session_end(&f.model, &f.users[i].session);
    store_close(&f.model);
    memset(&f, 0, sizeof f);
}

static void changes_happen_once_over_connections_that_break_at_any_byte(void **state)
{
    (void)state;
    run("connections that break");
    assert_true(f.repeated > 0);
    assert_true(f.engine.store.state.sessions.resumed > CLIENTS);
    end();
}

static void changes_happen_once_while_the_server_is_started_anew(void **state)
{
    char remove[64];
    (void)state;
    snprintf(f.dir, sizeof f.dir, "/tmp/kvfs-test-once-XXXXXX");
    assert_non_null(mkdtemp(f.dir));
    snprintf(remove, sizeof remove, "rm -r %s", f.dir);
    run("restarts");
    assert_true(f.repeated > 0);
    end();
    assert_int_equal(system(remove), 0);
}

int main(void)
{
    log_open("test", LOG_LEVEL_ERROR);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(changes_happen_once_over_connections_that_break_at_any_byte),
        cmocka_unit_test(changes_happen_once_while_the_server_is_started_anew),
    };
    return cmocka_run_group_tests_name("exactly once", tests, NULL, NULL);
}
