/* Tests calls from one daemon to another. The remote daemon is a mock server on the test's loop. */
#include "kvcore/client/link/peers.h"

#include "tests/support/loop_sim.h"
#include "tests/support/loop_until.h"
#include "tests/support/mock_server.h"
#include "tests/support/rng.h"

#include <dlfcn.h>
#include <linux/filter.h>
#include <netdb.h>
#include <stdatomic.h>
#include <unistd.h>

enum { LONG_MS = 60000, SHORT_MS = 50 };

static struct {
    uv_loop_t loop;
    struct mock_server server;
    struct peers peers;
    char address[64];
    unsigned closed;
} f;

struct outcome {
    unsigned ended;
    int error;
    char text[ERROR_TEXT_BYTES]; /* the value or the error message */
    struct outcome *next;        /* a call that the callback starts */
    int next_rc;
};

/* --- fake resolver: slow*.test resolves to loopback once `lookup_may_end` is set --- */

static atomic_bool lookup_started, lookup_may_end;
static atomic_uint failed_lookups;
static const char *_Atomic moving_host; /* the address of moving.test, or NULL if it has none */

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **ret_found)
{
    typeof(getaddrinfo) *real = (typeof(getaddrinfo) *)dlsym(RTLD_NEXT, "getaddrinfo");
    if (hints->ai_flags & AI_NUMERICHOST)
        return real(name, service, hints, ret_found);
    const char *host = moving_host;
    if (host && strcmp(name, "moving.test") == 0)
        return real(host, service, hints, ret_found);
    if (strncmp(name, "slow", 4) != 0) {
        failed_lookups++;
        return EAI_NONAME;
    }
    lookup_started = true;
    while (!lookup_may_end)
        usleep(1000);
    return real("127.0.0.1", service, hints, ret_found);
}

/* --- fixture ------------------------------------------------------------------------------------------------------ */

static int call(struct outcome *outcome, uint64_t tag, uint32_t timeout_ms);

static void on_reply(void *user, const struct kv_reply *reply)
{
    struct outcome *outcome = user;
    struct bytes text = reply->error ? bytes_of(reply->text) : kv_reply_bytes(reply);
    outcome->ended++;
    outcome->error = reply->error;
    snprintf(outcome->text, sizeof outcome->text, "%.*s", (int)text.len, text.data);
    if (outcome->next)
        outcome->next_rc = call(outcome->next, 99, LONG_MS);
}

static int call(struct outcome *outcome, uint64_t tag, uint32_t timeout_ms)
{
    const struct kv_request request = {.op = KV_OP_GET, .inode = kv_ref_id(tag)};
    return peers_call(&f.peers, f.address, &request, timeout_ms, on_reply, outcome);
}

static void on_closed(void *user)
{
    (void)user;
    f.closed++;
}

static void on_request(struct mock_server *server, struct mock_request *request)
{
    (void)server;
    mock_reply(request);
}

static void use_host(const char *host) { snprintf(f.address, sizeof f.address, "%s:%d", host, f.server.port); }

static void expect_outcome(const struct outcome *outcome, int error, const char *text)
{
    loop_until(&f.loop, outcome->ended);
    assert_int_equal(outcome->ended, 1);
    assert_int_equal(outcome->error, error);
    assert_non_null(strstr(outcome->text, text));
}

static int setup(void **state)
{
    (void)state;
    memset(&f, 0, sizeof f);
    lookup_started = lookup_may_end = false;
    uv_loop_init(&f.loop);
    mock_server_start(&f.server, &f.loop);
    use_host("127.0.0.1");
    return peers_open(&f.peers, &f.loop, "test", &(struct login){.password = "secret"});
}

static int teardown(void **state)
{
    (void)state;
    lookup_may_end = true;
    if (!f.peers.on_closed)
        peers_close(&f.peers, on_closed, NULL);
    mock_server_stop(&f.server);
    loop_until(&f.loop, f.closed && !f.server.conn_count);
    mock_server_end(&f.server);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    assert_int_equal(f.closed, 1);
    return uv_loop_close(&f.loop);
}

