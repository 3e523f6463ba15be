/* Who may use the HTTP server, the readiness decisions, and responses that are large, late or never read. */
#include "kvcore/base/log.h"
#include "kvcore/http/http_internal.h"
#include "kvcore/topology/readiness.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>
#include <unistd.h>

#include <cmocka.h>

/* --- access --- */

static enum http_access decide_for_host(enum http_audience audience, bool has_password, const char *host)
{
    const struct http_origin origin = {.requirements = {.is_loopback = true, .password = has_password}, .host = host};
    return http_access_decide(audience, &origin);
}

static void only_loopback_names_count_as_local(void **state)
{
    (void)state;
    static const char *const local[] = {"localhost", "LOCALHOST:80", "127.0.0.1:9400", "[::1]:9400", "[::1]", NULL};
    static const char *const foreign[] = {"", "a.test", "localhost.a.test", "127.0.0.1.a.test:80", "[", "[::2]:80"};
    for (size_t i = 0; i < sizeof local / sizeof *local; i++) {
        assert_int_equal(decide_for_host(HTTP_MONITORS, false, local[i]), HTTP_ACCESS_GRANTED);
        assert_int_equal(decide_for_host(HTTP_LOCAL, true, local[i]), HTTP_ACCESS_GRANTED);
        assert_int_equal(decide_for_host(HTTP_MONITORS, true, local[i]), HTTP_ACCESS_NEEDS_LOGIN);
    }
    for (size_t i = 0; i < sizeof foreign / sizeof *foreign; i++) {
        assert_int_equal(decide_for_host(HTTP_LOCAL, false, foreign[i]), HTTP_ACCESS_FOREIGN_HOST);
        assert_int_equal(decide_for_host(HTTP_LOCAL, true, foreign[i]), HTTP_ACCESS_NEEDS_LOGIN);
    }
}

static void another_host_needs_a_login_or_a_certificate_for_all_but_probes(void **state)
{
    (void)state;
    for (unsigned bits = 0; bits < 32; bits++) {
        const struct http_origin origin = {
            .requirements = {.tls = bits & 1, .certificate = bits & 2, .password = bits & 4},
            .is_secure = bits & 24,
            .has_certificate = bits & 16,
            .host = "localhost"};
        bool is_granted = origin.has_certificate && !origin.requirements.password;
        assert_int_equal(http_access_decide(HTTP_LOCAL, &origin) == HTTP_ACCESS_GRANTED, is_granted);
        assert_int_equal(http_access_decide(HTTP_ANYONE, &origin), HTTP_ACCESS_GRANTED);
    }
}

static void basic_credentials_split_at_the_first_colon(void **state)
{
    (void)state;
    struct http_credentials given = {0};
    char too_long[4096] = "Basic ";
    memset(too_long + 6, 'A', 4000);
    assert_true(http_access_parse_basic("basic YTpiOmM=", &given));
    assert_true(bytes_equal(given.user, bytes_of("a")) && bytes_equal(given.password, bytes_of("b:c")));
    const char *const bad[] = {NULL, "", "Basic", "Basic ", "Basic YQ==", "Basic !", "Bearer YTpi", too_long};
    for (size_t i = 0; i < sizeof bad / sizeof *bad; i++)
        assert_false(http_access_parse_basic(bad[i], &given));
}

/* --- readiness; tests/replication/ready.bats covers the states that last --- */

static void assert_not_ready(struct node_condition node, const char *text)
{
    struct errmsg reason;
    assert_false(readiness_of_node(&node, &reason));
    assert_non_null(strstr(reason.text, text));
}

static void a_node_in_transition_is_not_ready(void **state)
{
    (void)state;
    struct errmsg reason;
    assert_true(readiness_of_node(&(struct node_condition){0}, &reason));
    assert_not_ready((struct node_condition){.is_stopping = true}, "shutting down");
    assert_not_ready((struct node_condition){.is_loading = true, .loaded_percent = 40}, "40 %");
    assert_not_ready((struct node_condition){.suspended_reason = "lost its disk"}, "lost its disk");
    assert_not_ready((struct node_condition){.role = READINESS_REPLICA, .link = READINESS_LINK_FULL_SYNC}, "full sync");
    assert_not_ready((struct node_condition){.role = READINESS_REPLICA, .link = READINESS_LINK_STREAMING},
                     "not in sync");
}

/* --- routes --- */

enum { LARGE_BYTES = 16 << 20 };

static struct {
    uv_loop_t loop;
    struct auth *auth;
    struct http_server *server;
    struct http_request *request; /* the one that the route holds */
    int client;
} test;

static void hold_request(struct http_request *request, const struct http_route *route, void *user)
{
    (void)route, (void)user;
    test.request = request;
}

