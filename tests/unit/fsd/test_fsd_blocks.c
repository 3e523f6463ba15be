/* Tests the blocks of the mount's cache against a plain copy of one file, and the time until a file is quiet. */
#include "fsd/cache/block_prefetcher.h"
#include "fsd/cache/quiet_time.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/notifications.h"
#include "tests/support/rng.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <sys/param.h>

#include <cmocka.h>

enum { BLOCK = META_CACHE_BLOCK_BYTES, FILE_BYTES = 100 * BLOCK, PAGE = 4096, ID = 7 };

static struct meta_cache cache;
static struct block_prefetcher prefetcher;
static struct kv_attr attr;
static struct read_link short_link;
static char contents[FILE_BYTES];
static struct kv_request last_read; /* as sent to the server */

static void lease_file(void)
{
    struct meta_cache_request sent =
        meta_cache_on_request(&cache, &(struct kv_request){KV_OP_STAT, .inode = kv_ref_id(attr.id)});
    meta_cache_on_reply(&cache, &sent, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr = attr});
}

static void recall_and_lease(void)
{
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = ID, .kind = KV_INVAL_DATA});
    lease_file();
}

static int setup(void **state)
{
    (void)state;
    attr = (struct kv_attr){.id = ID, .mode = S_IFREG, .nlink = 1, .size = FILE_BYTES, .leased = true};
    short_link = (struct read_link){.read_bytes_max = UINT64_MAX};
    meta_cache_init(&cache, 1, clock_system());
    block_prefetcher_init(&prefetcher, &cache, NULL);
    cache.values.bytes_max = 64 << 20;
    meta_cache_set_enabled(&cache, true);
    lease_file();
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    block_prefetcher_close(&prefetcher);
    meta_cache_close(&cache);
    return cache.values.bytes != 0;
}

static struct bytes range_of(uint64_t offset, uint64_t length)
{
    offset = MIN(offset, attr.size);
    return bytes_make(contents + offset, MIN(length, attr.size - offset));
}

/* Returns whether the read was a hit, whose data it checks. A miss fills the cache. */
static bool read_file(uint64_t offset, uint64_t length, enum kv_option options)
{
    struct kv_request read = {KV_OP_READ, options, .inode = kv_ref_id(attr.id), .offset = offset, .length = length};
    struct kv_reply reply;
    const struct read_plan plan = block_prefetcher_begin_read(&prefetcher, &read, true, &short_link, 0);
    bool is_hit =
        meta_cache_serve_direct(&cache, &read, 0, block_prefetcher_extended_bytes(&prefetcher, &plan), &reply);
    block_prefetcher_end_read(&prefetcher, &plan, is_hit ? NULL : &read);
    if (!is_hit) {
        assert_true(read.offset <= offset && read.offset + read.length >= offset + length);
        struct meta_cache_request sent = meta_cache_on_request(&cache, &read);
        meta_cache_fill_blocks(&cache, attr.id, &sent, range_of(read.offset, read.length));
        last_read = read;
        return false;
    }
    size_t len = 0;
    for (size_t i = 0; i < reply.count; len += reply.pieces[i++].len)
        assert_true(bytes_equal(reply.pieces[i], range_of(offset + len, reply.pieces[i].len)));
    assert_int_equal(len, range_of(offset, length).len);
    return true;
}

static void resize(uint64_t size)
{
    if (size > attr.size)
        memset(contents + attr.size, 0, size - attr.size);
    attr.size = size;
    attr.version++;
}

static struct meta_cache_request begin_write(uint64_t offset, size_t len)
{
    enum kv_op op = offset == attr.size ? KV_OP_APPEND : KV_OP_WRITE;
    resize(MAX(attr.size, offset + len));
    struct bytes value = bytes_make(memset(contents + offset, (char)attr.version, len), len);
    return meta_cache_on_request(&cache,
                                 &(struct kv_request){op, .inode = kv_ref_id(ID), .offset = offset, .value = value});
}

static void end_write(struct meta_cache_request sent)
{
    meta_cache_on_reply(&cache, &sent,
                        &(struct kv_reply){.has_post_op = true, .post_op_attrs = &attr, .post_op_count = 1});
}

static void truncate_file(uint64_t size)
{
    resize(size);
    end_write(meta_cache_on_request(
        &cache, &(struct kv_request){KV_OP_SETATTR, KV_OPT_SIZE, .inode = kv_ref_id(ID), .size = size}));
}