/* --- tests -------------------------------------------------------------------------------------------------------- */

static void calls_share_a_connection_and_each_gets_its_own_reply(void **state)
{
    (void)state;
    struct outcome first = {0}, second = {0};
    assert_int_equal(call(&first, 11, LONG_MS), 0);
    assert_int_equal(call(&second, 22, LONG_MS), 0);
    loop_until(&f.loop, f.server.count == 2);
    mock_reply(&f.server.requests[1]);
    expect_outcome(&second, 0, "22");
    assert_int_equal(first.ended, 0);
    mock_reply(&f.server.requests[0]);
    expect_outcome(&first, 0, "11");
    assert_int_equal(f.server.accepted, 1);
    assert_string_equal(f.server.name, "test");
    assert_string_equal(f.server.password, "secret");
}

static void replica_can_be_called(void **state)
{
    (void)state;
    struct outcome outcome = {0};
    f.server.moved = "";
    f.server.on_request = on_request;
    call(&outcome, 11, LONG_MS);
    expect_outcome(&outcome, 0, "11");
}

static void timeout_on_an_unresponsive_connection_retires_it(void **state)
{
    (void)state;
    struct outcome long_call = {0}, short_call = {0}, later = {0};
    call(&long_call, 11, LONG_MS);
    loop_until(&f.loop, f.server.count == 1);
    call(&later, 12, LONG_MS);
    loop_until(&f.loop, f.server.count == 2);
    mock_reply(&f.server.requests[1]);
    expect_outcome(&later, 0, "12"); /* the reply to hello has therefore arrived too */
    call(&short_call, 22, SHORT_MS);
    expect_outcome(&short_call, -ETIMEDOUT, "no reply within 50 ms");
    later = (struct outcome){0};
    f.server.on_request = on_request;
    call(&later, 33, LONG_MS);
    expect_outcome(&later, 0, "33");
    assert_int_equal(f.server.accepted, 2);
    mock_reply(&f.server.requests[2]); /* too late */
    mock_reply(&f.server.requests[0]);
    expect_outcome(&long_call, 0, "11");
    loop_until(&f.loop, f.server.conn_count == 1);
    assert_int_equal(short_call.ended, 1);
}

static void timeout_on_a_responsive_connection_keeps_it(void **state)
{
    (void)state;
    struct outcome short_call = {0}, other = {0}, later = {0};
    call(&short_call, 11, 10 * SHORT_MS);
    call(&other, 22, LONG_MS);
    loop_until(&f.loop, f.server.count == 2);
    mock_reply(&f.server.requests[1]);
    expect_outcome(&short_call, -ETIMEDOUT, "no reply");
    f.server.on_request = on_request;
    call(&later, 33, LONG_MS);
    expect_outcome(&later, 0, "33");
    assert_int_equal(f.server.accepted, 1);
}

static void expect_timeout(uint32_t timeout_ms)
{
    struct outcome outcome = {0};
    assert_int_equal(call(&outcome, 11, timeout_ms), 0);
    expect_outcome(&outcome, -ETIMEDOUT, "no reply");
}

/* Completes a call. Returns the server's end of its connection. */
static struct conn *expect_reply(void)
{
    struct outcome outcome = {0};
    call(&outcome, 22, LONG_MS);
    loop_until(&f.loop, f.server.count && f.server.requests[f.server.count - 1].tag == 22 &&
                            !f.server.requests[f.server.count - 1].replied);
    struct mock_request *request = &f.server.requests[f.server.count - 1];
    mock_reply(request);
    expect_outcome(&outcome, 0, "22");
    return request->from;
}

static struct conn *replace_first_connection(void)
{
    expect_reply();
    expect_timeout(SHORT_MS);
    struct conn *conn = expect_reply();
    assert_int_equal(f.server.accepted, 2);
    return conn;
}

