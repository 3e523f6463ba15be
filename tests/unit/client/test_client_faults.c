#include "tests/support/client_fixture.h"

/* --- no connection ------------------------------------------------------------------------------------------------ */

static void requests_wait_until_the_server_starts(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    mock_server_stop_listening(&f->server);
    client_begin(f, &address, 0, false);
    call_start(f, &call, KV_OP_APPEND, 5);
    run_for(f, 150);
    assert_false(call.completions);
    assert_int_equal(f->downs, 1);
    assert_non_null(strstr(f->state, "connection refused"));
    mock_server_listen(&f->server);
    run_until(f, f->server.count == 1);
    mock_reply(&f->server.requests[0]);
    run_until(f, call.completions);
    assert_int_equal(call.error, 0);
    assert_int_equal(f->ups, 1);
}

static void timeout_error_describes_the_connection_attempts(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    mock_server_stop_listening(&f->server);
    client_begin(f, &address, 200, false);
    uint64_t begin_ms = uv_now(&f->loop);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, call.completions);
    assert_true(uv_now(&f->loop) - begin_ms >= 200);
    assert_int_equal(call.error, -ETIMEDOUT);
    assert_non_null(strstr(call.text, address.text));
    assert_non_null(strstr(call.text, "no reply within 0.2 s; "));
    assert_non_null(strstr(call.text, "connection attempts failed, last: connection refused"));
}

static void connection_attempts_back_off(void **state)
{
    struct fixture *f = *state;
    struct address address = mock_server_address(&f->server);
    f->server.hello_error = KV_LOADING;
    client_begin(f, &address, 0, true); /* KV_LOADING does not trigger fail_fast */
    run_for(f, 200);
    unsigned early = f->server.accepted;
    assert_in_range(early, 2, 12); /* delays of 10 to 20 ms, 20 to 40, 40 to 80, 80 to 160 */
    run_for(f, 800);
    assert_in_range(f->server.accepted - early, 1, 6); /* 80 to 160, 160 to 320, 320 to 640, 500 to 1000 */
}

static void fail_fast_fails_calls_when_the_connection_is_refused(void **state)
{
    struct fixture *f = *state;
    struct call first, second;
    struct address address = mock_server_address(&f->server);
    mock_server_stop_listening(&f->server);
    client_begin(f, &address, 0, true);
    call_start(f, &first, KV_OP_GET, 5);
    call_start(f, &second, KV_OP_APPEND, 6);
    run_until(f, f->completions == 2);
    assert_int_equal(first.error, -ECONNREFUSED);
    assert_int_equal(second.error, -ECONNREFUSED);
    assert_non_null(strstr(first.text, "connection refused"));
}

/* During a switchover, the old primary closes its current connections. */
static void fail_fast_retries_after_a_closed_connection(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    f->server.hello_closes = 1;
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, f->server.count == 1);
    mock_reply(&f->server.requests[0]);
    run_until(f, call.completions);
    assert_int_equal(call.error, 0);
}

/* A node that joins a shard rejects `hello` until it is accepted, and then closes all connections. */
static void fail_fast_retries_a_closed_connection_after_a_long_wait(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    f->server.hello_error = KV_LOADING;
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, f->server.hellos == 3);

    f->server.hello_error = 0;
    f->server.hello_closes = 1;
    run_until(f, f->server.count == 1 || call.completions);
    assert_false(call.completions);

    mock_reply(&f->server.requests[0]);
    run_until(f, call.completions);
    assert_int_equal(call.error, 0);
}

static void fail_fast_fails_calls_when_every_connection_is_closed(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    f->server.hello_closes = UINT_MAX;
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, call.completions);
    assert_int_equal(call.error, -ECONNRESET);
}

static void fail_fast_reports_a_missing_socket(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = {.kind = ADDRESS_UNIX, .path = "/nowhere/kvfs.sock", .text = "/nowhere/kvfs.sock"};
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, call.completions);
    assert_int_equal(call.error, -ECONNREFUSED); /* not ENOENT, which would mean a missing key */
    assert_non_null(strstr(call.text, "/nowhere/kvfs.sock: no such file"));
}

/* --- failed handshake --- */

