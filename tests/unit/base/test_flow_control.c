/* Tests flow control with writers that outrun a modelled disk. */
#include "kvcore/engine/writer/flow_control.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <sys/param.h>

#include <cmocka.h>

enum { MIB = 1 << 20, SMALL_BYTES = 100, RUN_MS = 60000, SYNC_PERIOD_MS = 1000 };

struct disk_model {
    uint64_t bytes_per_ms;
    int64_t flush_ms;
    bool ignores_write_back;
    uint64_t window_bytes; /* that the bulk writer sends before it waits for its replies */
};

struct result {
    uint64_t logged_bytes;
    uint64_t most_unsynced_bytes;
    uint64_t most_submitted_bytes; /* that one sync had to pass to the device */
    int64_t longest_sync_ms;       /* in the second half of the run */
    unsigned delayed_small_writes, syncs;
};

static struct {
    const struct disk_model *disk;
    struct flow_control flow;
    struct result result;
    uint64_t on_device_bytes, synced_bytes, syncing_bytes, covered_bytes, in_flight_bytes;
    int64_t device_free_ms, write_back_end_ms, sync_start_ms, sync_end_ms; /* an end is 0 if the job is not running */
} model;

/* Queues all logged bytes at the device, and returns when it will have written them. */
static int64_t submit(int64_t now_ms)
{
    uint64_t bytes = model.result.logged_bytes - model.on_device_bytes;
    model.on_device_bytes = model.result.logged_bytes;
    return model.device_free_ms = MAX(model.device_free_ms, now_ms) + (int64_t)(bytes / model.disk->bytes_per_ms);
}

static uint64_t unsynced_bytes(void) { return model.result.logged_bytes - model.synced_bytes; }

static void finish_jobs(int64_t now_ms)
{
    if (model.write_back_end_ms <= now_ms)
        model.write_back_end_ms = 0;
    if (!model.sync_end_ms || model.sync_end_ms > now_ms)
        return;

    flow_control_end_sync(&model.flow, model.syncing_bytes, now_ms - model.sync_start_ms);
    model.synced_bytes += model.syncing_bytes;
    model.sync_end_ms = 0;
    model.result.syncs++;
    if (now_ms > RUN_MS / 2)
        model.result.longest_sync_ms = MAX(model.result.longest_sync_ms, now_ms - model.sync_start_ms);
}

static void start_job(int64_t now_ms)
{
    struct result *result = &model.result;
    const struct flow_input input = {unsynced_bytes(), model.sync_end_ms, model.write_back_end_ms,
                                     model.in_flight_bytes && model.covered_bytes < result->logged_bytes,
                                     flow_control_backpressure(&model.flow, unsynced_bytes())};
    enum flow_action action = flow_control_step(&model.flow, &input);
    if (action == FLOW_WRITE_BACK) {
        model.covered_bytes = result->logged_bytes;
        model.write_back_end_ms = model.disk->ignores_write_back ? now_ms : submit(now_ms);
    } else if (action == FLOW_SYNC) {
        result->most_submitted_bytes = MAX(result->most_submitted_bytes, result->logged_bytes - model.on_device_bytes);
        model.syncing_bytes = unsynced_bytes();
        model.sync_start_ms = now_ms;
        model.sync_end_ms = submit(now_ms) + model.disk->flush_ms;
    }

    bool is_throttled = flow_control_backpressure(&model.flow, unsynced_bytes()) != BACKPRESSURE_NONE;
    if (!is_throttled && model.covered_bytes == result->logged_bytes)
        model.in_flight_bytes = 0;
}

static bool write_bytes(uint64_t bytes)
{
    bool must_wait = flow_control_add(&model.flow, bytes, flow_control_backpressure(&model.flow, unsynced_bytes()));
    model.result.logged_bytes += bytes;
    model.result.most_unsynced_bytes = MAX(model.result.most_unsynced_bytes, unsynced_bytes());
    return must_wait;
}

static struct result run(const struct disk_model *disk)
{
    model = (typeof(model)){.disk = disk};
    flow_control_init(&model.flow);
    for (int64_t now_ms = 1; now_ms < RUN_MS; now_ms++) {
        finish_jobs(now_ms);
        model.flow.is_sync_due |= now_ms % SYNC_PERIOD_MS == 0;
        if (now_ms % 500 == 0)
            model.result.delayed_small_writes += write_bytes(SMALL_BYTES);
        while (model.in_flight_bytes < disk->window_bytes)
            model.in_flight_bytes += write_bytes(MIB) ? MIB : 0;
        start_job(now_ms);
    }
    return model.result;
}

