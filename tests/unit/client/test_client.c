#include "tests/support/client_fixture.h"
#include "tests/support/rng.h"

#include <poll.h>

/* --- normal operation --- */

static void replies_match_their_requests_in_any_order(void **state)
{
    struct fixture *f = *state;
    struct call calls[3];
    for (unsigned i = 0; i < 3; i++)
        call_start(f, &calls[i], KV_OP_GET, 100 + i);
    run_until(f, f->server.count == 3);
    for (int i = 2; i >= 0; i--)
        mock_reply(&f->server.requests[i]);
    run_until(f, f->completions == 3);
    for (unsigned i = 0; i < 3; i++) {
        char expected[8];
        snprintf(expected, sizeof expected, "%u", 100 + i);
        assert_int_equal(calls[i].error, 0);
        assert_string_equal(calls[i].value, expected);
        assert_int_equal(calls[i].order, 2 - i);
    }
}

static void server_error_is_passed_to_the_call(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct kv_reply failure = {0};
    call_start(f, &call, KV_OP_GET, 1);
    run_until(f, f->server.count == 1);
    kv_reply_fail(&failure, KV_CROSSSLOT, "not here");
    mock_send(&f->server.requests[0], &failure);
    run_until(f, call.completions);
    assert_int_equal(call.error, KV_CROSSSLOT);
    assert_string_equal(call.text, "not here");
}

static void hello_with_name_and_password_is_sent_first(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    strcpy(address.login.password, "sesame");
    client_begin(f, &address, 0, false);
    call_start(f, &call, KV_OP_GET, 1);
    run_until(f, f->server.count == 1);
    assert_string_equal(f->server.password, "sesame");
    assert_string_equal(f->server.name, "test");
    assert_false(f->server.before_hello);
    mock_reply(&f->server.requests[0]);
    run_until(f, call.completions);
}

static void reply_immediately(struct mock_server *server, struct mock_request *request)
{
    (void)server;
    mock_reply(request);
}

static void client_call_waits_for_its_reply(void **state)
{
    struct fixture *f = *state;
    f->server.on_request = reply_immediately;
    struct kv_request request = {.op = KV_OP_GET, .inode = kv_ref_id(7)};
    const struct kv_reply *reply = client_call(f->client, &request);
    assert_int_equal(reply->error, 0);
    assert_true(bytes_equal(kv_reply_bytes(reply), bytes_of("7")));
    request.inode = kv_ref_id(8);
    reply = client_call(f->client, &request);
    assert_true(bytes_equal(kv_reply_bytes(reply), bytes_of("8")));
}

struct chain {
    struct call call; /* must be first */
    struct fixture *f;
    unsigned left;
};

static void on_chain_reply(struct kv_call *kv_call, const struct kv_reply *reply)
{
    struct chain *chain = (struct chain *)kv_call;
    assert_int_equal(reply->error, 0);
    struct kv_request request = {.op = KV_OP_GET, .inode = kv_ref_id(1)};
    if (--chain->left)
        assert_null(backend_submit(client_backend(chain->f->client), &request, kv_call));
}

static void call_can_be_resubmitted_from_its_callback(void **state)
{
    struct fixture *f = *state;
    struct chain chain = {.call.call.on_reply = on_chain_reply, .f = f, .left = 100};
    struct kv_request request = {.op = KV_OP_GET, .inode = kv_ref_id(1)};
    f->server.on_request = reply_immediately;
    assert_null(backend_submit(client_backend(f->client), &request, &chain.call.call));
    run_until(f, chain.left == 0);
    assert_int_equal(f->server.count, 100);
}

/* --- limits --- */

static void requests_in_flight_are_limited(void **state)
{
    enum { MORE = 50 };
    struct fixture *f = *state;
    struct call *calls = calloc(CLIENT_INFLIGHT_MAX + MORE, sizeof *calls);
    for (unsigned i = 0; i < CLIENT_INFLIGHT_MAX + MORE; i++)
        call_start(f, &calls[i], KV_OP_GET, i);
    run_until(f, f->server.count == CLIENT_INFLIGHT_MAX);
    run_for(f, 50);
    assert_int_equal(f->server.count, CLIENT_INFLIGHT_MAX);
    mock_reply(&f->server.requests[5]);
    run_until(f, f->server.count == CLIENT_INFLIGHT_MAX + 1);
    assert_int_equal(f->server.requests[CLIENT_INFLIGHT_MAX].tag, CLIENT_INFLIGHT_MAX);
    f->server.on_request = reply_immediately;
    for (size_t i = 0; i < CLIENT_INFLIGHT_MAX + 1; i++)
        if (!f->server.requests[i].replied)
            mock_reply(&f->server.requests[i]);
    run_until(f, f->completions == CLIENT_INFLIGHT_MAX + MORE);
    for (unsigned i = 0; i < CLIENT_INFLIGHT_MAX + MORE; i++)
        assert_int_equal(calls[i].error, 0);
    free(calls);
}