static void hits_equal_the_file_after_random_changes(void **state)
{
    (void)state;
    enum { STEPS = 10000, SPAN = 5 * BLOCK };
    struct rng rng = rng_start(__func__);
    truncate_file(0);
    for (int step = 0; step < STEPS; step++) {
        uint64_t offset = rng_below(&rng, 4) ? rng_below(&rng, SPAN) : MIN(attr.size, SPAN);
        uint64_t len = 1 + rng_below(&rng, rng_below(&rng, 2) ? PAGE : 2 * BLOCK), action = rng_below(&rng, 20);
        if (action == 0) {
            truncate_file(offset * rng_below(&rng, 2));
            cache.values.bytes_max = rng_below(&rng, 4 * (uint64_t)SPAN);
            if (cache.values.bytes > cache.values.bytes_max) /* a mount never changes its limit */
                recall_and_lease();
        } else if (action < 3) {
            struct meta_cache_request first = begin_write(offset, len);
            end_write(begin_write(rng_below(&rng, SPAN), len));
            assert_false(read_file(offset, len, 0));
            end_write(first);
        } else if (action < 8) {
            end_write(begin_write(offset, len));
        } else {
            read_file(offset, len, 0);
        }
        assert_in_range(cache.values.bytes, 0, cache.values.bytes_max);
    }
    assert_true(cache.values.hits > STEPS / 10);
}

static void sequential_reads_fetch_ahead(void **state)
{
    (void)state;
    for (uint64_t offset = 0; offset <= FILE_BYTES; offset += PAGE)
        read_file(offset, PAGE, 0);
    enum { SMALLER_WINDOWS = 4 }; /* of 1, 2, 6 and 18 blocks */
    assert_int_equal(cache.values.misses,
                     SMALLER_WINDOWS + howmany(FILE_BYTES / BLOCK - 27, READ_STREAMS_EXTENDED_BLOCKS));
    assert_true(read_file(1, 1 << 20, 0));
}

static void interleaved_streams_fetch_little_more_than_they_read(void **state)
{
    (void)state;
    enum { STREAMS = 40, READ_BYTES = 16 * BLOCK };
    uint64_t fetched = 0;
    cache.values.bytes_max = 8 << 20;
    for (attr.id = ID; attr.id < ID + STREAMS; attr.id++)
        lease_file();
    for (uint64_t offset = 0; offset < READ_BYTES; offset += PAGE) {
        for (attr.id = ID; attr.id < ID + STREAMS; attr.id++)
            fetched += read_file(offset, PAGE, 0) ? 0 : last_read.length;
        assert_in_range(fetched, 0, 3 * STREAMS * READ_BYTES);
    }
}

static void random_read_fetches_its_block_only_if_the_file_fits(void **state)
{
    (void)state;
    read_file(9 * BLOCK + PAGE, PAGE, 0);
    assert_int_equal(last_read.length, BLOCK);
    cache.values.bytes_max = FILE_BYTES - 1;
    read_file(20 * BLOCK + PAGE, PAGE, 0);
    assert_int_equal(last_read.length, PAGE);
}

static void read_that_overlaps_a_change_is_not_cached(void **state)
{
    (void)state;
    const struct kv_request read = {KV_OP_READ, .inode = kv_ref_id(ID), .length = BLOCK};
    struct meta_cache_request sent = meta_cache_on_request(&cache, &read);
    recall_and_lease();
    meta_cache_fill_blocks(&cache, ID, &sent, range_of(0, BLOCK));
    assert_int_equal(cache.values.bytes, 0);
    sent = meta_cache_on_request(&cache, &read);
    end_write(begin_write(0, 1));
    meta_cache_fill_blocks(&cache, ID, &sent, range_of(0, BLOCK));
    assert_int_equal(cache.values.bytes, 0);
}

static void only_a_repeated_read_is_served_under_a_lock(void **state)
{
    (void)state;
    truncate_file(0);
    end_write(begin_write(0, PAGE));
    assert_false(read_file(0, PAGE, KV_OPT_LOCKED));
    assert_true(read_file(0, PAGE, KV_OPT_LOCKED));
    recall_and_lease();
    assert_false(read_file(0, PAGE, KV_OPT_LOCKED));
}

static void first_hit_is_reported_as_a_use(void **state)
{
    (void)state;
    struct kv_request report;
    truncate_file(0);
    end_write(begin_write(0, PAGE));
    assert_true(read_file(0, PAGE, 0));
    assert_true(meta_cache_next_report(&cache, &report));
    assert_true(read_file(0, PAGE, 0));
    assert_false(meta_cache_next_report(&cache, &report));
}

static void some_reads_of_a_rewritten_file_are_reported(void **state)
{
    (void)state;
    struct kv_request report;
    unsigned reports = 0;
    for (unsigned i = 0; i < 2 * META_CACHE_REWRITES_PER_REPORT; i++) {
        cache.values.used[cache.values.used_count++] = ID;
        meta_cache_cancel_report(&cache, &(struct kv_invalidation){.id = ID, .kind = KV_INVAL_DATA});
        reports += meta_cache_next_report(&cache, &report);
    }
    assert_int_equal(reports, 2);
}

