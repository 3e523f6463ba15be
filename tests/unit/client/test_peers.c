/* Tests calls from one daemon to another. The other daemon is a peer in the test's own loop. */
#include "kvcore/client/link/peers.h"

#include "tests/support/loop_until.h"
#include "tests/support/peer.h"

#include <dlfcn.h>
#include <netdb.h>
#include <stdatomic.h>
#include <unistd.h>

enum { LONG_MS = 60000, SHORT_MS = 50 };

static struct {
    uv_loop_t loop;
    struct peer peer;
    struct peers peers;
    char address[64];
    unsigned closed;
} f;

struct outcome {
    unsigned ended;
    int error;
    char text[ERROR_TEXT_BYTES]; /* the value, or the error's text */
    struct outcome *next;        /* the callback makes this call */
    int next_rc;
};

/* --- a name service: slow*.test is the loopback address, once the test lets it reply ------------------------------ */

static atomic_bool lookup_begun, lookup_may_end;

int getaddrinfo(const char *name, const char *service, const struct addrinfo *hints, struct addrinfo **ret_found)
{
    __typeof__(getaddrinfo) *real = (__typeof__(getaddrinfo) *)dlsym(RTLD_NEXT, "getaddrinfo");
    if (hints->ai_flags & AI_NUMERICHOST)
        return real(name, service, hints, ret_found);
    if (strncmp(name, "slow", 4) != 0)
        return EAI_NONAME;
    lookup_begun = true;
    while (!lookup_may_end)
        usleep(1000);
    return real("127.0.0.1", service, hints, ret_found);
}

/* --- fixture ------------------------------------------------------------------------------------------------------ */

static int call(struct outcome *outcome, uint64_t tag, uint32_t patience_ms);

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

static int call(struct outcome *outcome, uint64_t tag, uint32_t patience_ms)
{
    const struct kv_request request = {.op = KV_OP_GET, .inode = kv_ref_id(tag)};
    return peers_call(&f.peers, f.address, &request, patience_ms, on_reply, outcome);
}

static void on_closed(void *user)
{
    (void)user;
    f.closed++;
}

static void on_request(struct peer *peer, struct peer_request *request)
{
    (void)peer;
    peer_answer(request);
}

static void use_host(const char *host) { snprintf(f.address, sizeof f.address, "%s:%d", host, f.peer.port); }

static void expect_end(const struct outcome *outcome, int error, const char *text)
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
    lookup_begun = lookup_may_end = false;
    uv_loop_init(&f.loop);
    peer_start(&f.peer, &f.loop);
    use_host("127.0.0.1");
    return peers_open(&f.peers, &f.loop, "test", &(struct login){.password = "secret"});
}

static int teardown(void **state)
{
    (void)state;
    lookup_may_end = true;
    if (!f.peers.on_closed)
        peers_close(&f.peers, on_closed, NULL);
    peer_stop(&f.peer);
    loop_until(&f.loop, f.closed && !f.peer.conn_count);
    peer_end(&f.peer);
    uv_run(&f.loop, UV_RUN_DEFAULT);
    assert_int_equal(f.closed, 1);
    return uv_loop_close(&f.loop);
}

/* --- tests -------------------------------------------------------------------------------------------------------- */

static void calls_share_a_connection_and_each_gets_its_own_answer(void **state)
{
    (void)state;
    struct outcome first = {0}, second = {0};
    assert_int_equal(call(&first, 11, LONG_MS), 0);
    assert_int_equal(call(&second, 22, LONG_MS), 0);
    loop_until(&f.loop, f.peer.count == 2);
    peer_answer(&f.peer.requests[1]);
    expect_end(&second, 0, "22");
    assert_int_equal(first.ended, 0);
    peer_answer(&f.peer.requests[0]);
    expect_end(&first, 0, "11");
    assert_int_equal(f.peer.accepted, 1);
    assert_string_equal(f.peer.name, "test");
    assert_string_equal(f.peer.password, "secret");
}

static void a_node_that_is_not_the_primary_answers_too(void **state)
{
    (void)state;
    struct outcome outcome = {0};
    f.peer.moved = "";
    f.peer.on_request = on_request;
    call(&outcome, 11, LONG_MS);
    expect_end(&outcome, 0, "11");
}

static void a_timeout_in_silence_retires_the_connection(void **state)
{
    (void)state;
    struct outcome patient = {0}, hasty = {0}, later = {0};
    call(&patient, 11, LONG_MS);
    loop_until(&f.loop, f.peer.count == 1);
    call(&later, 12, LONG_MS);
    loop_until(&f.loop, f.peer.count == 2);
    peer_answer(&f.peer.requests[1]);
    expect_end(&later, 0, "12"); /* so the answer to hello has been heard, too */
    call(&hasty, 22, SHORT_MS);
    expect_end(&hasty, -ETIMEDOUT, "no reply within 50 ms");
    later = (struct outcome){0};
    f.peer.on_request = on_request;
    call(&later, 33, LONG_MS);
    expect_end(&later, 0, "33");
    assert_int_equal(f.peer.accepted, 2);
    peer_answer(&f.peer.requests[2]); /* too late */
    peer_answer(&f.peer.requests[0]);
    expect_end(&patient, 0, "11");
    loop_until(&f.loop, f.peer.conn_count == 1);
    assert_int_equal(hasty.ended, 1);
}

