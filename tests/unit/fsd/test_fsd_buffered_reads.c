/* Tests the reads of a dirty file against a plain copy, which gets each change at once. */
#include "fsd/cache/meta_cache.h"
#include "fsd/cache/write_buffer.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/notifications.h"
#include "tests/support/rng.h"

#include <errno.h>
#include <setjmp.h>
#include <stdarg.h>
#include <sys/param.h>

#include <cmocka.h>

enum { ID = 7, BLOCK = 64, FILE_BYTES = 16 * BLOCK, PIECE_BYTES = 2 * BLOCK, IN_FLIGHT_MAX = 256, STEPS = 100000 };

struct model_file {
    uint64_t size;
    char data[FILE_BYTES];
};

/* A write that the store has executed, and whose reply is on its way. */
struct sent_write {
    struct write_buffer_change *change; /* NULL for an unbuffered write */
    struct meta_cache_request sent;
    struct kv_attr attr;
};

static struct meta_cache cache;
static struct write_buffer buffer;
static struct model_file expected, store;
static uint64_t version;
static struct sent_write in_flight[IN_FLIGHT_MAX];
static size_t in_flight_count;
static struct buf result;

static struct kv_attr stored_attr(void)
{
    return (struct kv_attr){
        .id = ID, .mode = S_IFREG, .nlink = 1, .size = store.size, .version = version, .leased = true};
}

static void lease_file(void)
{
    struct meta_cache_request sent =
        meta_cache_on_request(&cache, &(struct kv_request){KV_OP_STAT, .inode = kv_ref_id(ID)});
    meta_cache_on_reply(&cache, &sent, &(struct kv_reply){.kind = KV_REPLY_ATTR, .attr = stored_attr()});
}

static int setup(void **state)
{
    (void)state;
    expected = store = (struct model_file){0};
    in_flight_count = 0;
    meta_cache_init(&cache, 1, clock_system());
    cache.values.block_bytes = BLOCK;
    cache.values.bytes_max = 4 * FILE_BYTES;
    meta_cache_set_enabled(&cache, true);
    lease_file();
    write_buffer_init(&buffer);
    return !write_buffer_open(&buffer, ID, 1);
}

static int teardown(void **state)
{
    (void)state;
    write_buffer_close(&buffer);
    meta_cache_close(&cache);
    buf_close(&result);
    return cache.values.bytes != 0;
}

static void execute(struct model_file *file, const struct kv_request *request)
{
    if (request->options & (KV_OPT_SIZE | KV_OPT_TRUNCATE)) {
        file->size = request->size;
        memset(file->data + file->size, 0, FILE_BYTES - file->size);
    }
    if (request->value.len) {
        memcpy(file->data + request->offset, request->value.data, request->value.len);
        file->size = MAX(file->size, request->offset + request->value.len);
    }
}

/* The data is valid until the next call. */
static struct kv_request make_write(uint64_t offset, size_t len)
{
    static char data[FILE_BYTES];
    static unsigned count;
    memset(data, 1 + (int)(count++ % 255), len);
    return (struct kv_request){KV_OP_WRITE, .inode = kv_ref_id(ID), .offset = offset, .value = bytes_make(data, len)};
}

static struct kv_request make_resize(uint64_t size)
{
    return (struct kv_request){KV_OP_SETATTR, KV_OPT_SIZE, .inode = kv_ref_id(ID), .size = size};
}

static void add_change(struct kv_request request)
{
    assert_true(write_buffer_add(&buffer, &request, 0, 0));
    execute(&expected, &request);
}

static void send_write(const struct kv_request *request, struct write_buffer_change *change)
{
    assert_true(in_flight_count < IN_FLIGHT_MAX);
    if (change)
        meta_cache_begin_buffered(&cache, ID);
    const struct meta_cache_request sent = meta_cache_on_request(&cache, request);
    execute(&store, request);
    version++;
    in_flight[in_flight_count++] = (struct sent_write){change, sent, stored_attr()};
}

static void send_changes(void)
{
    write_buffer_flush(&buffer, ID, true);
    for (struct write_buffer_change *change; (change = write_buffer_next(&buffer));)
        send_write(&change->request, change);
}

static void receive_reply(size_t index, int error)
{
    struct sent_write write = in_flight[index];
    memmove(in_flight + index, in_flight + index + 1, (--in_flight_count - index) * sizeof write);
    const struct kv_reply reply = {
        .error = error, .has_post_op = true, .post_op_attrs = &write.attr, .post_op_count = 1};
    meta_cache_on_reply(&cache, &write.sent, &reply);
    if (!write.change)
        return;
    meta_cache_end_buffered(&cache, ID);
    write_buffer_complete(&buffer, write.change, error);
}

static void flush(void)
{
    for (send_changes(); in_flight_count; send_changes())
        receive_reply(0, 0);
}

/* Returns whether the read was served, and checks its data if so. */
static bool read_file(uint64_t offset, uint64_t length)
{
    const struct kv_request read = {KV_OP_READ, .inode = kv_ref_id(ID), .offset = offset, .length = length};
    if (!write_buffer_read(&buffer, &cache, &read, &result))
        return false;
    offset = MIN(offset, expected.size);
    assert_int_equal(result.len, MIN(length, expected.size - offset));
    assert_true(bytes_equal(buf_bytes(&result), bytes_make(expected.data + offset, result.len)));
    return true;
}

