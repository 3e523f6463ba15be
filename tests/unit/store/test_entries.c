/* Tests that LRU and LFU evict a published directory whole, and never let an incomplete one be published. */
#include "kvcore/tree/dir_policy.h"
#include "tests/support/cache_fixture.h"

enum { FILES = 20, HOUR_MS = 3600 * 1000 };

static const enum evict_policy policies[] = {EVICT_LRU, EVICT_LFU};

#define FOR_EACH_POLICY(state) for (size_t p = 0; p < 2 && (cache_open(policies[p]), true); cache_close(state), p++)

static void unpack(const char *dir, unsigned from, unsigned to)
{
    DO(MKDIR, key("%s/sub", dir), .options = KV_OPT_PARENTS);
    for (unsigned i = from; i < to; i++)
        DO(SET, key("%s/%s%u", dir, i % 2 ? "sub/" : "", i), .value = ZEROS(VALUE));
}

static unsigned count_files(const char *dir, unsigned count)
{
    unsigned found = 0;
    for (unsigned i = 0; i < count; i++)
        found += exists(key("%s/%s%u", dir, i % 2 ? "sub/" : "", i));
    return found;
}

static void publish(const char *dir, unsigned count)
{
    unpack("c/tmp", 0, count);
    DO(RENAME, key("c/tmp"), .target = key("%s", dir));
}

static bool is_entry(const char *dir) { return RUN(GETXATTR, key("%s", dir), .name = bytes_of(XATTR_ENTRY)) == 0; }

/* Turns the store over while one file of the directory is in use, and returns how many of its files remain. */
static unsigned survivors_beside_hot_file(const char *dir, unsigned count)
{
    advance_ms(10000);
    for (unsigned i = 0; i < 300; i++) {
        DO(GET, key("%s/0", dir));
        fill(10);
    }
    return count_files(dir, count);
}

static void expect_whole_until_evicted(const char *dir, unsigned count)
{
    advance_ms(10000);
    for (unsigned left = 20 * CAPACITY; exists(key("%s", dir)); fill(1)) {
        assert_int_equal(count_files(dir, count), count);
        assert_true(--left);
    }
}

static void renamed_directory_is_kept_and_evicted_whole(void **state)
{
    FOR_EACH_POLICY(state)
    {
        publish("c/pkg", FILES);
        assert_int_equal(survivors_beside_hot_file("c/pkg", FILES), FILES);
        publish("c/cold", FILES);
        expect_whole_until_evicted("c/cold", FILES);
    }
}

static void read_only_directories_form_one_entry(void **state)
{
    FOR_EACH_POLICY(state)
    {
        unpack("c/mod", 0, FILES);
        DO(SETATTR, key("c/mod/sub"), .options = KV_OPT_MODE, .mode = 0555);
        DO(SETATTR, key("c/mod"), .options = KV_OPT_MODE, .mode = 0575);
        assert_false(is_entry("c/mod"));
        DO(SETATTR, key("c/mod"), .options = KV_OPT_MODE, .mode = 0555);
        expect_whole_until_evicted("c/mod", FILES);
    }
}

static void other_directories_do_not_become_entries(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("top", 2);
    DO(SET, key("c/implicit/file"), .value = ZEROS(1));
    DO(MKDIR, key("c/empty"));
    unpack("c/configured", 0, 2);
    assert_int_equal(SETTING(key("c/configured"), XATTR_SET, "replace"), 0);
    const char *const names[] = {"c/implicit", "c/empty", "c/configured", "c/old"};
    unpack("c/old", 0, 2);
    for (size_t i = 0; i < 4; i++) {
        advance_ms(i == 3 ? HOUR_MS + 1 : 0);
        DO(RENAME, key("%s", names[i]), .target = key("%s2", names[i]));
        assert_int_equal(RUN(GETXATTR, key("%s2", names[i]), .name = bytes_of(XATTR_ENTRY)), -ENODATA);
    }
    assert_false(is_entry("top"));
}

static void never_takes_precedence(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("c/pkg", FILES);
    assert_int_equal(SETTING(key("c"), XATTR_EVICT, "never"), 0);
    fill(3 * CAPACITY);
    assert_int_equal(count_files("c/pkg", FILES), FILES);
}

static void volatile_ttl_ignores_entries(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("c/pkg", FILES);
    DO(EXPIRE, key("c/pkg/0"), .ttl_ms = 100000);
    evict_set_policy(&cache.store.evict, EVICT_TTL);
    fill(2 * CAPACITY);
    assert_int_equal(count_files("c/pkg", FILES), FILES - 1);
}

