/* Tests the read-ahead within a file. Programs read through the mount's cache, and all requests in flight get their
 * replies together, which counts as one round trip. Blocks are small, and sizes are given in blocks. */
#include "fsd/cache/block_prefetcher.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/notifications.h"
#include "tests/support/rng.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <sys/param.h>

#include <cmocka.h>

enum { BLOCK = 64, MIB = 16 /* blocks */, FILE_BLOCKS = 256 * MIB, FILES = 8, READERS_MAX = 16, SENT_MAX = 1024 };

struct reader {
    struct read_waiter waiter; /* must be first */
    uint64_t id, at, end, length;
    enum kv_option options;
    bool is_direct;
    bool is_blocked;
    int piece_error;
    struct kv_call call;
    struct meta_cache_request sent;
};

struct sent_read {
    struct kv_call *call;
    uint64_t offset, length;
    int error;
};

static struct fixture {
    struct meta_cache cache;
    struct block_prefetcher prefetcher;
    struct backend backend;
    struct read_link link;
    uint64_t file_blocks;
    struct reader readers[READERS_MAX];
    size_t reader_count;
    struct sent_read sent[SENT_MAX];
    size_t sent_count;
    uint64_t trips, requests, misses, fetched_blocks, flight_blocks_max, cached_blocks_max;
} f;

static const struct kv_reply *submit(struct backend *backend, const struct kv_request *request, struct kv_call *call)
{
    (void)backend;
    assert_true(f.sent_count < SENT_MAX);
    uint64_t length = MIN(request->length, f.file_blocks * BLOCK - request->offset);
    f.sent[f.sent_count++] = (struct sent_read){call, request->offset, length, 0};
    f.requests++;
    f.fetched_blocks += howmany(length, BLOCK);
    return NULL;
}

static void cancel(struct backend *backend, struct kv_call *call, int code)
{
    (void)backend;
    for (size_t i = 0; i < f.sent_count; i++)
        if (f.sent[i].call == call)
            f.sent[i].error = code;
}

static void lease_file(uint64_t id)
{
    const struct kv_attr attr = {.id = id, .mode = S_IFREG, .nlink = 1, .size = f.file_blocks * BLOCK, .leased = true};
    struct meta_cache_request sent =
        meta_cache_on_request(&f.cache, &(struct kv_request){KV_OP_STAT, .inode = kv_ref_id(id)});
    meta_cache_on_reply(&f.cache, &sent, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr = attr});
}

static int setup(void **state)
{
    (void)state;
    static const struct backend_ops ops = {.submit = submit, .cancel = cancel};
    f = (struct fixture){.backend.ops = &ops, .file_blocks = FILE_BLOCKS};
    f.link = (struct read_link){&f, 20000, UINT32_MAX, UINT32_MAX, UINT32_MAX, 0, 0};
    meta_cache_init(&f.cache, 1, clock_system());
    f.cache.values.block_bytes = BLOCK;
    f.cache.values.bytes_max = 64 * MIB * BLOCK;
    meta_cache_set_enabled(&f.cache, true);
    block_prefetcher_init(&f.prefetcher, &f.cache, &f.backend);
    for (uint64_t id = 1; id <= FILES; id++)
        lease_file(id);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    block_prefetcher_close(&f.prefetcher);
    meta_cache_close(&f.cache);
    return 0;
}

/* --- the programs, with the steps of submit.c --- */

static void finish_read(struct reader *reader)
{
    reader->is_blocked = false;
    reader->at += reader->length;
}

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    struct reader *reader = f.readers;
    while (&reader->call != call)
        reader++;
    if (reader->is_direct)
        meta_cache_fill_blocks(&f.cache, reader->id, &reader->sent, kv_reply_bytes(reply));
    finish_read(reader);
}