static void wrong_password_fails_all_calls_immediately(void **state)
{
    struct fixture *f = *state;
    struct call waiting, later;
    struct address address = mock_server_address(&f->server);
    f->server.hello_error = KV_NOAUTH;
    client_begin(f, &address, 0, false);
    call_start(f, &waiting, KV_OP_GET, 5);
    run_until(f, waiting.completions);
    assert_int_equal(waiting.error, KV_NOAUTH);
    assert_non_null(strstr(waiting.text, "no entry"));
    const struct kv_reply *reply = call_submit_value(f, &later, KV_OP_GET, 6, (struct bytes){0});
    assert_non_null(reply);
    assert_int_equal(reply->error, KV_NOAUTH);
    f->server.hello_error = 0;
    run_until(f, backend_connected(client_backend(f->client)));
    call_start(f, &later, KV_OP_GET, 6);
    run_until(f, f->server.count == 1);
    mock_reply(&f->server.requests[0]);
    run_until(f, later.completions);
    assert_int_equal(later.error, 0);
}

static void foreign_protocol_is_reported(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    f->server.hello_garbage = "HTTP/1.1 400 Bad Request\r\n\r\n";
    client_begin(f, &address, 0, false);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, call.completions);
    assert_int_equal(call.error, -EPROTO);
    assert_non_null(strstr(call.text, "the peer is not a kvfs store"));
}

static void client_waits_for_a_loading_server(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    f->server.hello_error = KV_LOADING;
    client_begin(f, &address, 0, false);
    call_start(f, &call, KV_OP_GET, 5);
    run_for(f, 100);
    assert_false(call.completions);
    f->server.hello_error = 0;
    run_until(f, f->server.count == 1);
    mock_reply(&f->server.requests[0]);
    run_until(f, call.completions);
    assert_int_equal(call.error, 0);
}

/* A handshake timeout does not fail the request, even with fail_fast. Only the caller's deadline limits the wait. */
static void unresponsive_server_is_retried(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    f->server.ignores_hello = true;
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, f->downs == 1);
    assert_non_null(strstr(f->state, "no reply to hello within"));
    assert_int_equal(f->server.accepted, 1);
    assert_false(call.completions);
    f->server.ignores_hello = false;
    run_until(f, f->server.count == 1);
    mock_reply(&f->server.requests[0]);
    run_until(f, call.completions);
    assert_int_equal(call.error, 0);
}

/* --- lost connection --- */

static void disconnect_resends_idempotent_requests_and_fails_others_as_uncertain(void **state)
{
    struct fixture *f = *state;
    struct call get, append, write, read, waiting;
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    call_start(f, &read, KV_OP_READ, 3);
    call_start(f, &write, KV_OP_WRITE, 4);
    run_until(f, f->server.count == 4);
    mock_server_stop_listening(&f->server);
    mock_server_disconnect_all(&f->server);
    run_until(f, f->downs == 1);
    call_start(f, &waiting, KV_OP_APPEND, 5);
    mock_server_listen(&f->server);
    run_until(f, f->server.count == 7);
    assert_int_equal(f->completions, 2);
    assert_int_equal(append.error, KV_UNCERTAIN);
    assert_int_equal(write.error, KV_UNCERTAIN);
    assert_non_null(strstr(append.text, "the write may or may not have been executed"));
    assert_int_equal(f->server.requests[4].tag, 1);
    assert_int_equal(f->server.requests[5].tag, 3);
    assert_int_equal(f->server.requests[4].id, f->server.requests[0].id);
    assert_int_equal(f->server.requests[5].id, f->server.requests[2].id);
    assert_int_equal(f->server.requests[6].tag, 5);
    for (int i = 4; i < 7; i++)
        mock_reply(&f->server.requests[i]);
    run_until(f, get.completions && read.completions && waiting.completions);
    assert_int_equal(get.error, 0);
    assert_int_equal(read.error, 0);
    assert_int_equal(f->downs, 1);
    assert_int_equal(f->ups, 2);
}

static void no_data_write_is_idempotent(void **state)
{
    (void)state;
    for (enum kv_op op = 0; op < KV_OP_COUNT; op++)
        if (kv_op_info(op)->flags & KV_OP_W && kv_op_info(op)->flags & KV_OP_I)
            assert_true(op == KV_OP_JOIN || op == KV_OP_PIN || op == KV_OP_CLOSE);
}

static void deadline_applies_across_a_disconnect(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = mock_server_address(&f->server);
    client_begin(f, &address, 150, false);
    call_start(f, &call, KV_OP_GET, 1);
    run_until(f, f->server.count == 1);
    mock_server_stop_listening(&f->server);
    mock_server_disconnect_all(&f->server);
    run_until(f, call.completions);
    assert_int_equal(call.error, -ETIMEDOUT);
}