static void quiet_time_follows_from_the_timestamps(void **state)
{
    (void)state;
    static const struct {
        uint64_t size;
        int64_t btime_s, mtime_s, ctime_s, now_s, left_s;
    } cases[] = {
        {0, 100, 100, 100, 100, 2},  /* just created */
        {1, 100, 100, 100, 100, 0},  /* created with its value */
        {1, 100, 101, 101, 102, 1},  /* just written */
        {1, 100, 101, 102, 102, 0},  /* and then renamed */
        {1, 100, 130, 131, 140, 20}, /* written for longer */
        {1, 100, 900, 900, 910, 50}, /* the maximum */
        {1, 100, 900, 900, 960, 0},  /* has passed */
        {1, 100, 130, 130, 0, 30},   /* the store's time is unknown */
        {1, 100, 1, 900, 900, 0},    /* an old mtime was set */
        {1, 100, 999, 101, 103, 0},  /* a future mtime was set */
    };
    const int64_t second_ns = 1000000000;
    for (size_t i = 0; i < sizeof cases / sizeof *cases; i++) {
        const struct kv_attr file = {.size = cases[i].size,
                                     .btime_ns = cases[i].btime_s * second_ns,
                                     .mtime_ns = cases[i].mtime_s * second_ns,
                                     .ctime_ns = cases[i].ctime_s * second_ns};
        assert_int_equal(quiet_time_left_ms(&file, cases[i].now_s * 1000), cases[i].left_s * 1000);
    }
}

/* Caches the first block, and then changes only the attributes, as another host would. */
static void read_and_recall_attr(void)
{
    attr.version++;
    attr.data_version = 0;
    recall_and_lease();
    assert_false(read_file(0, PAGE, 0));
    attr.data_version = attr.version++;
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = ID, .kind = KV_INVAL_ATTR});
}

static void blocks_return_with_a_lease_on_the_same_data(void **state)
{
    (void)state;
    read_and_recall_attr();
    assert_false(read_file(0, PAGE, 0));
    lease_file();
    assert_true(read_file(0, PAGE, 0));
}

static void retained_blocks_end_with_any_write_or_a_reconnect(void **state)
{
    (void)state;
    read_and_recall_attr();
    attr.data_version = attr.version++;
    lease_file();
    assert_int_equal(cache.values.bytes, 0);
    read_and_recall_attr();
    struct meta_cache_request write = begin_write(0, PAGE);
    assert_int_equal(cache.values.bytes, 0);
    end_write(write);
    read_and_recall_attr();
    meta_cache_set_enabled(&cache, true);
    assert_int_equal(cache.values.bytes, 0);
}

/* The write fails, so the next lease has the data version from before it. */
static void blocks_with_a_write_in_flight_are_not_retained(void **state)
{
    (void)state;
    const struct kv_request write = {KV_OP_WRITE, .inode = kv_ref_id(ID), .value = bytes_of("never stored")};
    read_and_recall_attr();
    lease_file();
    assert_true(read_file(0, PAGE, 0));
    struct meta_cache_request sent = meta_cache_on_request(&cache, &write);
    attr.version++;
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = ID, .kind = KV_INVAL_ATTR});
    assert_int_equal(cache.values.bytes, 0);
    meta_cache_on_reply(&cache, &sent, &(struct kv_reply){.error = -ENOSPC});
    lease_file();
    assert_false(read_file(0, PAGE, 0));
}

static void slow_link_limits_read_ahead_but_not_the_read(void **state)
{
    (void)state;
    short_link.read_bytes_max = 2 * BLOCK;
    assert_false(read_file(0, BLOCK, 0));
    assert_int_equal(last_read.length, 2 * BLOCK);
    assert_false(read_file(2 * BLOCK, 5 * BLOCK, 0));
    assert_int_equal(last_read.length, 5 * BLOCK);
    short_link.read_bytes_max = 5 * BLOCK;
    assert_false(read_file(7 * BLOCK, 2 * BLOCK, 0));
    assert_int_equal(last_read.length, 4 * BLOCK);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(hits_equal_the_file_after_random_changes, setup, teardown),
        cmocka_unit_test_setup_teardown(sequential_reads_fetch_ahead, setup, teardown),
        cmocka_unit_test_setup_teardown(interleaved_streams_fetch_little_more_than_they_read, setup, teardown),
        cmocka_unit_test_setup_teardown(random_read_fetches_its_block_only_if_the_file_fits, setup, teardown),
        cmocka_unit_test_setup_teardown(read_that_overlaps_a_change_is_not_cached, setup, teardown),
        cmocka_unit_test_setup_teardown(only_a_repeated_read_is_served_under_a_lock, setup, teardown),
        cmocka_unit_test_setup_teardown(first_hit_is_reported_as_a_use, setup, teardown),
        cmocka_unit_test_setup_teardown(some_reads_of_a_rewritten_file_are_reported, setup, teardown),
        cmocka_unit_test(quiet_time_follows_from_the_timestamps),
        cmocka_unit_test_setup_teardown(blocks_return_with_a_lease_on_the_same_data, setup, teardown),
        cmocka_unit_test_setup_teardown(retained_blocks_end_with_any_write_or_a_reconnect, setup, teardown),
        cmocka_unit_test_setup_teardown(blocks_with_a_write_in_flight_are_not_retained, setup, teardown),
        cmocka_unit_test_setup_teardown(slow_link_limits_read_ahead_but_not_the_read, setup, teardown),
    };
    return cmocka_run_group_tests_name("fsd_blocks", tests, NULL, NULL);
}
