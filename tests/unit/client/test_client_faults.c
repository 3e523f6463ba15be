#include "tests/support/client_fixture.h"

/* --- no connection ------------------------------------------------------------------------------------------------ */

static void requests_wait_for_a_server_that_comes_later(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = peer_address(&f->peer);
    peer_deafen(&f->peer);
    client_begin(f, &address, 0, false);
    call_start(f, &call, KV_OP_APPEND, 5);
    run_for(f, 150);
    assert_false(call.ended);
    assert_int_equal(f->downs, 1);
    assert_non_null(strstr(f->state, "connection refused"));
    peer_listen(&f->peer);
    run_until(f, f->peer.count == 1);
    peer_answer(&f->peer.requests[0]);
    run_until(f, call.ended);
    assert_int_equal(call.error, 0);
    assert_int_equal(f->ups, 1);
}

static void a_deadline_says_what_was_tried(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = peer_address(&f->peer);
    peer_deafen(&f->peer);
    client_begin(f, &address, 200, false);
    uint64_t begin_ms = uv_now(&f->loop);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, call.ended);
    assert_true(uv_now(&f->loop) - begin_ms >= 200);
    assert_int_equal(call.error, -ETIMEDOUT);
    assert_non_null(strstr(call.text, address.text));
    assert_non_null(strstr(call.text, "no reply within 0.2 s; "));
    assert_non_null(strstr(call.text, "connection attempts failed, last: connection refused"));
}

static void attempts_become_fewer(void **state)
{
    struct fixture *f = *state;
    struct address address = peer_address(&f->peer);
    f->peer.hello_error = KV_LOADING;
    client_begin(f, &address, 0, true); /* no reason to fail fast */
    run_for(f, 200);
    unsigned early = f->peer.accepted;
    assert_in_range(early, 2, 12); /* waits of 10 to 20 ms, 20 to 40, 40 to 80, 80 to 160 */
    run_for(f, 800);
    assert_in_range(f->peer.accepted - early, 1, 6); /* 80 to 160, 160 to 320, 320 to 640, 500 to 1000 */
}

static void fail_fast_ends_calls_when_nobody_listens(void **state)
{
    struct fixture *f = *state;
    struct call first, second;
    struct address address = peer_address(&f->peer);
    peer_deafen(&f->peer);
    client_begin(f, &address, 0, true);
    call_start(f, &first, KV_OP_GET, 5);
    call_start(f, &second, KV_OP_APPEND, 6);
    run_until(f, f->ended == 2);
    assert_int_equal(first.error, -ECONNREFUSED);
    assert_int_equal(second.error, -ECONNREFUSED);
    assert_non_null(strstr(first.text, "connection refused"));
}

/* A primary that hands over closes the connections that it has just then. */
static void fail_fast_tries_again_where_a_connection_was_closed(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = peer_address(&f->peer);
    f->peer.hello_closes = 1;
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, f->peer.count == 1);
    peer_answer(&f->peer.requests[0]);
    run_until(f, call.ended);
    assert_int_equal(call.error, 0);
}

static void fail_fast_ends_calls_where_every_connection_is_closed(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = peer_address(&f->peer);
    f->peer.hello_closes = UINT_MAX;
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, call.ended);
    assert_int_equal(call.error, -ECONNRESET);
}

static void fail_fast_names_a_socket_that_is_not_there(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = {.kind = ADDRESS_UNIX, .path = "/nowhere/kvfs.sock", .text = "/nowhere/kvfs.sock"};
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, call.ended);
    assert_int_equal(call.error, -ECONNREFUSED); /* and not ENOENT, which a key has */
    assert_non_null(strstr(call.text, "/nowhere/kvfs.sock: no such file"));
}

/* --- no entry ----------------------------------------------------------------------------------------------------- */

static void a_wrong_password_ends_everything_at_once(void **state)
{
    struct fixture *f = *state;
    struct call waiting, later;
    struct address address = peer_address(&f->peer);
    f->peer.hello_error = KV_NOAUTH;
    client_begin(f, &address, 0, false);
    call_start(f, &waiting, KV_OP_GET, 5);
    run_until(f, waiting.ended);
    assert_int_equal(waiting.error, KV_NOAUTH);
    assert_non_null(strstr(waiting.text, "no entry"));
    const struct kv_reply *reply = call_submit_value(f, &later, KV_OP_GET, 6, (struct bytes){0});
    assert_non_null(reply);
    assert_int_equal(reply->error, KV_NOAUTH);
    f->peer.hello_error = 0;
    run_until(f, backend_connected(client_backend(f->client)));
    call_start(f, &later, KV_OP_GET, 6);
    run_until(f, f->peer.count == 1);
    peer_answer(&f->peer.requests[0]);
    run_until(f, later.ended);
    assert_int_equal(later.error, 0);
}

