/* Tests which requests the mount's cache saves while other clients write, with scripted replies and virtual time. */
#include "fsd/cache/prefetch.h"
#include "kvcore/base/id.h"
#include "kvcore/os/clock.h"
#include "kvcore/rpc/notifications.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { DIR_ID = 7, FILE_ID = 8, OTHER_ID = 9 };

static const struct kv_reply dir_reply = {.kind = KV_REPLY_ATTR,
                                          .attr = {DIR_ID, .mode = S_IFDIR, .nlink = 2, .leased = true}};
static const struct kv_reply file_reply = {
    .kind = KV_REPLY_ATTR, .attr = {FILE_ID, .mode = S_IFREG, .size = 1, .leased = true, .no_xattrs = true}};
static struct meta_cache cache;
static struct prefetch prefetch;
static int64_t now_ms;

static int64_t read_clock(struct clock *clock)
{
    (void)clock;
    return now_ms;
}

static int setup(void **state)
{
    static struct clock clock = {read_clock, read_clock};
    (void)state;
    now_ms = 1;
    meta_cache_init(&cache, 5, &clock);
    prefetch_init(&prefetch, &cache);
    cache.values.bytes_max = 1 << 20;
    cache.has_lazy_dir_times = true;
    meta_cache_set_enabled(&cache, true);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    prefetch_close(&prefetch);
    meta_cache_close(&cache);
    return 0;
}

static struct meta_cache_request send_stat(struct kv_ref ref)
{
    struct kv_request stat = {.op = KV_OP_STAT, .inode = ref};
    prefetch_dir_extend_stat(&prefetch, 0, &stat);
    meta_cache_add_lazy_option(&cache, &stat);
    return meta_cache_on_request(&cache, &stat);
}

static void receive(struct meta_cache_request sent, struct kv_reply reply)
{
    meta_cache_on_reply(&cache, &sent, &reply);
}

static void recall(uint64_t id, enum kv_invalidation_kind kind, const char *name)
{
    meta_cache_recall(&cache, &(struct kv_invalidation){.id = id, .kind = kind, .name = bytes_of(name)});
}

static bool lookup_survives(uint64_t id, enum kv_invalidation_kind kind, const char *name)
{
    const struct kv_request stat = {.op = KV_OP_STAT, .inode = kv_ref_name(DIR_ID, bytes_of("file"))};
    meta_cache_set_enabled(&cache, true);
    struct meta_cache_request sent = send_stat(stat.inode);
    recall(id, kind, name);
    receive(sent, file_reply);
    bool is_served = meta_cache_serve(&cache, &stat, 0, &(struct kv_reply){0});
    assert_int_equal(meta_cache_is_current(&cache, &sent, FILE_ID), is_served);
    return is_served;
}

static void only_a_related_recall_makes_a_reply_uncacheable(void **state)
{
    (void)state;
    assert_true(lookup_survives(OTHER_ID, KV_INVAL_DATA, ""));
    assert_true(lookup_survives(DIR_ID, KV_INVAL_DATA, ""));
    assert_true(lookup_survives(DIR_ID, KV_INVAL_ENTRY, "other"));
    assert_false(lookup_survives(DIR_ID, KV_INVAL_ENTRY, "file"));
    assert_false(lookup_survives(FILE_ID, KV_INVAL_ATTR, ""));
    assert_false(lookup_survives(OTHER_ID, KV_INVAL_ALL, ""));
    struct meta_cache_request sent = send_stat(kv_ref_id(FILE_ID));
    meta_cache_set_enabled(&cache, true); /* the leases were lost and regained */
    assert_false(meta_cache_is_current(&cache, &sent, FILE_ID));
}

static void written_file_survives_unrelated_recalls_and_replies(void **state)
{
    (void)state;
    struct kv_request request = {.op = KV_OP_WRITE, .inode = kv_ref_id(FILE_ID), .value = bytes_of("x"), .length = 1};
    struct kv_attr written = file_reply.attr;
    written.version++;
    receive(send_stat(request.inode), file_reply);
    struct meta_cache_request sent = meta_cache_on_request(&cache, &request);
    recall(OTHER_ID, KV_INVAL_DATA, "");
    receive(send_stat(kv_ref_id(DIR_ID)), dir_reply);
    receive(sent, (struct kv_reply){.has_post_op = true, .post_op_attrs = &written, .post_op_count = 1});
    request.op = KV_OP_READ;
    assert_true(meta_cache_serve(&cache, &request, 0, &(struct kv_reply){0}));
    assert_true(meta_cache_has_no_xattrs(&cache, FILE_ID));
}

