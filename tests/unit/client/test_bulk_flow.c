/* Tests the order of a mount's requests, and its windows on a model link with an unbounded queue. */
#include "kvcore/client/bulk_flow.h"

#include "kvcore/base/id.h"

#include <setjmp.h>
#include <stdarg.h>
#include <sys/param.h>

#include <cmocka.h>

enum { PIECE = 128 << 10, LARGE = 384 << 10, MIB = 1 << 20, SHARDS = 3, FLIGHT_MAX = 4096, DURATION_MS = 30000 };

static struct bulk_link host_link;
static struct bulk_flow flows[SHARDS], *const flow = flows;

static void start(int64_t round_trip_ms)
{
    host_link = (struct bulk_link){0};
    for (size_t i = 0; i < SHARDS; i++)
        bulk_flow_init(&flows[i], &host_link, round_trip_ms);
}

static struct bulk_request describe(enum kv_op op, uint64_t id, uint64_t bytes)
{
    return bulk_flow_describe(&(struct kv_request){op, .inode = kv_ref_id(id), .value.len = bytes, .length = bytes});
}

static bool admits(enum kv_op op, uint64_t id, uint64_t bytes)
{
    struct bulk_request request = describe(op, id, bytes);
    return bulk_flow_admit(flow, &request, 0);
}

/* Sends a request, and receives its reply after that time. */
static void call(enum kv_op op, uint64_t bytes, int64_t elapsed_us)
{
    struct bulk_request request = describe(op, 1, bytes);
    assert_true(bulk_flow_admit(flow, &request, 0));
    bulk_flow_on_reply(flow, &request, bytes, elapsed_us);
}

static struct read_link read_link(void) { return bulk_flow_read_link(flow, 0); }

/* Fills a window, so that a request for inode 2 is held. */
static void fill(enum kv_op op)
{
    start(0);
    assert_true(admits(op, 1, 2 * BULK_FLOW_FIRST_BYTES));
    assert_false(bulk_flow_needs_probe(flow));
    assert_false(admits(op, 2, LARGE));
    assert_true(bulk_flow_needs_probe(flow));
}

/* --- order --- */

static void only_requests_for_the_same_file_follow_a_held_read(void **state)
{
    (void)state;
    fill(KV_OP_READ);
    assert_true(admits(KV_OP_READ, 3, 4096));
    assert_true(admits(KV_OP_WRITE, 3, LARGE));
    assert_true(admits(KV_OP_RENAME, 4, 0));
    assert_false(admits(KV_OP_UNLOCK, 2, 0));
}

static void batch_of_values_shares_the_window_of_reads(void **state)
{
    (void)state;
    fill(KV_OP_MGET);
    assert_false(admits(KV_OP_READ, 3, LARGE));
    assert_true(admits(KV_OP_MGET, 0, 0)); /* a report of uses */
    assert_true(admits(KV_OP_WRITE, 4, LARGE));
    fill(KV_OP_READ);
    assert_false(admits(KV_OP_MGET, 0, LARGE));
}

static void only_requests_for_the_same_file_follow_a_held_write(void **state)
{
    (void)state;
    const enum kv_op ops[] = {KV_OP_APPEND,  KV_OP_READ,    KV_OP_STAT,   KV_OP_RENAME,   KV_OP_UNLINK,   KV_OP_LINK,
                              KV_OP_SYMLINK, KV_OP_SETATTR, KV_OP_UNLOCK, KV_OP_SETXATTR, KV_OP_FALLOCATE};
    fill(KV_OP_WRITE);
    for (size_t i = 0; i < sizeof ops / sizeof *ops; i++) {
        assert_false(admits(ops[i], 2, 1));
        assert_true(admits(ops[i], 3, 1));
    }
    assert_true(admits(KV_OP_KEEP, 0, 0));
    assert_true(admits(KV_OP_RELEASE, 0, 0));
}

static bool admits_rename_of(uint64_t id)
{
    struct bulk_request request =
        bulk_flow_describe(&(struct kv_request){KV_OP_RENAME, .inode = kv_ref_id(7), .renamed_id = id});
    return bulk_flow_admit(flow, &request, 0);
}

static void rename_waits_for_the_write_backs_that_it_may_publish(void **state)
{
    (void)state;
    struct bulk_request mapped = bulk_flow_describe(
        &(struct kv_request){KV_OP_WRITE, .inode = kv_ref_id(3), .is_background = true, .value.len = LARGE});
    fill(KV_OP_WRITE);
    assert_false(bulk_flow_admit(flow, &mapped, 0));
    assert_true(admits(KV_OP_MKDIR, 5, 0));
    assert_true(admits_rename_of(6));
    assert_false(admits_rename_of(3));
    assert_false(admits(KV_OP_RENAME, 4, 0));

    bulk_flow_begin_pass(flow);
    assert_true(admits(KV_OP_RENAME, 4, 0));
}