static void start_lock(struct fixture *f, struct call *call, bool waits)
{
    struct kv_request request = {.op = KV_OP_LOCK,
                                 .options = KV_OPT_KIND | KV_OPT_OWNER | (waits ? KV_OPT_WAIT : 0),
                                 .inode = kv_ref_id(1),
                                 .name = bytes_of("flock"),
                                 .owner = 7};
    *call = (struct call){.call.on_reply = on_call_reply};
    assert_null(backend_submit(client_backend(f->client), &request, &call->call));
}

static void lock_has_a_deadline_unless_it_is_waiting_on_the_server(void **state)
{
    struct fixture *f = *state;
    struct call waits, try_lock;
    struct address address = mock_server_address(&f->server);
    client_begin(f, &address, 150, false);
    start_lock(f, &waits, true);
    start_lock(f, &try_lock, false);
    run_until(f, try_lock.completions);
    assert_int_equal(try_lock.error, -ETIMEDOUT);
    run_for(f, 200);
    assert_false(waits.completions);
    mock_server_stop_listening(&f->server);
    mock_server_disconnect_all(&f->server);
    run_until(f, waits.completions); /* the deadline applies again while disconnected */
    assert_int_equal(waits.error, -ETIMEDOUT);
}

/* Leaves two appends waiting in a resumable session, of which the server has received the first. */
static void disconnect_between_appends(struct fixture *f, struct call *tried, struct call *unsent)
{
    struct address address = mock_server_address(&f->server);
    const struct client_options options = {.name = "test", .resumable = true, .on_state = on_state, .user = f};
    assert_int_equal(client_new(&f->loop, &address, &options, &f->client), 0);
    call_start(f, tried, KV_OP_APPEND, 1);
    run_until(f, f->server.count == 1);
    mock_server_stop_listening(&f->server);
    mock_server_disconnect_all(&f->server);
    run_until(f, f->downs == 1);
    call_start(f, unsent, KV_OP_APPEND, 2);
}

static void interrupted_write_is_uncertain_if_it_was_ever_sent(void **state)
{
    struct fixture *f = *state;
    struct call tried, unsent;
    disconnect_between_appends(f, &tried, &unsent);
    backend_cancel(client_backend(f->client), &tried.call, -EINTR);
    backend_cancel(client_backend(f->client), &unsent.call, -EINTR);
    run_until(f, f->completions == 2);
    assert_int_equal(tried.error, KV_UNCERTAIN);
    assert_int_equal(unsent.error, -EINTR);
}

static void rejected_reconnect_leaves_a_sent_write_uncertain(void **state)
{
    struct fixture *f = *state;
    struct call tried, unsent;
    disconnect_between_appends(f, &tried, &unsent);
    f->server.hello_error = KV_NOAUTH;
    mock_server_listen(&f->server);
    run_until(f, f->completions == 2);
    assert_int_equal(tried.error, KV_UNCERTAIN);
    assert_non_null(strstr(tried.text, "no entry"));
    assert_int_equal(unsent.error, KV_NOAUTH);
}

static void redirected_write_is_resent_once_and_in_order_without_a_session(void **state)
{
    struct fixture *f = *state;
    static struct call write, get;
    call_start(f, &write, KV_OP_WRITE, 1);
    call_start(f, &get, KV_OP_GET, 2);
    run_until(f, f->server.count == 2);
    mock_send(&f->server.requests[0], &(struct kv_reply){.error = KV_MOVED});
    run_until(f, f->server.count == 4 || write.completions);
    assert_false(write.completions);
    assert_int_equal(f->server.requests[2].op, KV_OP_WRITE);
    mock_server_disconnect_all(&f->server);
    run_until(f, write.completions);
    assert_int_equal(write.error, KV_UNCERTAIN);
}

/* --- late replies --- */

/* Without the report, the caller would assume that the write was not executed. */
static void late_reply_to_a_cancelled_write_is_reported(void **state)
{
    struct fixture *f = *state;
    struct call append, get;
    call_start(f, &append, KV_OP_APPEND, 1);
    call_start(f, &get, KV_OP_GET, 2);
    run_until(f, f->server.count == 2);
    backend_cancel(client_backend(f->client), &append.call, -EINTR);
    backend_cancel(client_backend(f->client), &get.call, -EINTR);
    run_until(f, f->completions == 2);
    assert_int_equal(append.error, KV_UNCERTAIN);
    assert_int_equal(get.error, -EINTR);
    assert_int_equal(f->late_count, 0);
    mock_reply(&f->server.requests[1]);
    mock_reply(&f->server.requests[0]);
    run_until(f, f->late_count);
    assert_int_equal(f->late_count, 1);
    assert_int_equal(f->late[0], KV_OP_APPEND);
    assert_int_equal(f->completions, 2);
}