/* Starts a server, and has a client's request reach the route. The client then shuts down its sending side. */
static int start_request(void **state)
{
    (void)state;
    static const struct auth_events events = {.server_kind = "test"};
    static const struct http_route route = {"/held", HTTP_MONITORS, hold_request};
    static const struct http_settings settings = {.listen = {{.host = "127.0.0.1"}}, .listen_count = 1};
    static const char request[] = "GET /held HTTP/1.0\r\n\r\n";
    struct errmsg errmsg;
    uv_loop_init(&test.loop);
    assert_int_equal(auth_new(&test.loop, &events, NULL, &test.auth), 0);
    const struct http_options options = {.settings = &settings, .auth = test.auth};
    assert_int_equal(http_server_new(&test.loop, &options, &test.server, &errmsg), 0);
    http_server_add_route(test.server, &route, NULL);
    const union socket_address *address = &test.server->listeners.bound[0];
    test.client = socket(AF_INET, SOCK_STREAM, 0);
    assert_int_equal(connect(test.client, &address->any, socket_address_bytes(address)), 0);
    assert_int_equal(write(test.client, request, strlen(request)), strlen(request));
    shutdown(test.client, SHUT_WR);
    for (test.request = NULL; !test.request;) {
        uv_run(&test.loop, UV_RUN_ONCE);
        assert_int_equal(test.server->request_count, 1);
    }
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    close(test.client);
    http_server_free(test.server);
    auth_free(test.auth);
    uv_run(&test.loop, UV_RUN_DEFAULT);
    return uv_loop_close(&test.loop);
}

static void reply_with_large_body(void)
{
    static const struct http_header headers[] = {{"cache-control", "max-age=1"}, {0}};
    char *body = calloc(1, LARGE_BYTES);
    http_reply(test.request, &(struct http_response){.body = bytes_make(body, LARGE_BYTES), .headers = headers});
    free(body);
}

static struct buf read_response(void)
{
    struct buf response = {0};
    for (ssize_t count = -1; count != 0; response.len += count > 0 ? (size_t)count : 0) {
        uv_run(&test.loop, UV_RUN_NOWAIT);
        assert_int_equal(buf_reserve(&response, 1 << 20), 0);
        count = recv(test.client, response.data + response.len, 1 << 20, MSG_DONTWAIT);
        assert_true(count >= 0 || errno == EAGAIN);
    }
    return response;
}

static void pass_deadline(void)
{
    TAILQ_FIRST(&test.server->requests)->deadline_ms = 0;
    uv_timer_set_repeat(&test.server->timer, 1);
    uv_timer_again(&test.server->timer);
    while (test.server->open_handles > 1)
        uv_run(&test.loop, UV_RUN_ONCE);
    assert_int_equal(test.server->dropped, 1);
}

static void a_late_large_response_arrives_whole(void **state)
{
    (void)state;
    uv_run(&test.loop, UV_RUN_NOWAIT);
    reply_with_large_body();
    struct buf response = read_response();
    assert_int_equal(response.len - strlen(response.data), LARGE_BYTES);
    assert_non_null(strstr(response.data, "max-age=1"));
    assert_null(strstr(response.data, "no-store"));
    buf_close(&response);
}

static void a_client_that_does_not_read_is_closed_at_the_deadline(void **state)
{
    (void)state;
    reply_with_large_body();
    assert_true(test.server->group.output_bytes > 0);
    pass_deadline();
    assert_int_equal(test.server->group.output_bytes, 0);
}

static void a_route_may_reply_after_the_deadline(void **state)
{
    (void)state;
    char byte;
    pass_deadline();
    http_reply_text(test.request, 200, "late");
    assert_int_equal(read(test.client, &byte, 1), 0);
}

static void a_route_may_reply_after_the_server_is_freed(void **state)
{
    (void)state;
    char byte;
    http_server_free(test.server);
    test.server = NULL;
    uv_run(&test.loop, UV_RUN_DEFAULT);
    http_reply_text(test.request, 200, "late");
    assert_int_equal(read(test.client, &byte, 1), 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_loopback_names_count_as_local),
        cmocka_unit_test(another_host_needs_a_login_or_a_certificate_for_all_but_probes),
        cmocka_unit_test(basic_credentials_split_at_the_first_colon),
        cmocka_unit_test(a_node_in_transition_is_not_ready),
        cmocka_unit_test_setup_teardown(a_late_large_response_arrives_whole, start_request, tear_down),
        cmocka_unit_test_setup_teardown(a_client_that_does_not_read_is_closed_at_the_deadline, start_request,
                                        tear_down),
        cmocka_unit_test_setup_teardown(a_route_may_reply_after_the_deadline, start_request, tear_down),
        cmocka_unit_test_setup_teardown(a_route_may_reply_after_the_server_is_freed, start_request, tear_down),
    };
    log_open("test", LOG_LEVEL_NONE);
    return cmocka_run_group_tests(tests, NULL, NULL);
}