static void held_request_holds_those_for_its_target(void **state)
{
    (void)state;
    struct bulk_request copy =
        bulk_flow_describe(&(struct kv_request){KV_OP_COPY, .inode = kv_ref_id(2), .target = kv_ref_id(3)});
    fill(KV_OP_WRITE);
    assert_false(bulk_flow_admit(flow, &copy, 0));
    assert_false(admits(KV_OP_STAT, 3, 0));
}

static void small_writes_exceed_the_window_by_a_fixed_amount(void **state)
{
    (void)state;
    enum { SMALL = 8 << 10 };
    uint64_t bytes = 0;
    start(0);
    for (int i = 0; i < 2048; i++)
        bytes += admits(KV_OP_WRITE, 1, SMALL) ? SMALL : 0;
    assert_int_equal(bytes, BULK_FLOW_FIRST_BYTES + (32 << 10));
}

static void small_file_overtakes_a_held_transfer(void **state)
{
    (void)state;
    fill(KV_OP_READ);
    assert_true(admits(KV_OP_READ, 3, 128 << 10));
    assert_false(admits(KV_OP_READ, 4, 128 << 10));
}

static void short_pieces_of_a_transfer_do_not_overtake(void **state)
{
    (void)state;
    start(0);
    assert_true(admits(KV_OP_READ, 1, LARGE));
    assert_true(admits(KV_OP_READ, 1, 2 * MIB));
    assert_false(admits(KV_OP_READ, 1, 64 << 10));
    assert_true(admits(KV_OP_READ, 2, 64 << 10));
}

/* --- measurements --- */

static void write_that_waits_at_the_node_leaves_the_window(void **state)
{
    (void)state;
    fill(KV_OP_WRITE);
    call(KV_OP_PING, 0, 1000000);
    bulk_flow_begin_pass(flow);
    assert_true(admits(KV_OP_WRITE, 2, LARGE));
}

static void one_fast_reply_allows_the_full_read_ahead(void **state)
{
    (void)state;
    start(100);
    assert_int_equal(read_link().window_bytes, 0);
    call(KV_OP_READ, PIECE, 102000);
    assert_int_equal(read_link().window_bytes, 2 * MIB);
}

static void reads_that_were_sent_together_count_as_one(void **state)
{
    (void)state;
    struct bulk_request first = describe(KV_OP_READ, 1, PIECE), second = first;
    start(100);
    assert_true(bulk_flow_admit(flow, &first, 0));
    assert_true(bulk_flow_admit(flow, &second, 0));
    bulk_flow_on_reply(flow, &first, PIECE, 102000);
    bulk_flow_on_reply(flow, &second, PIECE, 104000);
    assert_int_equal(read_link().read_bytes_max, 4 * MIB);
}

static void prompt_small_read_keeps_the_window(void **state)
{
    (void)state;
    start(10);
    call(KV_OP_READ, MIB, 21000);
    uint64_t bytes = read_link().window_bytes;
    call(KV_OP_READ, BULK_FLOW_REQUEST_BYTES_MIN, 12000);
    assert_int_equal(read_link().window_bytes, bytes);
}

static void large_or_blocked_reply_does_not_measure_the_route(void **state)
{
    (void)state;
    const enum kv_op ops[] = {KV_OP_MGET, KV_OP_READDIR, KV_OP_LOCK, KV_OP_PING};
    for (size_t i = 0; i < sizeof ops / sizeof *ops; i++) {
        start(10);
        call(ops[i], 0, 800000);
        assert_int_equal(flow->round_trip_us > 11000, ops[i] == KV_OP_PING);
    }
}

static void round_trip_follows_a_longer_route_but_no_jitter(void **state)
{
    (void)state;
    start(3);
    call(KV_OP_STAT, 0, 50);
    for (int i = 0; i < 100; i++)
        call(KV_OP_STAT, 0, 1000);
    assert_int_equal(flow->round_trip_us, 50);

    call(KV_OP_STAT, 0, 20000);
    assert_in_range(flow->round_trip_us, 50, 60);
    for (int i = 0; i < 100; i++)
        call(KV_OP_STAT, 0, 20000);
    assert_in_range(flow->round_trip_us, 18000, 20000);
}