static void slow_peer_keeps_its_next_connection(void **state)
{
    (void)state;
    replace_first_connection();
    for (int i = 0; i < 3; i++) {
        expect_timeout(SHORT_MS);
        expect_reply();
    }
    assert_int_equal(f.server.accepted, 2);
}

static void next_connection_is_replaced_too_if_only_acks_arrive(void **state)
{
    (void)state;
    if (!is_long_run())
        skip();
    replace_first_connection();
    expect_timeout(2100);
    expect_reply();
    assert_int_equal(f.server.accepted, 3);
}

static void connection_without_acks_gets_no_grace_period(void **state)
{
    (void)state;
    struct sock_filter drop_all = BPF_STMT(BPF_RET | BPF_K, 0);
    const struct sock_fprog filter = {1, &drop_all};
    uv_os_fd_t fd;
    if (!is_long_run())
        skip();
    assert_int_equal(uv_fileno(&replace_first_connection()->handle, &fd), 0);
    assert_int_equal(setsockopt(fd, SOL_SOCKET, SO_ATTACH_FILTER, &filter, sizeof filter), 0);
    expect_timeout(1500);
    expect_reply();
    assert_int_equal(f.server.accepted, 3);
}

static void refused_connection_is_reported_after_the_call_returns(void **state)
{
    (void)state;
    struct outcome outcome = {0};
    mock_server_stop_listening(&f.server);
    assert_int_equal(call(&outcome, 11, LONG_MS), 0);
    assert_int_equal(outcome.ended, 0);
    expect_outcome(&outcome, -ECONNREFUSED, "refused");
}

static void invalid_address_and_unknown_host_give_different_errors(void **state)
{
    (void)state;
    struct outcome outcome = {0};
    f.address[0] = '\0';
    assert_int_equal(call(&outcome, 11, LONG_MS), -EINVAL);
    use_host("unknown.test");
    assert_int_equal(call(&outcome, 11, LONG_MS), 0);
    expect_outcome(&outcome, -ECONNREFUSED, "cannot be resolved");
}

static void wrong_password_fails_all_calls(void **state)
{
    (void)state;
    struct outcome first = {0}, second = {0};
    f.server.hello_error = KV_NOAUTH;
    call(&first, 11, LONG_MS);
    call(&second, 22, LONG_MS);
    expect_outcome(&first, KV_NOAUTH, "no entry");
    expect_outcome(&second, KV_NOAUTH, "no entry");
}

static void close_cancels_pending_calls_and_rejects_new_calls(void **state)
{
    (void)state;
    struct outcome never = {0}, sent = {.next = &never}, unsent = {0};
    call(&sent, 11, LONG_MS);
    loop_until(&f.loop, f.server.count == 1);
    use_host("slow.test");
    call(&unsent, 22, LONG_MS);
    peers_close(&f.peers, on_closed, NULL);
    expect_outcome(&sent, -ECANCELED, "shutting down");
    expect_outcome(&unsent, -ECANCELED, "shutting down");
    assert_int_equal(sent.next_rc, -ECANCELED);
    loop_until(&f.loop, f.closed && !f.server.conn_count);
    assert_int_equal(never.ended, 0);
}

static void close_does_not_wait_for_name_resolution(void **state)
{
    (void)state;
    struct outcome outcome = {0};
    use_host("slow-abandoned.test");
    call(&outcome, 11, LONG_MS);
    loop_until(&f.loop, lookup_started);
    peers_close(&f.peers, on_closed, NULL);
    expect_outcome(&outcome, -ECANCELED, "shutting down");
    loop_until(&f.loop, f.closed);
    lookup_may_end = true;
    assert_int_equal(f.server.accepted, 0);
}

static void timeout_error_mentions_slow_name_resolution(void **state)
{
    (void)state;
    struct outcome short_call = {0}, later = {0};
    use_host("slow.test");
    call(&short_call, 11, SHORT_MS);
    expect_outcome(&short_call, -ETIMEDOUT, "from the name service");
    lookup_may_end = true;
    f.server.on_request = on_request;
    call(&later, 22, LONG_MS);
    expect_outcome(&later, 0, "22");
}