static void another_protocol_is_named_as_such(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = peer_address(&f->peer);
    f->peer.hello_garbage = "HTTP/1.1 400 Bad Request\r\n\r\n";
    client_begin(f, &address, 0, false);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, call.ended);
    assert_int_equal(call.error, -EPROTO);
    assert_non_null(strstr(call.text, "the peer is not a kvfs store"));
}

static void a_server_that_loads_is_waited_for(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = peer_address(&f->peer);
    f->peer.hello_error = KV_LOADING;
    client_begin(f, &address, 0, false);
    call_start(f, &call, KV_OP_GET, 5);
    run_for(f, 100);
    assert_false(call.ended);
    f->peer.hello_error = 0;
    run_until(f, f->peer.count == 1);
    peer_answer(&f->peer.requests[0]);
    run_until(f, call.ended);
    assert_int_equal(call.error, 0);
}

/* Not the request: whoever asks says by a deadline how long it waits, also where a refusal ends it at once. */
static void a_server_that_is_silent_is_tried_again(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = peer_address(&f->peer);
    f->peer.hello_silent = true;
    client_begin(f, &address, 0, true);
    call_start(f, &call, KV_OP_GET, 5);
    run_until(f, f->downs == 1);
    assert_non_null(strstr(f->state, "no reply to hello within"));
    assert_int_equal(f->peer.accepted, 1);
    assert_false(call.ended);
    f->peer.hello_silent = false;
    run_until(f, f->peer.count == 1);
    peer_answer(&f->peer.requests[0]);
    run_until(f, call.ended);
    assert_int_equal(call.error, 0);
}

/* --- a broken connection ------------------------------------------------------------------------------------------ */

static void a_break_resends_what_may_be_and_ends_the_rest_uncertain(void **state)
{
    struct fixture *f = *state;
    struct call get, append, set, write, waiting;
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    call_start(f, &write, KV_OP_WRITE, 3);
    call_start(f, &set, KV_OP_SET, 4);
    run_until(f, f->peer.count == 4);
    peer_deafen(&f->peer);
    peer_drop(&f->peer);
    run_until(f, f->downs == 1);
    call_start(f, &waiting, KV_OP_APPEND, 5);
    peer_listen(&f->peer);
    run_until(f, f->peer.count == 7);
    assert_int_equal(f->ended, 2);
    assert_int_equal(append.error, KV_UNCERTAIN);
    assert_int_equal(set.error, KV_UNCERTAIN);
    assert_non_null(strstr(append.text, "the write may or may not have been executed"));
    assert_int_equal(f->peer.requests[4].tag, 1);
    assert_int_equal(f->peer.requests[5].tag, 3);
    assert_int_equal(f->peer.requests[4].id, f->peer.requests[0].id);
    assert_int_equal(f->peer.requests[5].id, f->peer.requests[2].id);
    assert_int_equal(f->peer.requests[6].tag, 5);
    for (int i = 4; i < 7; i++)
        peer_answer(&f->peer.requests[i]);
    run_until(f, get.ended && write.ended && waiting.ended);
    assert_int_equal(get.error, 0);
    assert_int_equal(write.error, 0);
    assert_int_equal(f->downs, 1);
    assert_int_equal(f->ups, 2);
}