static uint64_t window_after_queuing(int64_t cache_lease_ms, int64_t round_trip_ms)
{
    start(round_trip_ms);
    flow->cache_lease_ms = cache_lease_ms;
    call(KV_OP_READ, MIB, (round_trip_ms + 200) * 1000);
    return read_link().flight_bytes_max;
}

static void cache_lease_shortens_the_queue_of_a_distant_link(void **state)
{
    (void)state;
    assert_int_equal(window_after_queuing(1000, 100), window_after_queuing(0, 100));
    assert_true(window_after_queuing(1000, 300) < window_after_queuing(0, 300));
}

/* --- sharing --- */

static void call_beside_data_shares_the_link_of_all_shards_for_a_while(void **state)
{
    (void)state;
    struct bulk_request mkdir = describe(KV_OP_MKDIR, 3, 0);
    start(0);
    assert_true(admits(KV_OP_MKDIR, 3, 0));
    assert_true(admits(KV_OP_WRITE, 2, MIB));
    assert_true(admits(KV_OP_WRITE, 2, 1));
    assert_true(admits(KV_OP_PING, 0, 0));
    assert_true(admits(KV_OP_STATFS, ROOT_ID, 0));
    assert_int_equal(read_link().part_bytes, 0);

    assert_true(bulk_flow_admit(&flows[1], &mkdir, 0));
    assert_true(read_link().part_bytes > 0);
    assert_int_equal(bulk_flow_read_link(flow, BULK_FLOW_SHARED_MS * 1000).part_bytes, 0);

    bulk_flow_close(flow);
    assert_int_equal(host_link.flight_bytes, 0);
}

static void long_write_to_a_small_file_is_split(void **state)
{
    (void)state;
    struct bulk_request whole = describe(KV_OP_WRITE, 1, PIECE), longer = describe(KV_OP_WRITE, 2, 2 * PIECE);
    start(0);
    host_link.shared_until_us = 1;
    assert_int_equal(bulk_flow_admit_part(flow, &whole, 0), 0);
    assert_true(bulk_flow_admit_part(flow, &longer, 0) > 0);
}

static void parts_start_again_after_another_write_or_connection(void **state)
{
    (void)state;
    struct bulk_request first = describe(KV_OP_WRITE, 1, MIB), second = describe(KV_OP_APPEND, 2, MIB);
    start(0);
    assert_int_equal(bulk_flow_admit_part(flow, &first, 0), 0);
    host_link.shared_until_us = 1;
    uint64_t bytes = bulk_flow_admit_part(flow, &first, 0);
    assert_int_equal(bulk_flow_admit_part(flow, &first, 0), bytes);
    assert_int_equal(first.part_bytes, 2 * bytes);

    assert_int_equal(bulk_flow_admit_part(flow, &second, 0), bytes);
    assert_int_equal(bulk_flow_admit_part(flow, &first, 0), bytes);
    assert_int_equal(first.part_bytes, bytes);

    start(0);
    assert_false(bulk_flow_on_part_reply(flow, 0));
    assert_true(bulk_flow_admit(flow, &first, 0));
    assert_int_equal(first.part_bytes, 0);
}

/* --- a model link --- */

struct scenario {
    enum kv_op op;
    uint64_t request_bytes;
    int64_t bytes_per_ms, round_trip_ms;
    size_t shards; /* each has an endless transfer */
    bool has_calls;
};

struct sent_message {
    struct bulk_flow *flow;
    struct bulk_request request;
    bool is_part;
    uint64_t bytes;
    int64_t reply_us;
};

static struct model {
    struct scenario scenario;
    struct sent_message sent[FLIGHT_MAX];
    size_t head, tail;
    struct bulk_request next[SHARDS];
    int64_t now_us, link_free_us;
    int64_t queue_us_max, call_us;
    uint64_t bytes, calls;
} model;

static void transmit(struct bulk_flow *sender, const struct bulk_request *request, bool is_part, uint64_t bytes)
{
    assert_true(model.tail - model.head < FLIGHT_MAX);
    model.link_free_us = MAX(model.link_free_us, model.now_us) + (int64_t)bytes * 1000 / model.scenario.bytes_per_ms;
    model.queue_us_max = MAX(model.queue_us_max, model.link_free_us - model.now_us);
    model.sent[model.tail++ % FLIGHT_MAX] = (struct sent_message){
        sender, *request, is_part, bytes, model.link_free_us + model.scenario.round_trip_ms * 1000};
}