static void large_batch_is_sent_before_the_loop_iteration_ends(void **state)
{
    enum { MANY = 300 };
    struct fixture *f = *state;
    struct call *calls = calloc(MANY, sizeof *calls);
    struct pollfd socket = {.events = POLLIN};
    f->server.on_request = reply_immediately;
    call_start(f, &calls[0], KV_OP_GET, 0);
    run_until(f, f->completions == 1);
    assert_int_equal(uv_fileno(&f->server.conns[0]->handle, &socket.fd), 0);
    for (unsigned i = 1; i < MANY; i++)
        call_start(f, &calls[i], KV_OP_GET, i);
    assert_int_equal(poll(&socket, 1, 5000), 1);
    run_until(f, f->completions == MANY);
    free(calls);
}

static void resent_requests_precede_queued_requests(void **state)
{
    struct fixture *f = *state;
    struct call *calls = calloc(CLIENT_INFLIGHT_MAX + 1, sizeof *calls);
    for (unsigned i = 0; i < CLIENT_INFLIGHT_MAX + 1; i++)
        call_start(f, &calls[i], KV_OP_GET, i);
    run_until(f, f->server.count == CLIENT_INFLIGHT_MAX);
    mock_server_disconnect_all(&f->server);
    run_until(f, f->server.count == 2 * CLIENT_INFLIGHT_MAX);
    for (unsigned i = 0; i < CLIENT_INFLIGHT_MAX; i++)
        assert_int_equal(f->server.requests[CLIENT_INFLIGHT_MAX + i].tag, i);
    client_free(f->client, on_client_closed, f);
    run_until(f, f->client_closed);
    free(calls);
}

/* When the connection breaks, only the writes already in its output buffer fail with KV_UNCERTAIN. */
static void output_bytes_of_the_connection_are_limited(void **state)
{
    /* A large request goes straight to the socket, so the kernel's buffers (tcp_wmem, tcp_rmem) take some as well. */
    enum { CALLS = 40, VALUE_BYTES = 1 << 20, SOCKET_BYTES = 10 << 20 };
    enum { TAKEN_MAX = (CLIENT_OUTPUT_BYTES + SOCKET_BYTES) / VALUE_BYTES + 1 };
    struct fixture *f = *state;
    static struct call calls[CALLS];
    unsigned uncertain = 0;
    char *value = calloc(1, VALUE_BYTES);
    for (unsigned i = 0; i < CALLS; i++)
        assert_null(call_submit_value(f, &calls[i], KV_OP_APPEND, i, bytes_make(value, VALUE_BYTES)));
    mock_server_disconnect_all(&f->server);
    f->server.on_request = reply_immediately;
    run_until(f, f->completions == CALLS);
    for (unsigned i = 0; i < CALLS; i++)
        uncertain += calls[i].error == KV_UNCERTAIN;
    assert_in_range(uncertain, 1, TAKEN_MAX);
    free(value);
}

static void submit_fails_with_busy_beyond_the_request_limit(void **state)
{
    struct fixture *f = *state;
    struct call *calls = calloc(CLIENT_REQUESTS_MAX + 1, sizeof *calls);
    struct address address = mock_server_address(&f->server);
    mock_server_stop_listening(&f->server);
    client_begin(f, &address, 0, false);
    for (unsigned i = 0; i < CLIENT_REQUESTS_MAX; i++)
        call_start(f, &calls[i], KV_OP_GET, i);
    const struct kv_reply *reply = call_submit_value(f, &calls[CLIENT_REQUESTS_MAX], KV_OP_GET, 1, (struct bytes){0});
    assert_non_null(reply);
    assert_int_equal(reply->error, KV_BUSY);
    backend_cancel(client_backend(f->client), &calls[3].call, -EINTR);
    run_until(f, calls[3].completions);
    call_start(f, &calls[3], KV_OP_GET, 3);
    client_free(f->client, on_client_closed, f);
    run_until(f, f->client_closed);
    assert_int_equal(f->completions, CLIENT_REQUESTS_MAX + 1);
    free(calls);
}