static void a_deadline_counts_through_a_break(void **state)
{
    struct fixture *f = *state;
    struct call call;
    struct address address = peer_address(&f->peer);
    client_begin(f, &address, 150, false);
    call_start(f, &call, KV_OP_GET, 1);
    run_until(f, f->peer.count == 1);
    peer_deafen(&f->peer);
    peer_drop(&f->peer);
    run_until(f, call.ended);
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

static void a_lock_has_a_deadline_unless_the_server_lets_it_wait(void **state)
{
    struct fixture *f = *state;
    struct call waits, tries;
    struct address address = peer_address(&f->peer);
    client_begin(f, &address, 150, false);
    start_lock(f, &waits, true);
    start_lock(f, &tries, false);
    run_until(f, tries.ended);
    assert_int_equal(tries.error, -ETIMEDOUT);
    run_for(f, 200);
    assert_false(waits.ended);
    peer_deafen(&f->peer);
    peer_drop(&f->peer);
    run_until(f, waits.ended); /* there is no server that lets it */
    assert_int_equal(waits.error, -ETIMEDOUT);
}

/* --- an answer too late ------------------------------------------------------------------------------------------- */

/* Its owner thinks that nothing has happened. */
static void a_change_that_was_given_up_is_told_of_when_it_has_happened_after_all(void **state)
{
    struct fixture *f = *state;
    struct call change, question;
    call_start(f, &change, KV_OP_APPEND, 1);
    call_start(f, &question, KV_OP_GET, 2);
    run_until(f, f->peer.count == 2);
    backend_cancel(client_backend(f->client), &change.call, -EINTR);
    backend_cancel(client_backend(f->client), &question.call, -EINTR);
    run_until(f, f->ended == 2);
    assert_int_equal(f->late_count, 0);
    peer_answer(&f->peer.requests[1]);
    peer_answer(&f->peer.requests[0]);
    run_until(f, f->late_count);
    assert_int_equal(f->late_count, 1);
    assert_int_equal(f->late[0], KV_OP_APPEND);
    assert_int_equal(f->ended, 2);
}

static void nobody_waits_any_more_after_giving_up(void **state)
{
    struct fixture *f = *state;
    struct call sent, waiting, next;
    call_start(f, &sent, KV_OP_GET, 1);
    run_until(f, f->peer.count == 1);
    peer_deafen(&f->peer);
    peer_drop(&f->peer);
    run_until(f, f->downs == 1);
    call_start(f, &waiting, KV_OP_GET, 2);
    client_abort(f->client);
    run_until(f, sent.ended && waiting.ended);
    assert_int_equal(sent.error, -ENOTCONN);
    assert_int_equal(waiting.error, -ENOTCONN);
    const struct kv_reply *refusal = call_submit_value(f, &next, KV_OP_GET, 3, bytes_of(""));
    assert_non_null(refusal);
    assert_int_equal(refusal->error, -ENOTCONN);
}

static void a_late_answer_is_ignored(void **state)
{
    struct fixture *f = *state;
    struct call late, next;
    struct address address = peer_address(&f->peer);
    client_begin(f, &address, 300, false);
    call_start(f, &late, KV_OP_APPEND, 1);
    run_until(f, late.ended);
    assert_int_equal(late.error, -ETIMEDOUT);
    assert_non_null(strstr(late.text, "the write may or may not have been executed"));
    peer_answer(&f->peer.requests[0]);
    call_start(f, &next, KV_OP_GET, 2);
    run_until(f, f->peer.count == 2);
    peer_answer(&f->peer.requests[1]);
    run_until(f, next.ended);
    assert_int_equal(next.error, 0);
    assert_int_equal(late.ended, 1);
    assert_int_equal(f->peer.accepted, 1);
    assert_int_not_equal(f->peer.requests[0].id, f->peer.requests[1].id);
}

static void cancel_ends_the_wait_with_its_code(void **state)
{
    struct fixture *f = *state;
    struct call sent, other;
    call_start(f, &sent, KV_OP_GET, 1);
    call_start(f, &other, KV_OP_GET, 2);
    run_until(f, f->peer.count == 2);
    sent.submitting = true;
    backend_cancel(client_backend(f->client), &sent.call, -EINTR);
    backend_cancel(client_backend(f->client), &sent.call, -EIO);
    sent.submitting = false;
    peer_answer(&f->peer.requests[0]);
    peer_answer(&f->peer.requests[1]);
    run_until(f, f->ended == 2);
    assert_int_equal(sent.error, -EINTR);
    assert_int_equal(other.error, 0);
    assert_int_equal(f->peer.accepted, 1);
}

/* --- an answer that makes no sense -------------------------------------------------------------------------------- */

static void after_nonsense_all_goes_on(struct fixture *f, struct call *get, struct call *append, const char *why)
{
    struct call next;
    run_until(f, get->ended && append->ended);
    assert_int_equal(get->error, -EPROTO);
    assert_non_null(strstr(get->text, why));
    assert_int_equal(append->error, KV_UNCERTAIN);
    assert_non_null(strstr(append->text, why));
    size_t seen = f->peer.count;
    call_start(f, &next, KV_OP_GET, 9);
    run_until(f, f->peer.count == seen + 1);
    assert_int_equal(f->peer.accepted, 2);
    peer_answer(&f->peer.requests[seen]);
    run_until(f, next.ended);
    assert_int_equal(next.error, 0);
}

static void an_answer_to_nothing_breaks_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call get, append;
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    run_until(f, f->peer.count == 2);
    struct peer_request invented = f->peer.requests[0];
    invented.id ^= 1u << 20;
    peer_answer(&invented);
    after_nonsense_all_goes_on(f, &get, &append, "a request that was never sent");
}