static void abort_fails_pending_and_new_calls(void **state)
{
    struct fixture *f = *state;
    struct call sent, waiting, next;
    call_start(f, &sent, KV_OP_GET, 1);
    run_until(f, f->server.count == 1);
    mock_server_stop_listening(&f->server);
    mock_server_disconnect_all(&f->server);
    run_until(f, f->downs == 1);
    call_start(f, &waiting, KV_OP_GET, 2);
    client_abort(f->client);
    run_until(f, sent.completions && waiting.completions);
    assert_int_equal(sent.error, -ENOTCONN);
    assert_int_equal(waiting.error, -ENOTCONN);
    const struct kv_reply *rejection = call_submit_value(f, &next, KV_OP_GET, 3, bytes_of(""));
    assert_non_null(rejection);
    assert_int_equal(rejection->error, -ENOTCONN);
}

static void late_reply_is_ignored(void **state)
{
    struct fixture *f = *state;
    struct call late, next;
    struct address address = mock_server_address(&f->server);
    client_begin(f, &address, 300, false);
    call_start(f, &late, KV_OP_APPEND, 1);
    run_until(f, late.completions);
    assert_int_equal(late.error, -ETIMEDOUT);
    assert_non_null(strstr(late.text, "the write may or may not have been executed"));
    mock_reply(&f->server.requests[0]);
    call_start(f, &next, KV_OP_GET, 2);
    run_until(f, f->server.count == 2);
    mock_reply(&f->server.requests[1]);
    run_until(f, next.completions);
    assert_int_equal(next.error, 0);
    assert_int_equal(late.completions, 1);
    assert_int_equal(f->server.accepted, 1);
    assert_int_not_equal(f->server.requests[0].id, f->server.requests[1].id);
}

static void cancel_completes_the_call_with_the_given_error(void **state)
{
    struct fixture *f = *state;
    struct call sent, other;
    call_start(f, &sent, KV_OP_GET, 1);
    call_start(f, &other, KV_OP_GET, 2);
    run_until(f, f->server.count == 2);
    sent.submitting = true;
    backend_cancel(client_backend(f->client), &sent.call, -EINTR);
    backend_cancel(client_backend(f->client), &sent.call, -EIO);
    sent.submitting = false;
    mock_reply(&f->server.requests[0]);
    mock_reply(&f->server.requests[1]);
    run_until(f, f->completions == 2);
    assert_int_equal(sent.error, -EINTR);
    assert_int_equal(other.error, 0);
    assert_int_equal(f->server.accepted, 1);
}

/* --- protocol errors --- */

static void expect_protocol_error_and_reconnect(struct fixture *f, struct call *get, struct call *append,
                                                const char *reason)
{
    struct call next;
    run_until(f, get->completions && append->completions);
    assert_int_equal(get->error, -EPROTO);
    assert_non_null(strstr(get->text, reason));
    assert_int_equal(append->error, KV_UNCERTAIN);
    assert_non_null(strstr(append->text, reason));
    size_t seen = f->server.count;
    call_start(f, &next, KV_OP_GET, 9);
    run_until(f, f->server.count == seen + 1);
    assert_int_equal(f->server.accepted, 2);
    mock_reply(&f->server.requests[seen]);
    run_until(f, next.completions);
    assert_int_equal(next.error, 0);
}

static void reply_with_an_unknown_id_closes_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call get, append;
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    run_until(f, f->server.count == 2);
    struct mock_request unknown = f->server.requests[0];
    unknown.id ^= 1u << 20;
    mock_reply(&unknown);
    expect_protocol_error_and_reconnect(f, &get, &append, "a request that was never sent");
}

static void duplicate_reply_closes_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call completed, get, append;
    call_start(f, &completed, KV_OP_GET, 1);
    call_start(f, &get, KV_OP_GET, 2);
    call_start(f, &append, KV_OP_APPEND, 3);
    run_until(f, f->server.count == 3);
    mock_reply(&f->server.requests[0]);
    mock_reply(&f->server.requests[0]);
    expect_protocol_error_and_reconnect(f, &get, &append, "a request that was never sent");
    assert_int_equal(completed.error, 0);
}