static void start_read(struct reader *reader, bool may_wait)
{
    struct kv_request read = {KV_OP_READ, reader->options, .inode = kv_ref_id(reader->id), .offset = reader->at,
                              .length = reader->length};
    struct read_plan plan = {0};
    struct kv_reply reply;
    bool is_sent = false;
    reader->is_blocked = true;
    if (may_wait)
        plan = block_prefetcher_begin_read(&f.prefetcher, &read, reader->is_direct, &f.link, 0);
    if (!block_prefetcher_await(&f.prefetcher, &plan, &reader->waiter)) {
        uint64_t bytes = block_prefetcher_extended_bytes(&f.prefetcher, &plan);
        is_sent = !(reader->is_direct ? meta_cache_serve_direct(&f.cache, &read, 0, bytes, &reply)
                                      : meta_cache_serve(&f.cache, &read, 0, &reply));
        if (!is_sent)
            finish_read(reader);
    }
    if (is_sent) {
        f.misses++;
        reader->sent = meta_cache_on_request(&f.cache, &read);
        submit(NULL, &read, &reader->call);
    }
    block_prefetcher_end_read(&f.prefetcher, &plan, is_sent ? &read : NULL);
}

static void on_piece(struct read_waiter *waiter, int error)
{
    ((struct reader *)waiter)->piece_error = error;
    start_read((struct reader *)waiter, false);
}

static struct reader *add_reader(uint64_t id, uint64_t start, uint64_t blocks, uint64_t read_blocks, bool is_direct)
{
    struct reader *reader = &f.readers[f.reader_count++];
    *reader = (struct reader){{.on_piece = on_piece},
                              id,
                              start * BLOCK,
                              (start + blocks) * BLOCK,
                              read_blocks * BLOCK,
                              .is_direct = is_direct,
                              .call.on_reply = on_reply};
    return reader;
}

/* The readers take turns, until all wait or have finished. */
static void run_readers(void)
{
    for (bool has_read = true; has_read;) {
        has_read = false;
        for (struct reader *reader = f.readers; reader < f.readers + f.reader_count; reader++) {
            if (reader->is_blocked || reader->at >= reader->end)
                continue;
            start_read(reader, true);
            has_read = true;
        }
    }
}

static void deliver_replies(void)
{
    static const char zeros[64 * MIB * BLOCK];
    size_t count = f.sent_count;
    uint64_t blocks = 0;
    for (size_t i = 0; i < count; i++) {
        const struct bytes data = bytes_make(zeros, f.sent[i].length);
        blocks += data.len / BLOCK;
        f.sent[i].call->on_reply(f.sent[i].call,
                                 &(struct kv_reply){.error = f.sent[i].error, .pieces = &data, .count = 1});
    }
    memmove(f.sent, f.sent + count, (f.sent_count -= count) * sizeof *f.sent);
    f.trips++;
    f.flight_blocks_max = MAX(f.flight_blocks_max, blocks);
    f.cached_blocks_max = MAX(f.cached_blocks_max, f.cache.values.bytes / BLOCK);
}

static void run(void)
{
    for (run_readers(); f.sent_count; run_readers())
        deliver_replies();
    for (; f.reader_count; f.reader_count--)
        assert_true(f.readers[f.reader_count - 1].at >= f.readers[f.reader_count - 1].end);
}

static void restart(void)
{
    teardown(NULL);
    setup(NULL);
}

/* --- tests --- */

static void download_takes_few_round_trips_and_fetches_each_block_once(void **state)
{
    (void)state;
    static const struct {
        uint64_t mib, trips;
    } sizes[] = {{1, 1}, {10, 3}, {64, 6}};
    for (size_t i = 0; i < sizeof sizes / sizeof *sizes; i++) {
        for (uint64_t blocks = 2; blocks <= MIB; blocks *= 2) {
            for (int is_direct = 0; is_direct < 2; is_direct++) {
                restart();
                f.file_blocks = sizes[i].mib * MIB;
                lease_file(1);
                add_reader(1, 0, f.file_blocks, blocks, is_direct);
                run();
                assert_in_range(f.trips, 1, sizes[i].trips);
                assert_int_equal(f.fetched_blocks, f.file_blocks);
            }
        }
    }
}

static void unaligned_reads_fetch_little_twice(void **state)
{
    (void)state;
    for (uint64_t length = 10; length < MIB * BLOCK; length *= 3) {
        restart();
        add_reader(1, 0, FILE_BLOCKS, 0, true)->length = length;
        run();
        assert_in_range(f.trips, 1, 20);
        assert_in_range(f.fetched_blocks, FILE_BLOCKS, FILE_BLOCKS + MIB);
    }
}