static void calls_beyond_the_limit_are_rejected_until_one_completes(void **state)
{
    (void)state;
    static struct outcome all; /* teardown cancels these calls */
    for (unsigned i = 0; i < PEERS_CALLS_MAX; i++)
        assert_int_equal(call(&all, i + 1, LONG_MS), 0);
    assert_int_equal(call(&all, 11, LONG_MS), KV_BUSY);
    loop_until(&f.loop, f.server.count == PEERS_CALLS_MAX);
    mock_reply(&f.server.requests[0]);
    loop_until(&f.loop, all.ended == 1);
    assert_int_equal(call(&all, 11, LONG_MS), 0);
    assert_int_equal(call(&all, 11, LONG_MS), KV_BUSY);
}

static void callback_can_start_a_call_after_a_timeout_a_disconnect_and_a_reply(void **state)
{
    (void)state;
    struct outcome last = {0}, replied = {.next = &last}, broken = {.next = &replied}, short_call = {.next = &broken};
    call(&short_call, 11, SHORT_MS);
    expect_outcome(&short_call, -ETIMEDOUT, "no reply");
    loop_until(&f.loop, f.server.count && f.server.requests[f.server.count - 1].tag == 99);
    f.server.on_request = on_request;
    mock_server_disconnect_all(&f.server);
    expect_outcome(&broken, -ECONNRESET, "");
    expect_outcome(&replied, 0, "99");
    expect_outcome(&last, 0, "99");
}

/* Sends a call that the server does not reply to, so that time passes, and one that keeps the connection in use. */
static int call_for_a_second(void)
{
    struct outcome ignored = {0}, replied = {0};
    call(&ignored, 11, 1000);
    call(&replied, 22, LONG_MS);
    loop_until(&f.loop, ignored.ended && replied.ended);
    return replied.error;
}

static void on_request_except_first(struct mock_server *server, struct mock_request *request)
{
    if (request->tag != 11)
        on_request(server, request);
}

static void connection_survives_a_failed_lookup_but_not_a_new_address(void **state)
{
    (void)state;
    struct outcome first = {0};
    if (!is_long_run())
        skip();
    f.server.on_request = on_request_except_first;
    use_host("moving.test");
    moving_host = "127.0.0.1";
    call(&first, 22, LONG_MS);
    expect_outcome(&first, 0, "22");
    moving_host = NULL;
    for (failed_lookups = 0; failed_lookups < 2;)
        assert_int_equal(call_for_a_second(), 0);
    moving_host = "127.0.0.2";
    for (unsigned seconds = 0; call_for_a_second() != -ECONNREFUSED; seconds++)
        assert_true(seconds < 100);
    assert_int_equal(f.server.accepted, 1);
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void)
{
    loop_sim_use_idle_clock(1);
    const struct CMUnitTest tests[] = {
        TEST(calls_share_a_connection_and_each_gets_its_own_reply),
        TEST(replica_can_be_called),
        TEST(connection_survives_a_failed_lookup_but_not_a_new_address),
        TEST(timeout_on_an_unresponsive_connection_retires_it),
        TEST(timeout_on_a_responsive_connection_keeps_it),
        TEST(slow_peer_keeps_its_next_connection),
        TEST(next_connection_is_replaced_too_if_only_acks_arrive),
        TEST(connection_without_acks_gets_no_grace_period),
        TEST(refused_connection_is_reported_after_the_call_returns),
        TEST(invalid_address_and_unknown_host_give_different_errors),
        TEST(wrong_password_fails_all_calls),
        TEST(close_cancels_pending_calls_and_rejects_new_calls),
        TEST(close_does_not_wait_for_name_resolution),
        TEST(timeout_error_mentions_slow_name_resolution),
        TEST(calls_beyond_the_limit_are_rejected_until_one_completes),
        TEST(callback_can_start_a_call_after_a_timeout_a_disconnect_and_a_reply),
    };
    return cmocka_run_group_tests_name("peers", tests, NULL, NULL);
}