static void unused_value_of_a_stat_does_not_pause_read_ahead(void **state)
{
    (void)state;
    const struct bytes value = bytes_of("x");
    struct kv_reply reply = file_reply;
    reply.pieces = &value;
    reply.count = 1;
    receive(send_stat(kv_ref_id(FILE_ID)), reply);
    recall(FILE_ID, KV_INVAL_DATA, "");
    assert_int_equal(cache.values.unused, 1);
    assert_int_equal(prefetch.penalty, 0);
}

/* Looks up absent names in a directory with `size` entries. Returns the number of prefetched pages. */
static int count_pages(uint64_t size, int misses)
{
    struct kv_entry entries[META_CACHE_PAGE];
    struct kv_request page;
    struct prefetch_sent sent;
    uint64_t step = INT64_MAX / size;
    int pages = 0;
    receive(send_stat(kv_ref_id(DIR_ID)), dir_reply);
    while (misses--) {
        receive(send_stat(kv_ref_name(DIR_ID, bytes_of("absent"))), (struct kv_reply){.error = -ENOENT});
        for (size_t count; prefetch_next(&prefetch, &page, &sent); pages++) {
            for (count = 0; count < META_CACHE_PAGE && page.cookie / step + count < size; count++)
                entries[count] = (struct kv_entry){bytes_make(&entries[count].cookie, sizeof(uint64_t)),
                                                   .cookie = page.cookie + (count + 1) * step, .attr.id = OTHER_ID};
            prefetch_on_reply(&prefetch, &sent,
                              &(struct kv_reply){.kind = KV_REPLY_ENTRIES, .entries = entries, .count = count});
        }
    }
    return pages;
}

static void absent_name_is_served_four_times(void **state)
{
    (void)state;
    count_pages(10, 2);
    for (int i = 0; i < 6; i++)
        assert_int_equal(meta_cache_is_absent(&cache, DIR_ID, bytes_of("name")), i < 4);
}

/* The kernel caches a name once the server has replied, and then sends no further lookup. */
static void absent_names_that_share_a_counter_reach_the_server(void **state)
{
    (void)state;
    enum { NAMES = 100, ROUNDS = 40 };
    bool is_cached[NAMES] = {0};
    unsigned cached = 0;
    count_pages(10, 2);
    for (unsigned i = 0; i < NAMES * ROUNDS; i++) {
        unsigned name = i % NAMES;
        if (is_cached[name] || meta_cache_is_absent(&cache, DIR_ID, bytes_make(&name, sizeof name)))
            continue;
        is_cached[name] = true;
        cached++;
    }
    assert_in_range(cached, NAMES * 9 / 10, NAMES);
}

static void names_are_not_prefetched_for_a_second_after_a_recall(void **state)
{
    (void)state;
    assert_int_equal(count_pages(1000, 5), 4);
    recall(DIR_ID, KV_INVAL_DATA, "");
    assert_int_equal(count_pages(1000, 5), 0);
    now_ms += 1000;
    assert_int_equal(count_pages(1000, 5), 5);
}

static void large_listing_is_finished_or_ends_after_one_page(void **state)
{
    (void)state;
    assert_int_equal(count_pages(100000, 2000), 1);
    meta_cache_set_enabled(&cache, true);
    count_pages(60000, 2000);
    assert_true(meta_cache_is_absent(&cache, DIR_ID, bytes_of("name")));
}

/* Lists a directory without attributes, and makes 32 lookups of this many names. After another client has added a name,
 * returns whether a miss prefetches a page. */
static bool prefetches_attrs(uint64_t dir, uint64_t names)
{
    const struct kv_entry entry = {bytes_of("file"), .cookie = 100, .attr.id = FILE_ID};
    struct kv_request request = {.op = KV_OP_READDIR, .options = KV_OPT_SHORT, .inode = kv_ref_id(dir)};
    meta_cache_on_listing(&cache, dir);
    receive(meta_cache_on_request(&cache, &request),
            (struct kv_reply){.kind = KV_REPLY_ENTRIES, .entries = &entry, .count = 1});
    for (uint64_t i = 0; i < 32; i++) {
        struct kv_reply reply = file_reply;
        reply.attr.id = 100 + i % names;
        request = (struct kv_request){.op = KV_OP_STAT,
                                      .inode = kv_ref_name(dir, bytes_make(&reply.attr.id, sizeof reply.attr.id))};
        if (!meta_cache_serve(&cache, &request, 0, &(struct kv_reply){0}))
            receive(send_stat(request.inode), reply);
    }
    recall(dir, KV_INVAL_DATA, "");
    request.inode.name = entry.name;
    assert_false(meta_cache_serve(&cache, &request, 0, &(struct kv_reply){0}));
    return prefetch_next(&prefetch, &request, &(struct prefetch_sent){0});
}