/* The kernel may turn one random read into sequential READs of 2 MiB in total. */
static void random_reads_fetch_nothing_ahead(void **state)
{
    (void)state;
    for (uint64_t i = 1; i <= 5; i++) {
        add_reader(1, i * 40 * MIB, 2 * MIB, i % 2 ? 2 : MIB, false);
        add_reader(2, i * 40 * MIB, i, i, true);
        run();
    }
    add_reader(3, 0, 1, 1, false);
    run();
    assert_int_equal(f.fetched_blocks, 10 * MIB + 15 + 1);
}

static void sparse_reads_do_not_enlarge_the_window(void **state)
{
    (void)state;
    add_reader(1, 0, 2, 2, true);
    run();
    for (uint64_t block = 8; block < 64 * MIB; block += 8) {
        add_reader(1, block, 1, 1, true);
        run();
    }
    assert_in_range(f.fetched_blocks, 8 * MIB, 10 * MIB);
}

static void long_read_from_the_middle_becomes_a_stream(void **state)
{
    (void)state;
    add_reader(1, 100 * MIB, 64 * MIB, MIB, false);
    run();
    assert_in_range(f.trips, 1, 10);
}

static void short_links_and_locked_reads_get_no_pieces(void **state)
{
    (void)state;
    add_reader(1, 0, 8 * MIB, 2, false)->options = KV_OPT_LOCKED;
    add_reader(2, 0, 8 * MIB, 2, true)->options = KV_OPT_LOCKED;
    run();
    f.link.round_trip_us = 0;
    add_reader(3, 0, 8 * MIB, 2, false);
    add_reader(4, 0, 8 * MIB, 2, true);
    run();
    assert_int_equal(f.requests, f.misses);
}

/* The first stream takes the whole window before the others have requests in flight. They still get their part. */
static void streams_share_the_link(void **state)
{
    (void)state;
    f.link.window_bytes = 8 * MIB * BLOCK;
    for (uint64_t id = 1; id <= 4; id++)
        add_reader(id, 0, 32 * MIB, 2, false);
    run();
    assert_in_range(f.flight_blocks_max, 8 * MIB, 12 * MIB);
    assert_in_range(f.trips, 1, 20);
}

static void shared_link_gets_short_requests_and_each_block_once(void **state)
{
    (void)state;
    for (int i = 0; i < 4; i++) {
        restart();
        f.link.part_bytes = BLOCK;
        f.link.window_bytes = i / 2 ? 4 * MIB * BLOCK : 0;
        add_reader(1, 0, FILE_BLOCKS, MIB, i % 2);
        run();
        assert_int_equal(f.misses, 1); /* the first read */
        assert_int_equal(f.requests, 1 + FILE_BLOCKS - MIB);
        assert_int_equal(f.fetched_blocks, FILE_BLOCKS);
    }
}

static void read_stays_whole_if_the_cache_cannot_hold_it(void **state)
{
    (void)state;
    f.link.part_bytes = BLOCK;
    f.cache.values.bytes_max = MIB * BLOCK;
    add_reader(1, 0, 8 * MIB, MIB, false);
    run();
    assert_int_equal(f.requests, 8);
}

static void narrow_link_gets_no_pieces(void **state)
{
    (void)state;
    f.link.window_bytes = BLOCK;
    add_reader(1, 0, 8 * MIB, 2, false);
    run();
    assert_int_equal(f.flight_blocks_max, 2);
}

static void small_cache_loses_little_before_it_is_read(void **state)
{
    (void)state;
    for (uint64_t cache_blocks = 0; cache_blocks <= 16 * MIB; cache_blocks = cache_blocks * 4 + 1) {
        restart();
        f.cache.values.bytes_max = cache_blocks * BLOCK;
        for (uint64_t id = 1; id <= FILES; id++)
            add_reader(id, 0, FILE_BLOCKS, 2, id % 2);
        run();
        assert_in_range(f.fetched_blocks, FILES * FILE_BLOCKS, FILES * FILE_BLOCKS * 103 / 100);
    }
}

static void two_readers_of_one_file_fetch_it_once(void **state)
{
    (void)state;
    add_reader(1, 0, FILE_BLOCKS, 2, true);
    add_reader(1, 0, FILE_BLOCKS, 4, true);
    run();
    assert_in_range(f.fetched_blocks, FILE_BLOCKS, FILE_BLOCKS + MIB);
}