static void incomplete_directory_cannot_be_published(void **state)
{
    FOR_EACH_POLICY(state)
    {
        unpack("c/tmp", 0, FILES);
        advance_ms(10000);
        while (count_files("c/tmp", FILES) == FILES)
            fill(1);
        assert_int_equal(RUN(RENAME, key("c/tmp"), .target = key("c/pkg")), -ENOSPC);
        assert_non_null(strstr(cache.store.eviction.warnings[WARNING_INCOMPLETE], "new directory 'c/tmp'"));
        DO(MKDIR, key("c/other"));
        assert_int_equal(RUN(RENAME, key("c/other"), .target = key("c/tmp"), .options = KV_OPT_EXCHANGE), -ENOSPC);
        assert_int_equal(cache.store.stats.incomplete_renames, 2);
        DO(RENAME, key("c"), .target = key("c.old"));
        advance_ms(HOUR_MS);
        DO(RENAME, key("c.old/tmp"), .target = key("c.old/pkg"));
    }
}

static void slowly_filled_directory_is_evicted_last(void **state)
{
    FOR_EACH_POLICY(state)
    {
        fill(CAPACITY);
        for (unsigned i = 0; i < FILES; i++) {
            unpack("c/tmp", i, i + 1);
            fill(CAPACITY / 4);
            advance_ms(1000);
        }
        assert_int_equal(count_files("c/tmp", FILES), FILES);
        DO(RENAME, key("c/tmp"), .target = key("c/pkg"));
    }
}

static void entry_that_was_just_looked_up_is_evicted_last(void **state)
{
    FOR_EACH_POLICY(state)
    {
        publish("c/pkg", FILES);
        advance_ms(10000);
        DO(STAT, key("c"));
        DO(STAT, (struct kv_ref){.kind = KV_REF_NAME, .id = cache.reply.attr.id, .name = bytes_of("pkg")});
        fill(4 * CAPACITY);
        assert_int_equal(count_files("c/pkg", FILES), FILES);
        expect_whole_until_evicted("c/pkg", FILES);
    }
}

static uint64_t cached_id;

static bool wants_nothing(struct store_holder *holder, uint64_t id)
{
    (void)holder, (void)id;
    return false;
}

static bool is_cached(struct store_holder *holder, uint64_t id, bool recall)
{
    (void)holder, (void)recall;
    return id == cached_id;
}

static void ignore_query(struct store_holder *holder) { (void)holder; }

static void entry_in_the_cache_of_a_mount_gets_time_to_be_used(void **state)
{
    struct store_holder holder = {.wants = wants_nothing, .is_cached = is_cached, .query_open_inodes = ignore_query};
    for (int has_limit = 0; has_limit < 2; has_limit++, cache_close(state)) {
        cache_open(EVICT_LFU);
        publish("c/pkg", FILES);
        if (has_limit)
            assert_int_equal(SETTING(key("c"), XATTR_LIMIT, "200kb"), 0);
        DO(STAT, key("c/pkg"));
        cached_id = cache.reply.attr.id;
        cache.store.holder = &holder;
        advance_ms(10000);
        for (unsigned i = 0; i < 4 * CAPACITY; i++)
            DO(SET, key("c/%u", i), .value = ZEROS(VALUE));
        assert_int_equal(count_files("c/pkg", FILES), FILES);
        cache.store.holder = NULL;
    }
}

static void new_directories_of_single_files_are_not_spared(void **state)
{
    (void)state;
    enum { DIRS = 64, COUNT = 3 * CAPACITY };
    cache_open(EVICT_LRU);
    for (unsigned i = 0; i < COUNT; i++) {
        DO(MKDIR, key("c/%u", i % DIRS), .options = KV_OPT_PARENTS);
        DO(SET, key("c/%u/%u", i % DIRS, i), .value = ZEROS(VALUE));
    }
    for (unsigned i = 0; i < CAPACITY; i++)
        assert_false(exists(key("c/%u/%u", i % DIRS, i)));
}

static void large_entry_dissolves_only_when_a_write_into_it_must_evict(void **state)
{
    (void)state;
    enum { COUNT = CAPACITY / 2 };
    cache_open(EVICT_LRU);
    publish("c/tree", COUNT);
    DO(SET, key("c/tree/early"), .value = ZEROS(VALUE));
    assert_int_equal(survivors_beside_hot_file("c/tree", COUNT), COUNT);
    for (unsigned i = 0; i < 200; i++)
        DO(LINK, key("c/tree/0"), .target = key("c/link%u", i));
    assert_true(is_entry("c/tree"));
    unpack("c/tree", COUNT, 4 * CAPACITY);
    assert_false(is_entry("c/tree"));
    assert_in_range(count_files("c/tree", 4 * CAPACITY), CAPACITY * 3 / 4, CAPACITY * 5 / 4);
}

static void large_entry_that_grows_by_renames_dissolves(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("c/tree", FILES);
    for (unsigned i = 0; i < 3 * CAPACITY; i++) {
        DO(SET, key("c/temporary"), .value = ZEROS(VALUE));
        DO(RENAME, key("c/temporary"), .target = key("c/tree/new%u", i));
    }
    assert_false(is_entry("c/tree"));
}

