/* A client, a mock server and an event loop, with calls that record their results. A test must complete all calls on
 * its stack before it returns, because the teardown would write to them.
 */
#ifndef KV_TESTS_SUPPORT_CLIENT_FIXTURE_H
#define KV_TESTS_SUPPORT_CLIENT_FIXTURE_H

#include "kvcore/client/client.h"
#include "tests/support/loop_sim.h"
#include "tests/support/loop_until.h"
#include "tests/support/mock_server.h"

struct call {
    struct kv_call call; /* must be first */
    int completions;     /* number of times on_reply ran */
    int error;
    char text[ERROR_TEXT_BYTES];
    char value[MOCK_VALUE_BYTES];
    uint64_t number;
    bool submitting; /* inside submit, where on_reply must not run */
    unsigned order;  /* position in the order of completion */
};

struct fixture {
    uv_loop_t loop;
    struct mock_server server;
    struct client *client;
    bool client_closed;
    unsigned ups, downs;
    char state[ERROR_TEXT_BYTES];
    unsigned completions; /* total over all calls */
    enum kv_op late[8];   /* operations of late replies to aborted writes */
    unsigned late_count;
};

static struct fixture *current_fixture;

static void on_call_reply(struct kv_call *kv_call, const struct kv_reply *reply)
{
    struct call *call = (struct call *)kv_call;
    assert_false(call->submitting);
    call->completions++;
    call->error = reply->error;
    call->order = current_fixture->completions++;
    memcpy(call->text, reply->text, sizeof call->text);
    if (reply->error)
        return;
    if (reply->kind == KV_REPLY_BYTES) {
        struct bytes value = kv_reply_bytes(reply);
        snprintf(call->value, sizeof call->value, "%.*s", (int)(value.len < 60 ? value.len : 60), value.data);
    } else {
        call->number = reply->uint;
    }
}

/* Submits `op` on the inode with id `tag`. Returns the immediate reply, or NULL if the call is pending. */
static inline const struct kv_reply *call_submit_value(struct fixture *f, struct call *call, enum kv_op op,
                                                       uint64_t tag, struct bytes value)
{
    struct kv_request request = {.op = op, .inode = kv_ref_id(tag), .value = value};
    *call = (struct call){.call.on_reply = on_call_reply, .submitting = true};
    const struct kv_reply *reply = backend_submit(client_backend(f->client), &request, &call->call);
    call->submitting = false;
    /* cppcheck-suppress returnDanglingLifetime ; the backend's own reply, which does not point to the request */
    return reply;
}

static inline void call_start(struct fixture *f, struct call *call, enum kv_op op, uint64_t tag)
{
    assert_null(call_submit_value(f, call, op, tag, bytes_of("v")));
}

#define run_until(f, condition) loop_until(&(f)->loop, condition)

static inline void run_for(struct fixture *f, unsigned ms)
{
    uint64_t end_ns = uv_hrtime() + (uint64_t)ms * 1000000;
    while (uv_hrtime() < end_ns) {
        uv_run(&f->loop, UV_RUN_NOWAIT);
        uv_sleep(1);
    }
}

static void on_state(void *user, bool connected, const struct errmsg *reason)
{
    struct fixture *f = user;
    f->ups += connected;
    f->downs += !connected;
    snprintf(f->state, sizeof f->state, "%.*s", (int)sizeof f->state - 1, reason->text);
}

static void on_late(void *user, enum kv_op op, const struct kv_reply *reply)
{
    struct fixture *f = user;
    assert_int_equal(reply->error, 0);
    f->late[f->late_count++ % 8] = op;
}

static inline void client_begin(struct fixture *f, const struct address *address, uint32_t timeout_ms, bool fail_fast)
{
    struct client_options options = {
        .name = "test",
        .timeout_ms = timeout_ms,
        .fail_fast = fail_fast,
        .on_state = on_state,
        .on_late_reply = on_late,
        .user = f,
    };
    assert_int_equal(client_new(&f->loop, address, &options, &f->client), 0);
}

static inline int setup(void **state)
{
    struct fixture *f = current_fixture = calloc(1, sizeof *f);
    uv_loop_init(&f->loop);
    mock_server_start(&f->server, &f->loop);
    *state = f;
    return 0;
}

static void on_client_closed(void *user) { ((struct fixture *)user)->client_closed = true; }

/* Closes the client and the server, and checks that no handle is left in the loop. */
static inline int teardown(void **state)
{
    struct fixture *f = *state;
    if (f->client && !f->client_closed) {
        client_free(f->client, on_client_closed, f);
        run_until(f, f->client_closed);
    }
    mock_server_stop(&f->server);
    run_until(f, f->server.conn_count == 0);
    mock_server_end(&f->server);
    uv_run(&f->loop, UV_RUN_DEFAULT);
    assert_int_equal(uv_loop_close(&f->loop), 0);
    free(f);
    return 0;
}

/* Like setup, but also connects a client. */
static inline int setup_connected(void **state)
{
    setup(state);
    struct fixture *f = *state;
    struct address address = mock_server_address(&f->server);
    client_begin(f, &address, 0, false);
    run_until(f, backend_connected(client_backend(f->client)));
    return 0;
}

#define TEST_FRESH(test)     cmocka_unit_test_setup_teardown(test, setup, teardown)
#define TEST_CONNECTED(test) cmocka_unit_test_setup_teardown(test, setup_connected, teardown)

#endif
