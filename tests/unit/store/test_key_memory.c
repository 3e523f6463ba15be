/* Counts the bytes of each shape of key and file, and the allocator's waste. Uses jemalloc, as the programs do. */
#include "kvcore/engine/defragmenter.h"
#include "tests/support/cache_fixture.h"

enum { TTL = 1, OVERWRITTEN = 2, RENAMED = 4, TOUCHED = 8, OTHER_OWNER = 16, OWN_DIR = 32 };

struct shape {
    const char *label;
    int name_len;
    size_t value_len;
    unsigned traits;
    uint64_t bytes_max;
};

static const struct shape shapes[] = {
    {"key", 10, 64, 0, 129},
    {"key with a time to live", 10, 64, TTL, 165},
    {"overwritten key", 10, 64, OVERWRITTEN, 150},
    {"key of another user", 10, 64, OTHER_OWNER, 150},
    {"written and renamed file", 10, 64, OVERWRITTEN | RENAMED, 150},
    {"file with all times and an owner", 10, 64, TTL | OVERWRITTEN | RENAMED | TOUCHED | OTHER_OWNER, 195},
    {"small cache entry", 66, 8, TTL, 165},
    {"typical cache entry", 42, 101, TTL, 230},
    {"the same in its own directory", 29, 101, TTL | OWN_DIR, 350},
    {"medium cache entry", 35, 224, TTL, 355},
    {"value of 300 bytes", 17, 300, TTL, 420},
    {"value of 1,000 bytes", 17, 1000, TTL, 1140},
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
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
