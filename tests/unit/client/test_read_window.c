/* Tests the window of read-ahead against a link that delivers its replies in order, at a fixed rate. */
#include "kvcore/client/read_window.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/param.h>

#include <cmocka.h>

enum { ROUNDS = 30, READ_BYTES_MIN = 16 << 10 };

static struct read_window window;

/* Keeps the window full. Returns how long a small request then takes. */
static int64_t download(int64_t round_trip_us, uint64_t bytes_per_ms)
{
    int64_t elapsed_us = 0;
    read_window_on_query(&window, round_trip_us);
    for (int round = 0; round < ROUNDS; round++) {
        uint64_t bytes = MAX(read_window_bytes(&window, 0), READ_BYTES_MIN);
        elapsed_us = MAX(round_trip_us, (int64_t)(bytes * 1000 / bytes_per_ms));
        read_window_on_read(&window, bytes, elapsed_us);
    }
    return elapsed_us;
}

static void queue_is_a_few_round_trips_at_any_rate(void **state)
{
    (void)state;
    for (int64_t trip_ms = 10; trip_ms <= 250; trip_ms *= 5) {
        for (uint64_t bytes_per_ms = 1000; bytes_per_ms <= 1000000; bytes_per_ms *= 10) {
            read_window_init(&window, trip_ms);
            assert_in_range(download(trip_ms * 1000, bytes_per_ms) / 1000, 9 * trip_ms, 12 * trip_ms);
            read_window_on_other(&window, 0);
            assert_in_range(download(trip_ms * 1000, bytes_per_ms) / 1000, 2 * trip_ms, 4 * trip_ms);
        }
    }
}

static void link_is_shared_only_for_a_while(void **state)
{
    (void)state;
    read_window_init(&window, 10);
    assert_int_equal(read_window_bytes(&window, 0), 0);
    download(10000, 100000);
    uint64_t bytes = read_window_bytes(&window, 0);
    read_window_on_other(&window, 0);
    assert_true(read_window_bytes(&window, READ_WINDOW_SHARED_MS - 1) < bytes);
    assert_int_equal(read_window_bytes(&window, READ_WINDOW_SHARED_MS), bytes);
}

static void prompt_small_read_keeps_the_window(void **state)
{
    (void)state;
    read_window_init(&window, 10);
    download(10000, 100000);
    uint64_t bytes = read_window_bytes(&window, 0);
    read_window_on_read(&window, READ_BYTES_MIN, 11000);
    assert_int_equal(read_window_bytes(&window, 0), bytes);
}

static void round_trip_follows_a_longer_route_but_no_jitter(void **state)
{
    (void)state;
    read_window_init(&window, 3);
    read_window_on_query(&window, 50);
    for (int i = 0; i < 100; i++)
        read_window_on_query(&window, 1000);
    assert_int_equal(window.round_trip_us, 50);
    read_window_on_query(&window, 20000);
    assert_in_range(window.round_trip_us, 50, 60);
    for (int i = 0; i < 100; i++)
        read_window_on_query(&window, 20000);
    assert_in_range(window.round_trip_us, 18000, 20000);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(queue_is_a_few_round_trips_at_any_rate),
        cmocka_unit_test(link_is_shared_only_for_a_while),
        cmocka_unit_test(prompt_small_read_keeps_the_window),
        cmocka_unit_test(round_trip_follows_a_longer_route_but_no_jitter),
    };
    return cmocka_run_group_tests_name("read_window", tests, NULL, NULL);
}
