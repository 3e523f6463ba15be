/* Tests the send window on a model link with a fixed bandwidth, a latency with jitter, and an unbounded queue. */
#include "kvcore/net/send_window.h"
#include "replica/sync/shard.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { PIECES_MAX = 1024, DURATION_US = 20000000, LEASE_MS = 300, JITTER_PERIOD_US = 50000 };

struct result {
    int64_t queue_ms_max;
    uint64_t percent; /* bandwidth utilization */
};

/* Returns a pseudo-random delay of up to `jitter_ms`, which changes every JITTER_PERIOD_US. */
static int64_t jitter_us(int64_t jitter_ms, int64_t now_us)
{
    uint64_t hash = (uint64_t)(now_us / JITTER_PERIOD_US + 1) * 0x9e3779b97f4a7c15;
    hash = (hash ^ hash >> 31) * 0xbf58476d1ce4e5b9;
    return (int64_t)(hash >> 32) % 1000 * jitter_ms;
}

/* Sends continuously for DURATION_US. After a tenth of that time, the idle link's round-trip time changes from
 * `first_ms` to `later_ms`. */
static struct result transfer(uint64_t bytes_per_ms, int64_t first_ms, int64_t later_ms, int64_t jitter_ms)
{
    struct {
        uint64_t bytes;
        int64_t sent_us, acked_us;
    } pieces[PIECES_MAX] = {0};
    struct send_window window;
    struct result result = {0};
    uint64_t flight_bytes = 0, total_bytes = 0;
    int64_t now_us = 0, link_free_us = 0;
    send_window_init(&window, SHARD_HEARTBEAT_MS);
    for (size_t head = 0, tail = 0; now_us < DURATION_US; head++) {
        for (; flight_bytes < window.bytes; tail++) {
            uint64_t bytes = send_window_piece_bytes(&window);
            link_free_us = (link_free_us > now_us ? link_free_us : now_us) + (int64_t)(bytes * 1000 / bytes_per_ms);
            if ((link_free_us - now_us) / 1000 > result.queue_ms_max)
                result.queue_ms_max = (link_free_us - now_us) / 1000;
            assert_true(tail - head < PIECES_MAX);
            pieces[tail % PIECES_MAX].bytes = bytes;
            pieces[tail % PIECES_MAX].sent_us = now_us;
            pieces[tail % PIECES_MAX].acked_us =
                link_free_us + (now_us < DURATION_US / 10 ? first_ms : later_ms) * 1000 + jitter_us(jitter_ms, now_us);
            flight_bytes += bytes;
        }
        uint64_t bytes = pieces[head % PIECES_MAX].bytes;
        if (pieces[head % PIECES_MAX].acked_us > now_us) /* TCP delivers in order */
            now_us = pieces[head % PIECES_MAX].acked_us;
        const struct send_window_sample sample = {flight_bytes, bytes,
                                                  (now_us - pieces[head % PIECES_MAX].sent_us) / 1000};
        send_window_update(&window, &sample, LEASE_MS, now_us / 1000);
        flight_bytes -= bytes;
        total_bytes += bytes;
    }
    result.percent = total_bytes * 100 / (bytes_per_ms * DURATION_US / 1000);
    return result;
}

static void link_is_saturated_without_delaying_heartbeats_past_the_lease(void **state)
{
    const uint64_t bandwidths[] = {150, 250, 1250, 12500, 100000};
    const int64_t round_trips[] = {0, 20, 100};
    (void)state;
    for (size_t i = 0; i < sizeof bandwidths / sizeof *bandwidths; i++)
        for (size_t j = 0; j < sizeof round_trips / sizeof *round_trips; j++) {
            struct result result = transfer(bandwidths[i], round_trips[j], round_trips[j], 0);
            assert_in_range(result.percent, 80, 100);
            assert_in_range(round_trips[j] + result.queue_ms_max, 0, LEASE_MS - 1);
        }
}

static void the_window_recovers_when_the_route_gets_longer(void **state)
{
    (void)state;
    assert_in_range(transfer(12500, 1, 200, 0).percent, 70, 100);
}

static void jitter_does_not_shrink_the_window(void **state)
{
    const int64_t links[][2] = {{0, 120}, {40, 80}, {100, 100}}; /* round trip, jitter */
    (void)state;
    for (size_t i = 0; i < sizeof links / sizeof *links; i++) {
        struct result result = transfer(12500, links[i][0], links[i][0], links[i][1]);
        assert_in_range(result.percent, 70, 100);
        assert_in_range(links[i][0] + result.queue_ms_max, 0, LEASE_MS - 1);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(link_is_saturated_without_delaying_heartbeats_past_the_lease),
        cmocka_unit_test(the_window_recovers_when_the_route_gets_longer),
        cmocka_unit_test(jitter_does_not_shrink_the_window),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