static void submit_fails_with_busy_beyond_the_byte_limit(void **state)
{
    enum { VALUE_BYTES = 64 << 20 };
    struct fixture *f = *state;
    struct call calls[4];
    char *value = calloc(1, VALUE_BYTES);
    struct address address = mock_server_address(&f->server);
    mock_server_stop_listening(&f->server);
    client_begin(f, &address, 0, false);
    for (int i = 0; i < 3; i++)
        assert_null(call_submit_value(f, &calls[i], KV_OP_WRITE, 1, bytes_make(value, VALUE_BYTES)));
    const struct kv_reply *reply = call_submit_value(f, &calls[3], KV_OP_WRITE, 1, bytes_make(value, VALUE_BYTES));
    assert_non_null(reply);
    assert_int_equal(reply->error, KV_BUSY);
    backend_cancel(client_backend(f->client), &calls[0].call, -EINTR);
    assert_null(call_submit_value(f, &calls[3], KV_OP_WRITE, 1, bytes_make(value, VALUE_BYTES)));
    client_free(f->client, on_client_closed, f);
    run_until(f, f->client_closed);
    free(value);
}

static void a_mount_holds_more_bytes_than_other_clients(void **state)
{
    enum { VALUE_BYTES = 64 << 20, CALLS = CLIENT_HELD_BYTES_MAX / VALUE_BYTES + 1 };
    struct fixture *f = *state;
    struct call calls[CALLS];
    char *value = calloc(1, VALUE_BYTES);
    struct address address = mock_server_address(&f->server);
    mock_server_stop_listening(&f->server);
    assert_int_equal(client_new(&f->loop, &address, &(struct client_options){.for_mount = true}, &f->client), 0);

    for (int i = 0; i < CALLS; i++)
        assert_null(call_submit_value(f, &calls[i], KV_OP_WRITE, 1, bytes_make(value, VALUE_BYTES)));

    client_free(f->client, on_client_closed, f);
    run_until(f, f->client_closed);
    free(value);
}

static void reply_with_large_value(struct mock_server *server, struct mock_request *request)
{
    (void)server;
    static char value[256 << 10];
    struct bytes piece = {value, sizeof value};
    struct kv_reply reply = {.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1, .bytes = sizeof value};
    if (request->op == KV_OP_GET)
        mock_send(request, &reply);
    else
        mock_reply(request);
}

/* The server stops reading while its output buffer is full. If the client did the same, the two would deadlock. */
static void large_requests_and_large_replies_do_not_deadlock(void **state)
{
    enum { CALLS = 128 };
    struct fixture *f = *state;
    static struct call calls[CALLS];
    static char value[256 << 10];
    f->server.on_request = reply_with_large_value;
    for (unsigned i = 0; i < CALLS; i++)
        assert_null(
            call_submit_value(f, &calls[i], i % 2 ? KV_OP_APPEND : KV_OP_GET, i, bytes_make(value, sizeof value)));
    run_until(f, f->completions == CALLS);
    for (unsigned i = 0; i < CALLS; i++)
        assert_int_equal(calls[i].error, 0);
}

/* --- outages --- */

enum { OUTAGE_TIMEOUT_MS = 200 };

static const struct kv_reply *submit_failing_in_outage(struct fixture *f, struct call *call, enum kv_op op)
{
    /* Without a deadline, only the outage can fail the call. */
    *call = (struct call){.call = {.on_reply = on_call_reply, .no_deadline = true, .fails_in_outage = true}};
    return backend_submit(client_backend(f->client), &(struct kv_request){.op = op}, &call->call);
}

static void begin_with_outage_timeout(struct fixture *f)
{
    struct address address = mock_server_address(&f->server);
    client_begin(f, &address, OUTAGE_TIMEOUT_MS, false);
    run_until(f, backend_connected(client_backend(f->client)));
}

static void a_long_outage_fails_only_the_calls_that_ask_for_it(void **state)
{
    struct fixture *f = *state;
    struct call failing, other;
    struct address address = mock_server_address(&f->server);
    mock_server_stop_listening(&f->server);
    client_begin(f, &address, OUTAGE_TIMEOUT_MS, false);
    call_start(f, &other, KV_OP_GET, 1);
    run_until(f, other.completions);

    const struct kv_reply *reply = submit_failing_in_outage(f, &failing, KV_OP_GET);
    assert_non_null(reply);
    assert_int_equal(reply->error, -ETIMEDOUT);

    uint64_t start_ms = uv_now(&f->loop);
    call_start(f, &other, KV_OP_GET, 1);
    run_until(f, other.completions);
    assert_true(uv_now(&f->loop) >= start_ms + OUTAGE_TIMEOUT_MS);
}