static void download_leaves_other_files_in_the_cache(void **state)
{
    (void)state;
    for (int is_direct = 0; is_direct < 2; is_direct++) {
        restart();
        f.file_blocks = 24 * MIB;
        lease_file(1);
        add_reader(1, 0, 24 * MIB, 2, true);
        run();
        f.file_blocks = FILE_BLOCKS;
        add_reader(2, 0, FILE_BLOCKS, 2, is_direct);
        run();
        assert_in_range(f.cached_blocks_max, 24 * MIB, 60 * MIB);
        uint64_t requests = f.requests;
        add_reader(1, 0, 24 * MIB, 2, true);
        run();
        assert_int_equal(f.requests, requests);
    }
}

/* Returns a reader that waits for a piece. */
static struct reader *start_download(void)
{
    struct reader *reader = add_reader(1, 0, 64 * MIB, 2, false);
    for (run_readers(); !reader->waiter.piece; run_readers())
        deliver_replies();
    return reader;
}

static void expect_own_request(struct reader *reader)
{
    uint64_t misses = f.misses;
    deliver_replies();
    assert_true(reader->is_blocked);
    assert_int_equal(f.misses, misses + 1);
    run();
}

static void recall_discards_the_pieces_in_flight(void **state)
{
    (void)state;
    struct reader *reader = start_download();
    meta_cache_recall(&f.cache, &(struct kv_invalidation){.id = 1, .kind = KV_INVAL_DATA});
    lease_file(1);
    expect_own_request(reader);
}

static void own_write_discards_the_pieces_in_flight(void **state)
{
    (void)state;
    struct reader *reader = start_download();
    const struct kv_request write = {KV_OP_WRITE, .inode = kv_ref_id(1), .offset = reader->at, .value = bytes_of("x")};
    struct meta_cache_request sent = meta_cache_on_request(&f.cache, &write);
    meta_cache_on_reply(&f.cache, &sent,
                        &(struct kv_reply){.has_post_op = true, .post_op_attrs = &(struct kv_attr){0}});
    expect_own_request(reader);
}

static void cancelled_piece_resumes_its_reader(void **state)
{
    (void)state;
    struct reader *reader = start_download();
    block_prefetcher_cancel_pieces(&f.prefetcher);
    deliver_replies();
    assert_int_equal(reader->piece_error, -EINTR);
    run();
}

static void random_programs_leave_no_request_or_stream_behind(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    for (int round = 0; round < 300; round++) {
        for (uint64_t left = 1 + rng_below(&rng, READERS_MAX); left; left--)
            add_reader(1 + rng_below(&rng, 2), rng_below(&rng, 2) * rng_below(&rng, FILE_BLOCKS / 2),
                       1 + rng_below(&rng, 8 * MIB), 1 + rng_below(&rng, MIB), rng_below(&rng, 2));
        run_readers();
        if (!rng_below(&rng, 3)) {
            meta_cache_recall(&f.cache, &(struct kv_invalidation){.id = 1, .kind = KV_INVAL_DATA});
            lease_file(1);
        }
        run();
        const struct read_stream *stream;
        TAILQ_FOREACH(stream, &f.prefetcher.streams.active, by_use)
            assert_int_equal(stream->flight_bytes, 0);
        assert_in_range(f.prefetcher.streams.active_count, 0, 2 * READ_STREAMS_PER_FILE);
    }
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(download_takes_few_round_trips_and_fetches_each_block_once),
        TEST(unaligned_reads_fetch_little_twice),
        TEST(random_reads_fetch_nothing_ahead),
        TEST(sparse_reads_do_not_enlarge_the_window),
        TEST(long_read_from_the_middle_becomes_a_stream),
        TEST(short_links_and_locked_reads_get_no_pieces),
        TEST(streams_share_the_link),
        TEST(shared_link_gets_short_requests_and_each_block_once),
        TEST(read_stays_whole_if_the_cache_cannot_hold_it),
        TEST(narrow_link_gets_no_pieces),
        TEST(small_cache_loses_little_before_it_is_read),
        TEST(two_readers_of_one_file_fetch_it_once),
        TEST(download_leaves_other_files_in_the_cache),
        TEST(recall_discards_the_pieces_in_flight),
        TEST(own_write_discards_the_pieces_in_flight),
        TEST(cancelled_piece_resumes_its_reader),
        TEST(random_programs_leave_no_request_or_stream_behind),
    };
    return cmocka_run_group_tests_name("fsd_read_ahead", tests, NULL, NULL);
}
