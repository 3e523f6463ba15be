/* Tests that keys expire on time, also after a reboot, although the wall clock was temporarily wrong. */
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static const int64_t HOUR_MS = 3600000, YEAR_MS = 31536000000;

static struct node_sim node;
static struct client_sim client;

static void start(void)
{
    node_sim_start(&node);
    client_sim_open(&client, &node);
}

static void pass_a_second(void)
{
    loop_sim_advance(1000);
    node_sim_run_until_idle(&node);
}

static void reboot(void)
{
    node_sim_kill(&node, true);
    client_sim_close(&client);
    start();
}

static void set(const char *key, int64_t ttl_ms)
{
    struct kv_request request = request_set(key, bytes_of("x"), "synced");
    request.options |= ttl_ms ? KV_OPT_TTL : 0;
    request.ttl_ms = ttl_ms;
    assert_int_equal(client_sim_call(&client, &node, &request), 0);
}

static int get(const char *key)
{
    struct kv_request request = request_get(key);
    return client_sim_call(&client, &node, &request);
}

static void a_write_while_the_clock_was_ahead_expires_no_key_after_a_reboot(void **state)
{
    (void)state;
    loop_sim_begin();
    node_sim_init(&node, 1);
    start();
    set("hour", HOUR_MS);
    loop_sim_set_wall(YEAR_MS);
    set("last", 0);
    pass_a_second();
    loop_sim_set_wall(0);
    pass_a_second();
    for (int i = 0; i < 3; i++) {
        reboot();
        assert_int_equal(get("hour"), 0);
    }
    loop_sim_advance(HOUR_MS);
    assert_int_equal(get("hour"), -ENOENT);
    node_sim_stop(&node);
    client_sim_close(&client);
    node_sim_free(&node);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_write_while_the_clock_was_ahead_expires_no_key_after_a_reboot),
    };
    return cmocka_run_group_tests_name("clock", tests, node_sim_setup_logging, NULL);
}
