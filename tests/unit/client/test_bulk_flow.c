/* Tests the order of a mount's requests, and its windows on a model link with an unbounded queue. */
#include "kvcore/client/bulk_flow.h"

#include <setjmp.h>
#include <stdarg.h>
#include <sys/param.h>

#include <cmocka.h>

enum { PIECE = 128 << 10, FLIGHT_MAX = 256, DURATION_MS = 30000 };

static struct bulk_flow flow;

static struct bulk_request describe(enum kv_op op, uint64_t id, uint64_t bytes)
{
    return bulk_flow_describe(&(struct kv_request){op, .inode = kv_ref_id(id), .value.len = bytes, .length = bytes});
}

static bool admits(enum kv_op op, uint64_t id, uint64_t bytes)
{
    struct bulk_request request = describe(op, id, bytes);
    return bulk_flow_admit(&flow, &request, 0);
}

/* Fills a window, so that a request for inode 2 is held. */
static void fill(enum kv_op op)
{
    bulk_flow_init(&flow, 0);
    assert_true(admits(op, 1, 2 * BULK_FLOW_FIRST_BYTES));
    assert_false(bulk_flow_needs_probe(&flow));
    assert_false(admits(op, 2, PIECE));
    assert_true(bulk_flow_needs_probe(&flow));
}

static void only_requests_for_the_same_file_follow_a_held_read(void **state)
{
    (void)state;
    fill(KV_OP_READ);
    assert_true(admits(KV_OP_READ, 3, 4096));
    assert_true(admits(KV_OP_WRITE, 3, PIECE));
    assert_true(admits(KV_OP_RENAME, 4, 0));
    assert_false(admits(KV_OP_UNLOCK, 2, 0));
}

static void batch_of_values_shares_the_window_of_reads(void **state)
{
    (void)state;
    fill(KV_OP_MGET);
    assert_false(admits(KV_OP_READ, 3, PIECE));
    assert_true(admits(KV_OP_MGET, 0, 0)); /* a report of uses */
    assert_true(admits(KV_OP_WRITE, 4, PIECE));
    assert_true(admits(KV_OP_LOCK, 5, 0));
    assert_true(admits(KV_OP_RENAME, 6, 0));
    fill(KV_OP_READ);
    assert_false(admits(KV_OP_MGET, 0, PIECE));
}

static void dependent_changes_follow_a_held_write(void **state)
{
    (void)state;
    fill(KV_OP_WRITE);
    assert_false(admits(KV_OP_APPEND, 2, 1));
    assert_false(admits(KV_OP_READ, 2, 1));
    assert_true(admits(KV_OP_WRITE, 3, 1));
    assert_false(admits(KV_OP_RENAME, 4, 0));
    assert_false(admits(KV_OP_STAT, 4, 0));
    assert_false(admits(KV_OP_CREATE, 5, 0));
    assert_true(admits(KV_OP_STAT, 6, 0));
    assert_true(admits(KV_OP_PING, 0, 0));
}

static void write_that_waits_at_the_node_leaves_the_window(void **state)
{
    (void)state;
    struct bulk_request ping = describe(KV_OP_PING, 0, 0);
    fill(KV_OP_WRITE);
    assert_true(bulk_flow_admit(&flow, &ping, 0));
    bulk_flow_on_reply(&flow, &ping, 0, 1000);
    bulk_flow_begin_pass(&flow);
    assert_true(admits(KV_OP_WRITE, 2, PIECE));
}

static void one_fast_reply_allows_the_full_read_ahead(void **state)
{
    (void)state;
    struct bulk_request read = describe(KV_OP_READ, 1, PIECE);
    bulk_flow_init(&flow, 100);
    assert_true(bulk_flow_admit(&flow, &read, 0));
    bulk_flow_on_reply(&flow, &read, PIECE, 102);
    assert_int_equal(bulk_flow_read_bytes_max(&flow), 2 << 20);
}

static void reads_that_were_sent_together_count_as_one(void **state)
{
    (void)state;
    struct bulk_request first = describe(KV_OP_READ, 1, PIECE), second = first;
    bulk_flow_init(&flow, 100);
    assert_true(bulk_flow_admit(&flow, &first, 0));
    assert_true(bulk_flow_admit(&flow, &second, 0));
    bulk_flow_on_reply(&flow, &first, PIECE, 102);
    bulk_flow_on_reply(&flow, &second, PIECE, 104);
    assert_int_equal(bulk_flow_read_bytes_max(&flow), 4 << 20);
}

static void expect_full_link_and_short_queue(enum kv_op op, int64_t bytes_per_ms, int64_t round_trip_ms)
{
    struct bulk_request requests[FLIGHT_MAX];
    int64_t replies_us[FLIGHT_MAX] = {0}, now_us = 0, link_free_us = 0;
    size_t head = 0, tail = 0;
    bulk_flow_init(&flow, round_trip_ms);
    for (; now_us < DURATION_MS * 1000; head++) {
        for (bulk_flow_begin_pass(&flow); tail - head < FLIGHT_MAX; tail++) {
            requests[tail % FLIGHT_MAX] = describe(op, 1, PIECE);
            if (!bulk_flow_admit(&flow, &requests[tail % FLIGHT_MAX], now_us / 1000))
                break;
            link_free_us = MAX(link_free_us, now_us) + PIECE * 1000 / bytes_per_ms;
            replies_us[tail % FLIGHT_MAX] = link_free_us + round_trip_ms * 1000;
            assert_in_range((link_free_us - now_us) / 1000, 0, 3 * BULK_FLOW_DELAY_MS);
        }
        now_us = replies_us[head % FLIGHT_MAX];
        bulk_flow_on_reply(&flow, &requests[head % FLIGHT_MAX], op == KV_OP_READ ? PIECE : 0, now_us / 1000);
    }
    assert_in_range((int64_t)head * PIECE * 100 / (bytes_per_ms * DURATION_MS), 90, 100);
}