static void an_overdue_ping_is_an_outage_until_its_reply(void **state)
{
    struct fixture *f = *state;
    struct call call;
    begin_with_outage_timeout(f);
    client_probe(f->client);
    assert_null(submit_failing_in_outage(f, &call, KV_OP_GET));

    run_until(f, call.completions && f->server.count == 2);
    assert_int_equal(call.error, -ETIMEDOUT);
    assert_true(client_is_down(f->client, 0));

    mock_reply(&f->server.requests[0]);
    run_until(f, !client_is_down(f->client, 0));
}

static void a_slow_request_is_no_outage(void **state)
{
    struct fixture *f = *state;
    struct call slow, other;
    begin_with_outage_timeout(f);
    call_start(f, &slow, KV_OP_GET, 1);
    assert_null(submit_failing_in_outage(f, &other, KV_OP_GET));

    run_until(f, slow.completions && f->server.count == 2);
    assert_int_equal(slow.error, -ETIMEDOUT);
    assert_false(client_is_down(f->client, 0));

    mock_reply(&f->server.requests[1]);
    run_until(f, other.completions);
    assert_int_equal(other.error, 0);
}

static void a_queued_call_of_a_mount_waits_while_earlier_writes_progress(void **state)
{
    enum { EARLIER = CLIENT_INFLIGHT_MAX + 1 };
    struct fixture *f = *state;
    struct call read, write, *earlier = calloc(EARLIER, sizeof *earlier);
    struct address address = mock_server_address(&f->server);
    const struct client_options options = {.for_mount = true, .timeout_ms = 1000};
    assert_int_equal(client_new(&f->loop, &address, &options, &f->client), 0);
    for (unsigned i = 0; i < EARLIER; i++) {
        earlier[i].call = (struct kv_call){.on_reply = on_call_reply, .no_deadline = true};
        assert_null(
            backend_submit(client_backend(f->client), &(struct kv_request){.op = KV_OP_WRITE}, &earlier[i].call));
    }
    run_until(f, f->server.count == CLIENT_INFLIGHT_MAX);

    call_start(f, &write, KV_OP_WRITE, 1);
    call_start(f, &read, KV_OP_GET, 1);
    run_for(f, 300);
    uint64_t progress_ns = uv_hrtime();
    mock_reply(&f->server.requests[0]);
    run_until(f, read.completions || write.completions);
    assert_true(uv_hrtime() - progress_ns >= 900 * 1000000ull); /* the first deadlines were 700 ms later */

    run_until(f, read.completions && write.completions); /* there is no further progress */
    assert_int_equal(read.error, -ETIMEDOUT);
    assert_int_equal(write.error, -ETIMEDOUT);
    client_free(f->client, on_client_closed, f);
    run_until(f, f->client_closed);
    free(earlier);
}

/* --- freeing the client --- */

static void free_cancels_queued_and_in_flight_calls(void **state)
{
    struct fixture *f = *state;
    struct call sent, write, waiting;
    call_start(f, &sent, KV_OP_GET, 1);
    call_start(f, &write, KV_OP_APPEND, 2);
    run_until(f, f->server.count == 2);
    call_start(f, &waiting, KV_OP_GET, 3);
    client_free(f->client, on_client_closed, f);
    assert_int_equal(f->completions, 0);
    run_until(f, f->client_closed);
    assert_int_equal(sent.error, -ECANCELED);
    assert_int_equal(write.error, -ECANCELED);
    assert_int_equal(waiting.error, -ECANCELED);
    assert_int_equal(f->completions, 3);
}

static void on_reply_free(struct kv_call *kv_call, const struct kv_reply *reply)
{
    struct call *call = (struct call *)kv_call;
    call->completions++;
    call->error = reply->error;
    if (!current_fixture->client_closed && reply->error == 0)
        client_free(current_fixture->client, on_client_closed, current_fixture);
}

static void client_can_be_freed_in_a_callback(void **state)
{
    struct fixture *f = *state;
    struct call first, second;
    call_start(f, &first, KV_OP_GET, 1);
    call_start(f, &second, KV_OP_GET, 2);
    first.call.on_reply = on_reply_free;
    run_until(f, f->server.count == 2);
    mock_reply(&f->server.requests[0]);
    mock_reply(&f->server.requests[1]);
    run_until(f, f->client_closed);
    assert_int_equal(first.completions, 1);
    assert_int_equal(second.completions, 1);
    assert_int_equal(second.error, -ECANCELED);
}

/* --- random faults --- */

enum { RANDOM_CALLS = 400 };

