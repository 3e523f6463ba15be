/* Tests the resolver against a mock getaddrinfo(3). Lookups of names that start with "slow" block until the test
 * releases them.
 */
#include "kvcore/net/resolver.h"
#include "tests/support/loop_sim.h"

#include <netdb.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdatomic.h>
#include <stdio.h>
#include <string.h>
#include <strings.h>

#include <cmocka.h>

#include "tests/support/loop_until.h"

static pthread_rwlock_t blocker = PTHREAD_RWLOCK_INITIALIZER;
static atomic_uint lookups;
static atomic_int dns_error; /* the result of every lookup, or 0 */
static const char *_Atomic dns_address;
static uv_loop_t loop;

int __real_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **ret_found);
int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **ret_found);

int __wrap_getaddrinfo(const char *host, const char *port, const struct addrinfo *hints, struct addrinfo **ret_found)
{
    if (hints->ai_flags & AI_NUMERICHOST)
        return __real_getaddrinfo(host, port, hints, ret_found);
    lookups++;
    if (strncasecmp(host, "slow", 4) == 0) {
        pthread_rwlock_rdlock(&blocker);
        pthread_rwlock_unlock(&blocker);
    }
    if (dns_error)
        return dns_error;
    return strstr(host, "unknown") ? EAI_NONAME : __real_getaddrinfo(dns_address, port, hints, ret_found);
}

struct query {
    struct resolver_request *request;
    struct resolver_result result;
    unsigned results;
};

static void on_result(void *user, const struct resolver_result *result)
{
    struct query *query = user;
    query->result = *result;
    query->results++;
}

static void start(struct query *query, const char *host, int port)
{
    *query = (struct query){0};
    assert_int_equal(resolver_start(&loop, host, port, on_result, query, &query->request), 0);
    assert_int_equal(query->results, 0);
}

static void expect_address(struct query *query, const char *host, int port)
{
    char text[INET6_ADDRSTRLEN];
    loop_until(&loop, query->results);
    assert_int_equal(query->results, 1);
    assert_null(query->result.error);
    assert_int_equal(query->result.count, 1);
    socket_address_host(&query->result.addresses[0], text);
    assert_string_equal(text, host);
    assert_int_equal(socket_address_port(&query->result.addresses[0]), port);
}

static int setup(void **state)
{
    (void)state;
    lookups = 0;
    dns_error = 0;
    dns_address = "127.0.0.7";
    return uv_loop_init(&loop);
}

static int teardown(void **state)
{
    (void)state;
    uv_run(&loop, UV_RUN_NOWAIT);
    return uv_loop_close(&loop);
}

static void numeric_addresses_need_no_lookup(void **state)
{
    (void)state;
    struct query query;
    start(&query, "127.0.0.2", 7400);
    expect_address(&query, "127.0.0.2", 7400);
    start(&query, "::1", 7401);
    expect_address(&query, "::1", 7401);
    start(&query, "::ffff:127.0.0.3", 7402);
    expect_address(&query, "127.0.0.3", 7402);
    assert_false(resolver_parse_numeric("name", 7400, &query.result));
    assert_int_equal(lookups, 0);
}

static void a_failure_is_reported_and_not_reused(void **state)
{
    (void)state;
    struct query query;
    for (unsigned i = 1; i <= 2; i++) {
        start(&query, "unknown", 7400);
        loop_until(&loop, query.results);
        assert_int_equal(query.result.count, 0);
        assert_string_equal(query.result.error, "unknown node or service");
        assert_int_equal(lookups, i);
    }
}

static void requests_for_one_name_share_a_lookup(void **state)
{
    (void)state;
    struct query cancelled, first, second;
    pthread_rwlock_wrlock(&blocker);
    start(&cancelled, "slow-shared", 1);
    resolver_cancel(cancelled.request);
    start(&first, "slow-shared", 2);
    start(&second, "SLOW-Shared", 3);
    pthread_rwlock_unlock(&blocker);
    expect_address(&first, "127.0.0.7", 2);
    expect_address(&second, "127.0.0.7", 3);
    assert_int_equal(cancelled.results, 0);
    assert_int_equal(lookups, 1);
}

static void a_loop_closes_while_its_lookup_is_in_flight(void **state)
{
    struct query query;
    pthread_rwlock_wrlock(&blocker);
    start(&query, "slow-abandoned", 1);
    resolver_cancel(query.request);
    assert_int_equal(teardown(state), 0);
    assert_int_equal(uv_loop_init(&loop), 0);
    start(&query, "slow-abandoned", 2);
    pthread_rwlock_unlock(&blocker);
    expect_address(&query, "127.0.0.7", 2);
    assert_int_equal(lookups, 1);
}

static void the_result_of_a_slow_lookup_serves_a_retry_and_then_expires(void **state)
{
    (void)state;
    struct query query;
    pthread_rwlock_wrlock(&blocker);
    start(&query, "slow-retried", 1);
    loop_until(&loop, lookups == 1);
    uv_sleep(300); /* the duration of the lookup */
    pthread_rwlock_unlock(&blocker);
    expect_address(&query, "127.0.0.7", 1);
    start(&query, "slow-retried", 2);
    expect_address(&query, "127.0.0.7", 2);
    assert_int_equal(lookups, 1);
    for (int tries = 0; lookups == 1 && tries < 500; tries++) {
        uv_sleep(10);
        start(&query, "slow-retried", 3);
        expect_address(&query, "127.0.0.7", 3);
    }
    assert_int_equal(lookups, 2);
}