static void repeated_lookups_of_one_name_prefetch_no_attributes(void **state)
{
    (void)state;
    assert_false(prefetches_attrs(DIR_ID, 1));
    assert_true(prefetches_attrs(DIR_ID, 32));
}

static void attributes_are_not_prefetched_in_a_recalled_root(void **state)
{
    (void)state;
    assert_false(prefetches_attrs(ROOT_ID, 32));
}

/* Changes the directory at this interval. Returns whether the next stat accepts a permission lease. */
static bool is_lazy_after(int changes, int interval_ms)
{
    while (changes--) {
        now_ms += interval_ms;
        receive(send_stat(kv_ref_id(DIR_ID)), dir_reply);
        recall(DIR_ID, KV_INVAL_DATA, "");
    }
    return send_stat(kv_ref_id(DIR_ID)).is_lazy;
}

static void only_a_busy_directory_has_lazy_times(void **state)
{
    (void)state;
    assert_false(is_lazy_after(20, 200));
    assert_true(is_lazy_after(8, 10));
    assert_int_equal(count_pages(10, 5), 0);
    recall(DIR_ID, KV_INVAL_ENTRY, "name");
    assert_in_range(meta_cache_lazy_ms(&cache, NULL, &dir_reply.attr), 1, 100);
    now_ms += 100;
    assert_null(meta_cache_attr(&cache, DIR_ID));
    assert_false(is_lazy_after(1, 910));
    assert_true(is_lazy_after(1, 10));
    assert_false(is_lazy_after(1, 1010));
    assert_false(is_lazy_after(1, 500));
}

static void listing_ends_lazy_times_also_for_a_stat_in_flight(void **state)
{
    (void)state;
    assert_true(is_lazy_after(8, 10));
    receive(send_stat(kv_ref_id(DIR_ID)), dir_reply);
    struct meta_cache_request sent = send_stat(kv_ref_id(DIR_ID));
    assert_true(meta_cache_on_listing(&cache, DIR_ID));
    receive(sent, dir_reply);
    assert_null(meta_cache_attr(&cache, DIR_ID));
    assert_int_equal(meta_cache_lazy_ms(&cache, &sent, &dir_reply.attr), 0);
    assert_false(is_lazy_after(20, 10));
    now_ms += META_CACHE_LISTED_MS;
    assert_false(is_lazy_after(7, 10));
    assert_true(is_lazy_after(1, 10));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(only_a_related_recall_makes_a_reply_uncacheable, setup, teardown),
        cmocka_unit_test_setup_teardown(written_file_survives_unrelated_recalls_and_replies, setup, teardown),
        cmocka_unit_test_setup_teardown(unused_value_of_a_stat_does_not_pause_read_ahead, setup, teardown),
        cmocka_unit_test_setup_teardown(absent_name_is_served_four_times, setup, teardown),
        cmocka_unit_test_setup_teardown(absent_names_that_share_a_counter_reach_the_server, setup, teardown),
        cmocka_unit_test_setup_teardown(names_are_not_prefetched_for_a_second_after_a_recall, setup, teardown),
        cmocka_unit_test_setup_teardown(large_listing_is_finished_or_ends_after_one_page, setup, teardown),
        cmocka_unit_test_setup_teardown(repeated_lookups_of_one_name_prefetch_no_attributes, setup, teardown),
        cmocka_unit_test_setup_teardown(attributes_are_not_prefetched_in_a_recalled_root, setup, teardown),
        cmocka_unit_test_setup_teardown(only_a_busy_directory_has_lazy_times, setup, teardown),
        cmocka_unit_test_setup_teardown(listing_ends_lazy_times_also_for_a_stat_in_flight, setup, teardown),
    };
    return cmocka_run_group_tests_name("fsd_busy_dirs", tests, NULL, NULL);
}