static void write_on_other_host(struct kv_request request)
{
    flush();
    execute(&store, &request);
    execute(&expected, &request);
    version++;
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = ID, .kind = KV_INVAL_DATA});
}

static void write_unbuffered(struct kv_request request)
{
    flush();
    execute(&expected, &request);
    send_write(&request, NULL);
}

static void fetch_file(void)
{
    const struct kv_request read = {KV_OP_READ, .inode = kv_ref_id(ID), .length = FILE_BYTES};
    lease_file();
    const struct meta_cache_request sent = meta_cache_on_request(&cache, &read);
    meta_cache_fill_blocks(&cache, ID, &sent, bytes_make(store.data, store.size));
}

static struct kv_request random_change(struct rng *rng)
{
    if (rng_below(rng, 8) == 0)
        return make_resize(rng_below(rng, 2) ? rng_below(rng, FILE_BYTES) : 0);
    uint64_t offset = rng_below(rng, 8) ? rng_below(rng, FILE_BYTES - PIECE_BYTES) : 0;
    return make_write(offset, 1 + rng_below(rng, PIECE_BYTES));
}

static void take_random_step(struct rng *rng)
{
    uint64_t choice = rng_below(rng, 100);
    if (choice < 30)
        add_change(random_change(rng));
    else if (choice < 50)
        send_changes();
    else if (choice < 93 && in_flight_count)
        receive_reply(rng_below(rng, 4) ? 0 : rng_below(rng, in_flight_count), 0);
    else if (choice < 97)
        fetch_file();
    else if (choice < 98)
        write_on_other_host(random_change(rng));
    else if (choice < 99)
        write_unbuffered(random_change(rng));
    else
        meta_cache_recall(&cache, &(struct kv_invalidation){.id = ID, .kind = KV_INVAL_ATTR});
}

static void random_reads_see_every_change_with_any_cache_size(void **state)
{
    (void)state;
    static const uint64_t cache_sizes[] = {0, 3 * BLOCK, 2 * FILE_BYTES, 4 * FILE_BYTES};
    struct rng rng = {rng_seed()};
    for (size_t i = 0; i < sizeof cache_sizes / sizeof cache_sizes[0]; i++) {
        size_t hits = 0;
        cache.values.bytes_max = cache_sizes[i];
        for (int step = 0; step < STEPS; step++) {
            take_random_step(&rng);
            hits += read_file(rng_below(&rng, FILE_BYTES), 1 + rng_below(&rng, 3 * BLOCK));
        }
        assert_true(hits > STEPS / 20);
    }
}

static void written_data_and_holes_are_served_before_and_after_their_replies(void **state)
{
    (void)state;
    for (uint64_t i = 0; i < 30; i++) {
        add_change(i == 10 ? make_resize(FILE_BYTES) : make_write(i * 173 % (FILE_BYTES - 9), 9));
        assert_true(read_file(0, FILE_BYTES));
        if (i % 2)
            send_changes();
        assert_true(read_file(0, FILE_BYTES));
        assert_true(read_file(FILE_BYTES, 1));
        if (i % 7 == 6)
            flush();
    }
}

static void uncached_data_is_needed_only_if_the_changes_leave_it(void **state)
{
    (void)state;
    write_on_other_host(make_write(0, FILE_BYTES));
    add_change(make_write(100, 50));
    assert_false(read_file(100, 50)); /* the file has no lease */

    lease_file();
    assert_true(read_file(100, 50));
    assert_false(read_file(100, 51));

    add_change(make_resize(0));
    add_change(make_write(500, 1));
    assert_true(read_file(0, FILE_BYTES));
}

static void a_read_waits_after_a_failed_change(void **state)
{
    (void)state;
    add_change(make_write(0, 10));
    add_change(make_write(20, 10));
    send_changes();
    receive_reply(0, -ENOSPC);
    lease_file();
    assert_false(read_file(20, 10));
    flush();
}

static void a_read_waits_for_an_append(void **state)
{
    (void)state;
    struct kv_request append = make_write(0, 10);
    append.op = KV_OP_APPEND;
    add_change(append);
    assert_false(read_file(0, 10));
}

static void size_is_unknown_after_another_host_has_replaced_a_completed_change(void **state)
{
    (void)state;
    add_change(make_resize(100));
    send_changes();
    add_change(make_write(0, 1));
    receive_reply(0, 0);
    struct kv_attr stored = stored_attr();
    assert_true(write_buffer_knows_size(&buffer, &stored));

    stored.size = 200;
    assert_false(write_buffer_knows_size(&buffer, &stored));
    stored.size = 50;
    assert_false(write_buffer_knows_size(&buffer, &stored));
    flush();
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(random_reads_see_every_change_with_any_cache_size),
        TEST(written_data_and_holes_are_served_before_and_after_their_replies),
        TEST(uncached_data_is_needed_only_if_the_changes_leave_it),
        TEST(a_read_waits_after_a_failed_change),
        TEST(a_read_waits_for_an_append),
        TEST(size_is_unknown_after_another_host_has_replaced_a_completed_change),
    };
    return cmocka_run_group_tests_name("fsd_buffered_reads", tests, NULL, NULL);
}