static void reply_to_an_earlier_request_does_not_match_a_later_request(void **state)
{
    struct fixture *f = *state;
    struct call earlier, get, append;
    call_start(f, &earlier, KV_OP_GET, 1);
    run_until(f, f->server.count == 1);
    mock_reply(&f->server.requests[0]);
    run_until(f, earlier.completions);
    call_start(f, &get, KV_OP_GET, 2);
    call_start(f, &append, KV_OP_APPEND, 3);
    run_until(f, f->server.count == 3);
    mock_reply(&f->server.requests[0]);
    expect_protocol_error_and_reconnect(f, &get, &append, "a request that was never sent");
}

static void reply_of_the_wrong_type_closes_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call get, append;
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    run_until(f, f->server.count == 2);
    struct mock_request wrong = f->server.requests[0];
    wrong.op = KV_OP_INCR;
    mock_reply(&wrong);
    expect_protocol_error_and_reconnect(f, &get, &append, "the reply to get does not have the format");
}

static void request_from_the_server_closes_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call get, append;
    struct kv_request ping = {.op = KV_OP_PING};
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    run_until(f, f->server.count == 2);
    assert_int_equal(encode_request(&f->server.requests[0].from->out, 1, &ping), 0);
    conn_flush_soon(f->server.requests[0].from);
    expect_protocol_error_and_reconnect(f, &get, &append, "the server sent a request");
}

static void malformed_message_closes_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call get, append;
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    run_until(f, f->server.count == 2);
    assert_int_equal(buf_append(&f->server.requests[0].from->out, "\xc1", 1), 0);
    conn_flush_soon(f->server.requests[0].from);
    expect_protocol_error_and_reconnect(f, &get, &append, "invalid MessagePack-RPC");
}

int main(void)
{
    loop_sim_use_idle_clock(1);
    const struct CMUnitTest tests[] = {
        TEST_FRESH(requests_wait_until_the_server_starts),
        TEST_FRESH(timeout_error_describes_the_connection_attempts),
        TEST_FRESH(connection_attempts_back_off),
        TEST_FRESH(fail_fast_fails_calls_when_the_connection_is_refused),
        TEST_FRESH(fail_fast_retries_after_a_closed_connection),
        TEST_FRESH(fail_fast_retries_a_closed_connection_after_a_long_wait),
        TEST_FRESH(fail_fast_fails_calls_when_every_connection_is_closed),
        TEST_FRESH(fail_fast_reports_a_missing_socket),
        TEST_FRESH(interrupted_write_is_uncertain_if_it_was_ever_sent),
        TEST_FRESH(rejected_reconnect_leaves_a_sent_write_uncertain),
        TEST_CONNECTED(redirected_write_is_resent_once_and_in_order_without_a_session),
        TEST_FRESH(wrong_password_fails_all_calls_immediately),
        TEST_FRESH(foreign_protocol_is_reported),
        TEST_FRESH(client_waits_for_a_loading_server),
        TEST_FRESH(unresponsive_server_is_retried),
        TEST_CONNECTED(disconnect_resends_idempotent_requests_and_fails_others_as_uncertain),
        cmocka_unit_test(no_data_write_is_idempotent),
        TEST_FRESH(deadline_applies_across_a_disconnect),
        TEST_FRESH(lock_has_a_deadline_unless_it_is_waiting_on_the_server),
        TEST_CONNECTED(late_reply_to_a_cancelled_write_is_reported),
        TEST_CONNECTED(abort_fails_pending_and_new_calls),
        TEST_FRESH(late_reply_is_ignored),
        TEST_CONNECTED(cancel_completes_the_call_with_the_given_error),
        TEST_CONNECTED(reply_with_an_unknown_id_closes_the_connection),
        TEST_CONNECTED(duplicate_reply_closes_the_connection),
        TEST_CONNECTED(reply_to_an_earlier_request_does_not_match_a_later_request),
        TEST_CONNECTED(reply_of_the_wrong_type_closes_the_connection),
        TEST_CONNECTED(request_from_the_server_closes_the_connection),
        TEST_CONNECTED(malformed_message_closes_the_connection),
    };
    return cmocka_run_group_tests_name("client_faults", tests, NULL, NULL);
}