static void no_name_waits_for_another_and_threads_are_bounded(void **state)
{
    (void)state;
    static struct query slow[RESOLVER_LOOKUPS_MAX];
    struct query query;
    char host[32];
    pthread_rwlock_wrlock(&blocker);
    for (int i = 0; i < RESOLVER_LOOKUPS_MAX; i++) {
        if (i == RESOLVER_LOOKUPS_MAX - 1) {
            start(&query, "fast", 1);
            expect_address(&query, "127.0.0.7", 1);
        }
        snprintf(host, sizeof host, "slow-%d", i);
        start(&slow[i], host, 1);
    }
    start(&query, "one-too-many", 1);
    loop_until(&loop, query.results);
    assert_non_null(strstr(query.result.error, "too many lookups"));
    start(&query, "127.0.0.2", 1);
    expect_address(&query, "127.0.0.2", 1);
    pthread_rwlock_unlock(&blocker);
    for (int i = 0; i < RESOLVER_LOOKUPS_MAX; i++)
        expect_address(&slow[i], "127.0.0.7", 1);
    start(&query, "one-too-many", 1);
    expect_address(&query, "127.0.0.7", 1);
}

static void start_or_reuse(struct query *query, const char *host)
{
    *query = (struct query){0};
    assert_int_equal(resolver_start_or_reuse(&loop, host, 1, on_result, query, &query->request), 0);
    assert_int_equal(query->results, 0);
}

/* Repeats the request until a lookup has failed, because a successful result is cached for a moment. */
static void await_failed_lookup(const char *host, int error)
{
    struct query query;
    dns_error = error;
    do {
        start(&query, host, 1);
        loop_until(&loop, query.results);
    } while (!query.result.error);
}

static void the_last_addresses_outlast_every_failed_lookup(void **state)
{
    (void)state;
    struct query query;
    start_or_reuse(&query, "failing");
    expect_address(&query, "127.0.0.7", 1);

    static const int errors[] = {EAI_NONAME, EAI_NODATA, EAI_FAIL, EAI_AGAIN};
    for (size_t i = 0; i < sizeof errors / sizeof *errors; i++) {
        await_failed_lookup("failing", errors[i]);
        start_or_reuse(&query, "failing");
        expect_address(&query, "127.0.0.7", 1);
    }

    start_or_reuse(&query, "failing-from-the-start");
    loop_until(&loop, query.results);
    assert_string_equal(query.result.error, "temporary failure");
}

static void a_slow_lookup_delays_no_connection_and_then_replaces_the_addresses(void **state)
{
    (void)state;
    struct query query, fresh;
    start(&query, "slow-moving", 1);
    expect_address(&query, "127.0.0.7", 1);
    await_failed_lookup("slow-moving", EAI_AGAIN);
    dns_error = 0;
    dns_address = "127.0.0.8";
    pthread_rwlock_wrlock(&blocker);
    start(&fresh, "slow-moving", 1);
    for (int i = 0; i < 2; i++) {
        start_or_reuse(&query, "slow-moving");
        expect_address(&query, "127.0.0.7", 1);
    }
    assert_int_equal(fresh.results, 0);
    pthread_rwlock_unlock(&blocker);
    expect_address(&fresh, "127.0.0.8", 1);
    start_or_reuse(&query, "slow-moving");
    expect_address(&query, "127.0.0.8", 1);
}

static void a_recent_lookup_makes_a_prefetch_unnecessary(void **state)
{
    (void)state;
    struct query query;
    pthread_rwlock_wrlock(&blocker);
    resolver_prefetch("slow-unknown");
    loop_until(&loop, lookups == 1);
    start(&query, "slow-unknown", 1);
    pthread_rwlock_unlock(&blocker);
    loop_until(&loop, query.results);
    resolver_prefetch("slow-unknown");
    start(&query, "other", 1);
    expect_address(&query, "127.0.0.7", 1);
    assert_int_equal(lookups, 2);
}

int main(void)
{
    loop_sim_use_idle_clock(1);
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(numeric_addresses_need_no_lookup, setup, teardown),
        cmocka_unit_test_setup_teardown(a_failure_is_reported_and_not_reused, setup, teardown),
        cmocka_unit_test_setup_teardown(requests_for_one_name_share_a_lookup, setup, teardown),
        cmocka_unit_test_setup_teardown(a_loop_closes_while_its_lookup_is_in_flight, setup, teardown),
        cmocka_unit_test_setup_teardown(the_result_of_a_slow_lookup_serves_a_retry_and_then_expires, setup, teardown),
        cmocka_unit_test_setup_teardown(the_last_addresses_outlast_every_failed_lookup, setup, teardown),
        cmocka_unit_test_setup_teardown(a_slow_lookup_delays_no_connection_and_then_replaces_the_addresses, setup,
                                        teardown),
        cmocka_unit_test_setup_teardown(a_recent_lookup_makes_a_prefetch_unnecessary, setup, teardown),
        cmocka_unit_test_setup_teardown(no_name_waits_for_another_and_threads_are_bounded, setup, teardown),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