static unsigned count_received(const struct mock_server *server, uint64_t tag, bool replied_only)
{
    unsigned seen = 0;
    for (size_t i = 0; i < server->count; i++)
        seen += server->requests[i].tag == tag && (!replied_only || server->requests[i].replied);
    return seen;
}

static void do_random_action(struct fixture *f, struct rng *rng, struct call *calls, uint64_t started)
{
    uint64_t roll = rng_below(rng, 100);
    if (roll < 4)
        mock_server_disconnect_all(&f->server);
    else if (roll < 6 && f->server.listener)
        mock_server_stop_listening(&f->server);
    else if (roll < 20 && !f->server.listener)
        mock_server_listen(&f->server);
    else if (roll < 25 && started) {
        struct call *call = &calls[rng_below(rng, started)];
        if (!call->completions)
            backend_cancel(client_backend(f->client), &call->call, -EINTR);
    } else if (f->server.count) {
        struct mock_request *request = &f->server.requests[rng_below(rng, f->server.count)];
        if (!request->replied && request->from)
            mock_reply(request);
    }
}

static void reply_to_all(struct mock_server *server)
{
    server->on_request = reply_immediately;
    for (size_t i = 0; i < server->count; i++)
        if (!server->requests[i].replied && server->requests[i].from)
            mock_reply(&server->requests[i]);
}

/* Under any sequence of faults, every call completes once, an append is never sent twice, and a get succeeds unless it
 * is cancelled. */
static void every_call_completes_once_under_random_faults(void **state)
{
    struct fixture *f = *state;
    struct rng rng = rng_start(__func__);
    static struct call calls[RANDOM_CALLS];
    static bool appends[RANDOM_CALLS];
    uint64_t started = 0;
    f->completions = 0;
    while (started < RANDOM_CALLS) {
        if (rng_below(&rng, 3) == 0) {
            appends[started] = rng_below(&rng, 2);
            call_start(f, &calls[started], appends[started] ? KV_OP_APPEND : KV_OP_GET, started);
            started++;
        }
        do_random_action(f, &rng, calls, started);
        uv_run(&f->loop, UV_RUN_NOWAIT);
    }
    if (!f->server.listener)
        mock_server_listen(&f->server);
    reply_to_all(&f->server);
    run_until(f, f->completions == RANDOM_CALLS);
    for (unsigned i = 0; i < RANDOM_CALLS; i++) {
        assert_int_equal(calls[i].completions, 1);
        if (appends[i])
            assert_true(count_received(&f->server, i, false) <= 1);
        if (calls[i].error == 0)
            assert_true(count_received(&f->server, i, true) >= 1);
        else
            assert_true(calls[i].error == -EINTR || (appends[i] && calls[i].error == KV_UNCERTAIN));
    }
}

int main(void)
{
    loop_sim_use_idle_clock(1);
    const struct CMUnitTest tests[] = {
        TEST_CONNECTED(replies_match_their_requests_in_any_order),
        TEST_CONNECTED(server_error_is_passed_to_the_call),
        TEST_FRESH(hello_with_name_and_password_is_sent_first),
        TEST_CONNECTED(client_call_waits_for_its_reply),
        TEST_CONNECTED(call_can_be_resubmitted_from_its_callback),
        TEST_CONNECTED(requests_in_flight_are_limited),
        TEST_CONNECTED(large_batch_is_sent_before_the_loop_iteration_ends),
        TEST_CONNECTED(resent_requests_precede_queued_requests),
        TEST_CONNECTED(output_bytes_of_the_connection_are_limited),
        TEST_FRESH(submit_fails_with_busy_beyond_the_request_limit),
        TEST_FRESH(submit_fails_with_busy_beyond_the_byte_limit),
        TEST_FRESH(a_mount_holds_more_bytes_than_other_clients),
        TEST_FRESH(a_long_outage_fails_only_the_calls_that_ask_for_it),
        TEST_FRESH(an_overdue_ping_is_an_outage_until_its_reply),
        TEST_FRESH(a_slow_request_is_no_outage),
        TEST_FRESH(a_queued_call_of_a_mount_waits_while_earlier_writes_progress),
        TEST_CONNECTED(large_requests_and_large_replies_do_not_deadlock),
        TEST_CONNECTED(free_cancels_queued_and_in_flight_calls),
        TEST_CONNECTED(client_can_be_freed_in_a_callback),
        TEST_CONNECTED(every_call_completes_once_under_random_faults),
    };
    return cmocka_run_group_tests_name("client", tests, NULL, NULL);
}