static void send_data(size_t shard)
{
    struct bulk_request *request = &model.next[shard];
    bulk_flow_begin_pass(&flows[shard]);
    for (;; *request = (struct bulk_request){0}) {
        if (!request->bytes)
            *request = describe(model.scenario.op, 1, model.scenario.request_bytes);
        for (uint64_t bytes; (bytes = bulk_flow_admit_part(&flows[shard], request, model.now_us));)
            transmit(&flows[shard], request, true, bytes);
        if (!bulk_flow_admit(&flows[shard], request, model.now_us))
            return;
        transmit(&flows[shard], request, false, request->bytes - request->part_bytes);
    }
}

static void send_call(void)
{
    struct bulk_request request = describe(KV_OP_RENAME, 2, 0);
    assert_true(bulk_flow_admit(flow, &request, model.now_us));
    transmit(flow, &request, false, 0);
}

/* Returns the percentage of the link's rate that the transfers have got. */
static uint64_t run_model(struct scenario scenario)
{
    model = (struct model){.scenario = scenario};
    start(scenario.round_trip_ms);
    for (size_t shard = 0; shard < scenario.shards; shard++) {
        flows[shard].round_trip_us = scenario.round_trip_ms * 1000; /* as after a query on the idle link */
        send_data(shard);
    }
    if (scenario.has_calls)
        send_call();

    while (model.now_us < DURATION_MS * 1000) {
        const struct sent_message message = model.sent[model.head++ % FLIGHT_MAX];
        model.now_us = message.reply_us;
        model.bytes += message.bytes;
        if (message.is_part)
            assert_true(bulk_flow_on_part_reply(message.flow, model.now_us));
        else
            bulk_flow_on_reply(message.flow, &message.request, message.bytes, model.now_us);

        send_data((size_t)(message.flow - flows));
        if (!message.bytes) {
            model.call_us = model.now_us / (int64_t)++model.calls;
            send_call();
        }
    }
    return model.bytes * 100 / (uint64_t)(scenario.bytes_per_ms * model.now_us / 1000);
}

static void slow_fast_and_distant_links_are_full_with_a_short_queue(void **state)
{
    (void)state;
    const int64_t bandwidths[] = {1250, 2500, 12500, 100000}, round_trips[] = {0, 20, 100, 300};
    for (size_t i = 0; i < sizeof bandwidths / sizeof *bandwidths; i++)
        for (size_t j = 0; j < sizeof round_trips / sizeof *round_trips; j++)
            for (int k = 0; k < 4; k++) {
                const struct scenario scenario = {
                    k % 2 ? KV_OP_READ : KV_OP_WRITE, PIECE, bandwidths[i], round_trips[j], 1, k / 2};
                assert_in_range(run_model(scenario), 90, 100);
                assert_in_range(model.queue_us_max / 1000, 0, 600);
            }
}

static void call_beside_large_writes_takes_a_few_round_trips(void **state)
{
    (void)state;
    for (size_t shards = 1; shards <= SHARDS; shards++) {
        assert_in_range(run_model((struct scenario){KV_OP_WRITE, MIB, 50000, 2, shards, true}), 98, 100);
        assert_in_range(model.call_us, 2000, shards == 1 ? 8000 : 12000);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_requests_for_the_same_file_follow_a_held_read),
        cmocka_unit_test(batch_of_values_shares_the_window_of_reads),
        cmocka_unit_test(only_requests_for_the_same_file_follow_a_held_write),
        cmocka_unit_test(held_request_holds_those_for_its_target),
        cmocka_unit_test(rename_waits_for_the_write_backs_that_it_may_publish),
        cmocka_unit_test(small_writes_exceed_the_window_by_a_fixed_amount),
        cmocka_unit_test(small_file_overtakes_a_held_transfer),
        cmocka_unit_test(short_pieces_of_a_transfer_do_not_overtake),
        cmocka_unit_test(write_that_waits_at_the_node_leaves_the_window),
        cmocka_unit_test(one_fast_reply_allows_the_full_read_ahead),
        cmocka_unit_test(reads_that_were_sent_together_count_as_one),
        cmocka_unit_test(prompt_small_read_keeps_the_window),
        cmocka_unit_test(large_or_blocked_reply_does_not_measure_the_route),
        cmocka_unit_test(round_trip_follows_a_longer_route_but_no_jitter),
        cmocka_unit_test(cache_lease_shortens_the_queue_of_a_distant_link),
        cmocka_unit_test(call_beside_data_shares_the_link_of_all_shards_for_a_while),
        cmocka_unit_test(long_write_to_a_small_file_is_split),
        cmocka_unit_test(parts_start_again_after_another_write_or_connection),
        cmocka_unit_test(slow_fast_and_distant_links_are_full_with_a_short_queue),
        cmocka_unit_test(call_beside_large_writes_takes_a_few_round_trips),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