static void directory_that_has_lost_all_files_stays_incomplete(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    unpack("c/tmp", 0, FILES / 2);
    advance_ms(10000);
    fill(5 * CAPACITY);
    unpack("c/tmp", FILES / 2, FILES);
    assert_int_equal(RUN(RENAME, key("c/tmp"), .target = key("c/pkg")), -ENOSPC);
    cache.store.eviction.warnings[WARNING_INCOMPLETE][0] = '\0';
    advance_ms(10000);
    DO(SETATTR, key("c/tmp"), .options = KV_OPT_MODE, .mode = 0555);
    assert_non_null(strstr(cache.store.eviction.warnings[WARNING_INCOMPLETE], "'c/tmp' was made read-only"));
}

static void lfu_keeps_a_hot_file_beside_protected_data(void **state)
{
    (void)state;
    cache_open(EVICT_LFU);
    unpack("kept", 0, CAPACITY * 9 / 10);
    assert_int_equal(SETTING(key("kept"), XATTR_EVICT, "never"), 0);
    DO(SET, key("hot/0"), .value = ZEROS(VALUE));
    assert_int_equal(survivors_beside_hot_file("hot", 1), 1);
}

static void entry_around_a_setting_dissolves(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("c/pkg", FILES);
    assert_int_equal(SETTING(key("c/pkg/sub"), XATTR_EVICT, "never"), 0);
    advance_ms(10000);
    fill(4 * CAPACITY);
    assert_int_equal(count_files("c/pkg", FILES), FILES / 2);
}

static void lfu_evicts_the_newest_files_last(void **state)
{
    (void)state;
    cache_open(EVICT_LFU);
    fill(CAPACITY + 100);
    for (unsigned round = 0; round < 3; round++)
        for (unsigned i = 0; i < cache.filled; i++)
            RUN(GET, key("fill/%u", i));
    for (unsigned i = 0; i < CAPACITY / 10; i++)
        DO(SET, key("new/%u", i), .value = ZEROS(VALUE));
    for (unsigned i = 0; i < CAPACITY / 10; i++)
        assert_true(exists(key("new/%u", i)));
}

static void setting_makes_new_directories_entries(void **state)
{
    FOR_EACH_POLICY(state)
    {
        DO(MKDIR, key("c"));
        assert_int_equal(SETTING(key("c"), XATTR_EVICT, "entries"), 0);
        unpack("c/src/first", 0, FILES);
        assert_true(is_entry("c/src"));
        advance_ms(61000);
        unpack("c/src/second", 0, FILES);
        assert_false(is_entry("c/src"));
        assert_int_equal(survivors_beside_hot_file("c/src/second", FILES), FILES);
        unpack("c/src/cold", 0, FILES);
        expect_whole_until_evicted("c/src/cold", FILES);
        unpack("c/large", 0, CAPACITY / 6);
        assert_false(is_entry("c/large"));
    }
}

static void mark_can_be_copied_and_removed(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    unpack("c/pkg", 0, FILES);
    assert_int_equal(SETTING(key("c/pkg"), XATTR_ENTRY, "1"), 0);
    assert_int_equal(survivors_beside_hot_file("c/pkg", FILES), FILES);
    DO(REMOVEXATTR, key("c/pkg"), .name = bytes_of(XATTR_ENTRY));
    assert_int_equal(survivors_beside_hot_file("c/pkg", FILES), 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(renamed_directory_is_kept_and_evicted_whole),
        cmocka_unit_test(read_only_directories_form_one_entry),
        cmocka_unit_test_teardown(other_directories_do_not_become_entries, cache_close),
        cmocka_unit_test_teardown(never_takes_precedence, cache_close),
        cmocka_unit_test_teardown(volatile_ttl_ignores_entries, cache_close),
        cmocka_unit_test(incomplete_directory_cannot_be_published),
        cmocka_unit_test(entry_that_was_just_looked_up_is_evicted_last),
        cmocka_unit_test(entry_in_the_cache_of_a_mount_gets_time_to_be_used),
        cmocka_unit_test_teardown(large_entry_that_grows_by_renames_dissolves, cache_close),
        cmocka_unit_test_teardown(directory_that_has_lost_all_files_stays_incomplete, cache_close),
        cmocka_unit_test_teardown(lfu_keeps_a_hot_file_beside_protected_data, cache_close),
        cmocka_unit_test(slowly_filled_directory_is_evicted_last),
        cmocka_unit_test_teardown(new_directories_of_single_files_are_not_spared, cache_close),
        cmocka_unit_test_teardown(large_entry_dissolves_only_when_a_write_into_it_must_evict, cache_close),
        cmocka_unit_test_teardown(entry_around_a_setting_dissolves, cache_close),
        cmocka_unit_test_teardown(lfu_evicts_the_newest_files_last, cache_close),
        cmocka_unit_test(setting_makes_new_directories_entries),
        cmocka_unit_test_teardown(mark_can_be_copied_and_removed, cache_close),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