static void a_timeout_beside_other_answers_keeps_the_connection(void **state)
{
    (void)state;
    struct outcome hasty = {0}, other = {0}, later = {0};
    call(&hasty, 11, 10 * SHORT_MS);
    call(&other, 22, LONG_MS);
    loop_until(&f.loop, f.peer.count == 2);
    peer_answer(&f.peer.requests[1]);
    expect_end(&hasty, -ETIMEDOUT, "no reply");
    f.peer.on_request = on_request;
    call(&later, 33, LONG_MS);
    expect_end(&later, 0, "33");
    assert_int_equal(f.peer.accepted, 1);
}

static void a_refusal_comes_after_the_call_has_returned(void **state)
{
    (void)state;
    struct outcome outcome = {0};
    peer_deafen(&f.peer);
    assert_int_equal(call(&outcome, 11, LONG_MS), 0);
    assert_int_equal(outcome.ended, 0);
    expect_end(&outcome, -ECONNREFUSED, "refused");
}

static void a_bad_address_and_an_unknown_name_are_told_apart(void **state)
{
    (void)state;
    struct outcome outcome = {0};
    f.address[0] = '\0';
    assert_int_equal(call(&outcome, 11, LONG_MS), -EINVAL);
    use_host("unknown.test");
    assert_int_equal(call(&outcome, 11, LONG_MS), 0);
    expect_end(&outcome, -ECONNREFUSED, "cannot be resolved");
}

static void a_wrong_password_ends_all_calls(void **state)
{
    (void)state;
    struct outcome first = {0}, second = {0};
    f.peer.hello_error = KV_NOAUTH;
    call(&first, 11, LONG_MS);
    call(&second, 22, LONG_MS);
    expect_end(&first, KV_NOAUTH, "no entry");
    expect_end(&second, KV_NOAUTH, "no entry");
}

static void closing_cancels_the_calls_under_way_and_takes_no_more(void **state)
{
    (void)state;
    struct outcome never = {0}, sent = {.next = &never}, unsent = {0};
    call(&sent, 11, LONG_MS);
    loop_until(&f.loop, f.peer.count == 1);
    use_host("slow.test");
    call(&unsent, 22, LONG_MS);
    peers_close(&f.peers, on_closed, NULL);
    expect_end(&sent, -ECANCELED, "ending");
    expect_end(&unsent, -ECANCELED, "ending");
    assert_int_equal(sent.next_rc, -ECANCELED);
    loop_until(&f.loop, f.closed && !f.peer.conn_count);
    assert_int_equal(never.ended, 0);
}

static void closing_does_not_wait_for_the_name_service(void **state)
{
    (void)state;
    struct outcome outcome = {0};
    use_host("slow-abandoned.test");
    call(&outcome, 11, LONG_MS);
    loop_until(&f.loop, lookup_begun);
    peers_close(&f.peers, on_closed, NULL);
    expect_end(&outcome, -ECANCELED, "ending");
    loop_until(&f.loop, f.closed);
    lookup_may_end = true;
    assert_int_equal(f.peer.accepted, 0);
}

static void a_slow_name_service_is_named_in_the_timeout(void **state)
{
    (void)state;
    struct outcome hasty = {0}, later = {0};
    use_host("slow.test");
    call(&hasty, 11, SHORT_MS);
    expect_end(&hasty, -ETIMEDOUT, "from the name service");
    lookup_may_end = true;
    f.peer.on_request = on_request;
    call(&later, 22, LONG_MS);
    expect_end(&later, 0, "22");
}

static void calls_beyond_the_limit_are_refused_until_one_ends(void **state)
{
    (void)state;
    static struct outcome all; /* teardown ends these calls */
    for (unsigned i = 0; i < PEERS_CALLS_MAX; i++)
        assert_int_equal(call(&all, i + 1, LONG_MS), 0);
    assert_int_equal(call(&all, 11, LONG_MS), KV_BUSY);
    loop_until(&f.loop, f.peer.count == PEERS_CALLS_MAX);
    peer_answer(&f.peer.requests[0]);
    loop_until(&f.loop, all.ended == 1);
    assert_int_equal(call(&all, 11, LONG_MS), 0);
    assert_int_equal(call(&all, 11, LONG_MS), KV_BUSY);
}

static void a_callback_may_call_again_after_a_timeout_a_break_and_an_answer(void **state)
{
    (void)state;
    struct outcome last = {0}, answered = {.next = &last}, broken = {.next = &answered}, hasty = {.next = &broken};
    call(&hasty, 11, SHORT_MS);
    expect_end(&hasty, -ETIMEDOUT, "no reply");
    loop_until(&f.loop, f.peer.count && f.peer.requests[f.peer.count - 1].tag == 99);
    f.peer.on_request = on_request;
    peer_drop(&f.peer);
    expect_end(&broken, -ECONNRESET, "");
    expect_end(&answered, 0, "99");
    expect_end(&last, 0, "99");
}

#define TEST(test) cmocka_unit_test_setup_teardown(test, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(calls_share_a_connection_and_each_gets_its_own_answer),
        TEST(a_node_that_is_not_the_primary_answers_too),
        TEST(a_timeout_in_silence_retires_the_connection),
        TEST(a_timeout_beside_other_answers_keeps_the_connection),
        TEST(a_refusal_comes_after_the_call_has_returned),
        TEST(a_bad_address_and_an_unknown_name_are_told_apart),
        TEST(a_wrong_password_ends_all_calls),
        TEST(closing_cancels_the_calls_under_way_and_takes_no_more),
        TEST(closing_does_not_wait_for_the_name_service),
        TEST(a_slow_name_service_is_named_in_the_timeout),
        TEST(calls_beyond_the_limit_are_refused_until_one_ends),
        TEST(a_callback_may_call_again_after_a_timeout_a_break_and_an_answer),
    };
    return cmocka_run_group_tests_name("peers", tests, NULL, NULL);
}