static void writers_get_the_speed_of_the_disk_and_no_sync_floods_it(void **state)
{
    static const struct disk_model disks[] = {
        {50000, 2, false, MIB}, {50000, 100, false, MIB}, {50000, 2, false, 32 * MIB}, {5000, 2, false, MIB}};
    (void)state;
    for (size_t i = 0; i < sizeof disks / sizeof *disks; i++) {
        struct result result = run(&disks[i]);
        uint64_t capacity = disks[i].bytes_per_ms * RUN_MS;
        assert_in_range(result.logged_bytes, capacity * 9 / 10, capacity * 11 / 10);
        assert_in_range(result.most_submitted_bytes, 0, FLOW_BYTES_MAX);
        assert_in_range(result.syncs, RUN_MS / SYNC_PERIOD_MS / 2, UINT32_MAX);
        assert_int_equal(result.delayed_small_writes, 0);
    }
}

static void syncs_stay_short_where_a_write_back_does_nothing(void **state)
{
    (void)state;
    for (uint64_t bytes_per_ms = 5000; bytes_per_ms <= 500000; bytes_per_ms *= 10) {
        struct result result = run(&(struct disk_model){bytes_per_ms, 2, true, MIB});
        assert_in_range(result.most_unsynced_bytes, 0, FLOW_UNSYNCED_BYTES_MAX + 2 * FLOW_BYTES_MAX);
        assert_in_range(result.longest_sync_ms, 0, 1500);
        assert_true(result.logged_bytes > bytes_per_ms * RUN_MS * 9 / 10);
    }
}

static void small_writes_wait_if_they_alone_are_too_many_or_all_must_wait(void **state)
{
    struct flow_control flow;
    (void)state;
    flow_control_init(&flow);
    assert_true(flow_control_add(&flow, 10 * MIB, BACKPRESSURE_LARGE));
    assert_false(flow_control_add(&flow, SMALL_BYTES, BACKPRESSURE_LARGE));
    assert_true(flow_control_add(&flow, SMALL_BYTES, BACKPRESSURE_ALL));

    unsigned count = 0;
    while (!flow_control_add(&flow, SMALL_BYTES, BACKPRESSURE_NONE))
        count++;
    assert_in_range(count, FLOW_BYTES_MAX / SMALL_BYTES - 2, FLOW_BYTES_MAX / SMALL_BYTES);
}

static void small_writes_are_bounded_where_a_write_back_does_nothing(void **state)
{
    struct flow_control flow;
    struct flow_input input = {.is_syncing = true};
    (void)state;
    flow_control_init(&flow);
    while (!flow_control_add(&flow, SMALL_BYTES, input.pressure)) {
        input.unsynced_bytes += SMALL_BYTES;
        input.pressure = flow_control_backpressure(&flow, input.unsynced_bytes);
        assert_in_range(input.unsynced_bytes, 0, flow.unsynced_bytes_max + FLOW_BYTES_MAX + SMALL_BYTES);
        flow_control_step(&flow, &input);
    }
    assert_true(input.unsynced_bytes > flow.unsynced_bytes_max);
}

/* Its primary does not wait for it, so its write-back never catches up. */
static void replica_that_is_catching_up_still_syncs(void **state)
{
    struct flow_control flow;
    unsigned write_backs = 0;
    (void)state;
    flow_control_init(&flow);
    flow.is_sync_due = true;
    do {
        flow_control_add(&flow, 10 * MIB, BACKPRESSURE_NONE);
        assert_int_equal(flow_control_replica_backpressure(&flow, 0), BACKPRESSURE_LARGE);
        assert_true(write_backs++ < 10);
    } while (flow_control_step(&flow, &(struct flow_input){0}) == FLOW_WRITE_BACK);
    assert_false(flow.is_sync_due);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(writers_get_the_speed_of_the_disk_and_no_sync_floods_it),
        cmocka_unit_test(syncs_stay_short_where_a_write_back_does_nothing),
        cmocka_unit_test(small_writes_wait_if_they_alone_are_too_many_or_all_must_wait),
        cmocka_unit_test(small_writes_are_bounded_where_a_write_back_does_nothing),
        cmocka_unit_test(replica_that_is_catching_up_still_syncs),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