static void slow_fast_and_distant_links_are_full_with_a_short_queue(void **state)
{
    (void)state;
    const int64_t bandwidths[] = {1250, 2500, 12500, 100000}, round_trips[] = {0, 20, 100, 300};
    for (size_t i = 0; i < sizeof bandwidths / sizeof *bandwidths; i++)
        for (size_t j = 0; j < sizeof round_trips / sizeof *round_trips; j++) {
            expect_full_link_and_short_queue(KV_OP_READ, bandwidths[i], round_trips[j]);
            expect_full_link_and_short_queue(KV_OP_WRITE, bandwidths[i], round_trips[j]);
        }
}

static void keep_and_locks_overtake_changes_to_other_files(void **state)
{
    (void)state;
    fill(KV_OP_WRITE);
    assert_false(admits(KV_OP_UNLINK, 4, 0));
    assert_true(admits(KV_OP_KEEP, 0, 0));
    assert_true(admits(KV_OP_LOCK, 3, 0));
    assert_true(admits(KV_OP_UNLOCK, 3, 0));
    assert_false(admits(KV_OP_UNLOCK, 2, 0));
}

static void release_is_never_held(void **state)
{
    (void)state;
    fill(KV_OP_WRITE);
    assert_false(admits(KV_OP_UNLINK, 4, 0));
    assert_true(admits(KV_OP_RELEASE, 0, 0));
}

static void small_writes_exceed_the_window_by_a_fixed_amount(void **state)
{
    (void)state;
    enum { SMALL = 8 << 10 };
    uint64_t bytes = 0;
    bulk_flow_init(&flow, 0);
    for (int i = 0; i < 2048; i++)
        bytes += admits(KV_OP_WRITE, 1, SMALL) ? SMALL : 0;
    assert_int_equal(bytes, BULK_FLOW_FIRST_BYTES + (32 << 10));
}

static void large_or_blocked_reply_does_not_measure_the_route(void **state)
{
    (void)state;
    const enum kv_op ops[] = {KV_OP_MGET, KV_OP_READDIR, KV_OP_LOCK, KV_OP_PING};
    for (size_t i = 0; i < sizeof ops / sizeof *ops; i++) {
        struct bulk_request request = describe(ops[i], 1, 0);
        bulk_flow_init(&flow, 10);
        assert_true(bulk_flow_admit(&flow, &request, 0));
        bulk_flow_on_reply(&flow, &request, 0, 800);
        assert_int_equal(flow.windows[BULK_DOWNLOAD].base_ms > 10, ops[i] == KV_OP_PING);
    }
}

static uint64_t window_after_queuing(int64_t cache_lease_ms, int64_t round_trip_ms)
{
    struct bulk_request read = describe(KV_OP_READ, 1, BULK_FLOW_FIRST_BYTES);
    bulk_flow_init(&flow, round_trip_ms);
    flow.cache_lease_ms = cache_lease_ms;
    assert_true(bulk_flow_admit(&flow, &read, 0));
    bulk_flow_on_reply(&flow, &read, read.bytes, round_trip_ms + BULK_FLOW_DELAY_MS);
    return bulk_flow_read_bytes_max(&flow);
}

static void cache_lease_shortens_the_queue_of_a_distant_link(void **state)
{
    (void)state;
    assert_int_equal(window_after_queuing(0, 300), BULK_FLOW_FIRST_BYTES);
    assert_int_equal(window_after_queuing(1000, 100), BULK_FLOW_FIRST_BYTES);
    assert_true(window_after_queuing(1000, 300) < BULK_FLOW_FIRST_BYTES);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_requests_for_the_same_file_follow_a_held_read),
        cmocka_unit_test(batch_of_values_shares_the_window_of_reads),
        cmocka_unit_test(dependent_changes_follow_a_held_write),
        cmocka_unit_test(write_that_waits_at_the_node_leaves_the_window),
        cmocka_unit_test(one_fast_reply_allows_the_full_read_ahead),
        cmocka_unit_test(reads_that_were_sent_together_count_as_one),
        cmocka_unit_test(slow_fast_and_distant_links_are_full_with_a_short_queue),
        cmocka_unit_test(keep_and_locks_overtake_changes_to_other_files),
        cmocka_unit_test(release_is_never_held),
        cmocka_unit_test(small_writes_exceed_the_window_by_a_fixed_amount),
        cmocka_unit_test(large_or_blocked_reply_does_not_measure_the_route),
        cmocka_unit_test(cache_lease_shortens_the_queue_of_a_distant_link),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
