/* Counts the bytes of each shape of key and file, and the allocator's waste. Uses jemalloc, as the programs do. */
#include "kvcore/engine/defragmenter.h"
#include "tests/support/cache_fixture.h"
#include "tests/support/resp_request.h"

#include <malloc.h>

enum { TTL = 1, OVERWRITTEN = 2, RENAMED = 4, TOUCHED = 8, OTHER_OWNER = 16, OWN_DIR = 32 };

struct shape {
    const char *label;
    int name_len;
    size_t value_len;
    unsigned traits;
    uint64_t bytes_max;
};

static const struct shape shapes[] = {
    {"key", 10, 64, 0, 150},
    {"key with a time to live", 10, 64, TTL, 165},
    {"overwritten key", 10, 64, OVERWRITTEN, 150},
    {"key of another user", 10, 64, OTHER_OWNER, 150},
    {"written and renamed file", 10, 64, OVERWRITTEN | RENAMED, 150},
    {"file with all times and an owner", 10, 64, TTL | OVERWRITTEN | RENAMED | TOUCHED | OTHER_OWNER, 195},
    {"small cache entry", 66, 8, TTL, 165},
    {"typical cache entry", 42, 101, TTL, 262},
    {"the same in its own directory", 29, 101, TTL | OWN_DIR, 366},
    {"medium cache entry", 35, 224, TTL, 355},
    {"value of 300 bytes", 17, 300, TTL, 420},
    {"value of 1,000 bytes", 17, 1000, TTL, 1156},
    {"large cache entry", 17, 1936, TTL, 2085},
    {"file of one page", 10, 4096, OVERWRITTEN, 4200},
    {"value of 20,000 bytes", 17, 20000, TTL, 20680},
};

static int setup(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    return 0;
}

static void needs_jemalloc(void)
{
    if (!heap_read_usage().allocated_bytes)
        skip(); /* the sanitizers replace the allocator */
}

static void write_shape(const struct shape *shape, unsigned number)
{
    unsigned traits = shape->traits;
    struct kv_ref ref = traits & OWN_DIR ? key("%s/%010u/%0*u", shape->label, number, shape->name_len, 0)
                                         : key("%s/%0*u", shape->label, shape->name_len, number);
    struct kv_ref first = traits & RENAMED ? key("%s/temporary", shape->label) : ref;
    DO(SET, first, .value = ZEROS(shape->value_len), .ttl_ms = 1 << 30, .uid = 1000,
       .options = (traits & TTL ? KV_OPT_TTL : 0) | (traits & OTHER_OWNER ? KV_OPT_UID : 0));
    if (traits & OVERWRITTEN)
        DO(WRITE, first, .value = ZEROS(shape->value_len));
    if (traits & RENAMED)
        DO(RENAME, first, .target = ref);
    if (traits & TOUCHED)
        DO(SETATTR, ref, .options = KV_OPT_ATIME | KV_OPT_MTIME, .atime_ns = 1, .mtime_ns = 2);
}

static void each_shape_takes_its_stated_bytes(void **state)
{
    (void)state;
    enum { COUNT = 2000 };
    needs_jemalloc();
    cache.store.options.memory_bytes_max = UINT64_MAX;
    for (const struct shape *shape = shapes; shape < shapes + sizeof shapes / sizeof *shapes; shape++) {
        uint64_t before = store_used(&cache.store);
        for (unsigned i = 0; i < COUNT; i++, cache.now_ms++)
            write_shape(shape, i);
        uint64_t bytes = (store_used(&cache.store) - before) / COUNT;
        print_message("%s: %u bytes\n", shape->label, (unsigned)bytes);
        assert_in_range(bytes, shape->name_len + shape->value_len, shape->bytes_max);
    }
}

static void run_redis(const char *command, struct kv_ref ref, const char *arguments)
{
    char text[128];
    struct resp_builder builder = {0};
    snprintf(text, sizeof text, "%s %.*s%s", command, (int)ref.name.len, ref.name.data, arguments);
    struct kv_request request = resp_build(&builder, text);
    assert_int_equal(cache_run(&request), 0);
    assert_int_not_equal(resp_reply_text(&builder, &cache.reply)[0], '-');
    resp_builder_close(&builder);
}

/* The name lengths up to this one put an inode at every distance from the end of its size class. */
enum { SWEPT_NAME_BYTES = 32 };