static void a_second_answer_breaks_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call answered, get, append;
    call_start(f, &answered, KV_OP_GET, 1);
    call_start(f, &get, KV_OP_GET, 2);
    call_start(f, &append, KV_OP_APPEND, 3);
    run_until(f, f->peer.count == 3);
    peer_answer(&f->peer.requests[0]);
    peer_answer(&f->peer.requests[0]);
    after_nonsense_all_goes_on(f, &get, &append, "a request that was never sent");
    assert_int_equal(answered.error, 0);
}

static void an_answer_to_an_earlier_request_is_not_taken_for_a_later_one(void **state)
{
    struct fixture *f = *state;
    struct call earlier, get, append;
    call_start(f, &earlier, KV_OP_GET, 1);
    run_until(f, f->peer.count == 1);
    peer_answer(&f->peer.requests[0]);
    run_until(f, earlier.ended);
    call_start(f, &get, KV_OP_GET, 2);
    call_start(f, &append, KV_OP_APPEND, 3);
    run_until(f, f->peer.count == 3);
    peer_answer(&f->peer.requests[0]);
    after_nonsense_all_goes_on(f, &get, &append, "a request that was never sent");
}

static void an_answer_of_another_shape_breaks_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call get, append;
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    run_until(f, f->peer.count == 2);
    struct peer_request wrong = f->peer.requests[0];
    wrong.op = KV_OP_INCR;
    peer_answer(&wrong);
    after_nonsense_all_goes_on(f, &get, &append, "the reply to get does not have the format");
}

static void a_request_from_the_server_breaks_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call get, append;
    struct kv_request ping = {.op = KV_OP_PING};
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    run_until(f, f->peer.count == 2);
    assert_int_equal(encode_request(&f->peer.requests[0].from->out, 1, &ping), 0);
    conn_flush_soon(f->peer.requests[0].from);
    after_nonsense_all_goes_on(f, &get, &append, "the server sent a request");
}

static void bytes_that_are_no_message_break_the_connection(void **state)
{
    struct fixture *f = *state;
    struct call get, append;
    call_start(f, &get, KV_OP_GET, 1);
    call_start(f, &append, KV_OP_APPEND, 2);
    run_until(f, f->peer.count == 2);
    assert_int_equal(buf_append(&f->peer.requests[0].from->out, "\xc1", 1), 0);
    conn_flush_soon(f->peer.requests[0].from);
    after_nonsense_all_goes_on(f, &get, &append, "invalid MessagePack-RPC");
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST_FRESH(requests_wait_for_a_server_that_comes_later),
        TEST_FRESH(a_deadline_says_what_was_tried),
        TEST_FRESH(attempts_become_fewer),
        TEST_FRESH(fail_fast_ends_calls_when_nobody_listens),
        TEST_FRESH(fail_fast_tries_again_where_a_connection_was_closed),
        TEST_FRESH(fail_fast_ends_calls_where_every_connection_is_closed),
        TEST_FRESH(fail_fast_names_a_socket_that_is_not_there),
        TEST_FRESH(a_wrong_password_ends_everything_at_once),
        TEST_FRESH(another_protocol_is_named_as_such),
        TEST_FRESH(a_server_that_loads_is_waited_for),
        TEST_FRESH(a_server_that_is_silent_is_tried_again),
        TEST_CONNECTED(a_break_resends_what_may_be_and_ends_the_rest_uncertain),
        TEST_FRESH(a_deadline_counts_through_a_break),
        TEST_FRESH(a_lock_has_a_deadline_unless_the_server_lets_it_wait),
        TEST_CONNECTED(a_change_that_was_given_up_is_told_of_when_it_has_happened_after_all),
        TEST_CONNECTED(nobody_waits_any_more_after_giving_up),
        TEST_FRESH(a_late_answer_is_ignored),
        TEST_CONNECTED(cancel_ends_the_wait_with_its_code),
        TEST_CONNECTED(an_answer_to_nothing_breaks_the_connection),
        TEST_CONNECTED(a_second_answer_breaks_the_connection),
        TEST_CONNECTED(an_answer_to_an_earlier_request_is_not_taken_for_a_later_one),
        TEST_CONNECTED(an_answer_of_another_shape_breaks_the_connection),
        TEST_CONNECTED(a_request_from_the_server_breaks_the_connection),
        TEST_CONNECTED(bytes_that_are_no_message_break_the_connection),
    };
    return cmocka_run_group_tests_name("client_faults", tests, NULL, NULL);
}