static void overwrite_without_memory(struct kv_ref ref, enum kv_option options)
{
    const struct bytes value = bytes_of("100");
    DO(SET, ref, .value = value, .options = options, .ttl_ms = 9000);
    DO(STAT, ref);
    int64_t created_ns = cache.reply.attr.mtime_ns;
    cache.store.state.tree->mem.fail_after = 1;
    cache.now_ms++;
    DO(SET, ref, .value = value, .options = options, .ttl_ms = 9000);
    DO(WRITE, ref, .value = value);
    DO(INCR, ref, .delta = 1);
    run_redis("SET", ref, options ? " 200 EX 60" : " 200");
    run_redis("SET", ref, " 300 KEEPTTL");
    run_redis("INCR", ref, "");
    run_redis("SETRANGE", ref, " 0 400");
    run_redis("MSET", ref, " 500");
    cache.store.state.tree->mem.fail_after = 0;
    DO(STAT, ref);
    assert_int_equal(cache.reply.attr.btime_ns, created_ns);
    assert_true(cache.reply.attr.mtime_ns > created_ns);
}

static void an_overwrite_of_the_same_size_allocates_nothing_and_keeps_the_birth_time(void **state)
{
    (void)state;
    for (int name_len = 1; name_len <= SWEPT_NAME_BYTES; name_len++) {
        overwrite_without_memory(key("plain/%0*d", name_len, 0), 0);
        overwrite_without_memory(key("expiring/%0*d", name_len, 0), KV_OPT_TTL);
    }
}

static uint64_t allocated_bytes(struct kv_ref ref)
{
    static struct lookup_result found;
    assert_int_equal(tree_walk(cache.store.state.tree, ref.name, false, INT64_MIN, &found), 0);
    return malloc_usable_size(found.inode);
}

static void a_replacing_set_does_not_enlarge_a_key(void **state)
{
    (void)state;
    needs_jemalloc();
    for (int name_len = 1; name_len <= SWEPT_NAME_BYTES; name_len++) {
        struct kv_ref ref = key("%0*d", name_len, 0);
        DO(SET, ref, .value = ZEROS(64));
        uint64_t bytes = allocated_bytes(ref);
        cache.now_ms++;
        DO(SET, ref, .value = ZEROS(64), .options = KV_OPT_REPLACE);
        assert_int_equal(allocated_bytes(ref), bytes);
    }
}

/* Keeps every 20th value of each size, which is enough to occupy most of that size's slabs. */
static void sparse_slabs_are_returned_after_sizes_have_shifted(void **state)
{
    (void)state;
    enum { BYTES = 16 << 20, KEPT_PERIOD = 20 };
    static const unsigned sizes[] = {100, 1000, 5000};
    struct defragmenter defragmenter;
    needs_jemalloc();
    defragmenter_init(&defragmenter);
    cache.store.options.memory_bytes_max = UINT64_MAX;
    for (const unsigned *size = sizes; size < sizes + sizeof sizes / sizeof *sizes; size++) {
        unsigned count = BYTES / (*size + 300);
        for (unsigned i = 0; i < count; i++)
            DO(SET, key("%u:%u/name", *size, i), .value = ZEROS(*size), .options = KV_OPT_TTL, .ttl_ms = 1 << 30);
        for (unsigned i = 0; i < count; i++) {
            if (i % KEPT_PERIOD == 0)
                continue;
            DO(UNLINK, key("%u:%u/name", *size, i));
            DO(RMDIR, key("%u:%u", *size, i));
        }
    }
    uint64_t used = store_used(&cache.store);
    assert_in_range(heap_read_usage().fragmented_bytes, BYTES, UINT64_MAX);
    while (defragmenter_run(&defragmenter, cache.store.state.tree, BYTES))
        continue;
    assert_in_range(heap_read_usage().fragmented_bytes, 0, BYTES / 5);
    assert_int_equal(store_used(&cache.store), used);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(sparse_slabs_are_returned_after_sizes_have_shifted, setup, cache_close),
        cmocka_unit_test_setup_teardown(each_shape_takes_its_stated_bytes, setup, cache_close),
        cmocka_unit_test_setup_teardown(an_overwrite_of_the_same_size_allocates_nothing_and_keeps_the_birth_time, setup,
                                        cache_close),
        cmocka_unit_test_setup_teardown(a_replacing_set_does_not_enlarge_a_key, setup, cache_close),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
