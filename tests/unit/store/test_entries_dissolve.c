/* Tests that a directory that is filled in place is an entry, and when the store dissolves an entry. */
#include "kvcore/store/exec/entries.h"
#include "tests/support/cache_load.h"
#include "tests/support/entry_fixture.h"

#include <inttypes.h>
#include <xxhash.h>

enum { MINUTE_MS = 60 * 1000 };

static void add_file(const char *dir, unsigned number, size_t bytes)
{
    DO(SET, key("%s/late%u", dir, number), .value = ZEROS(bytes));
}

static void expect_report(const char *dir, const char *reason)
{
    assert_false(is_entry(dir));
    assert_non_null(strstr(cache.store.eviction.reports[0].text, key("'%s'", dir).name.data));
    assert_non_null(strstr(cache.store.eviction.reports[0].text, reason));
}

static void expect_warning(const char *dir, const char *reason)
{
    expect_report(dir, reason);
    assert_true(entries_recently_dissolved(&cache.store) > 0);
}

static void directory_that_is_filled_in_place_is_kept_and_evicted_whole(void **state)
{
    FOR_EACH_POLICY(state)
    {
        unpack("c/hot", 0, FILES);
        assert_int_equal(survivors_beside_hot_file("c/hot", FILES), FILES);
        unpack("c/cold", 0, FILES);
        expect_whole_until_evicted("c/cold", FILES);
        unpack("c/large", 0, CAPACITY * 4 / 10);
        expect_whole_until_evicted("c/large", CAPACITY * 4 / 10);
    }
}

static void setting_restores_entries_below_never(void **state)
{
    FOR_EACH_POLICY(state)
    {
        DO(MKDIR, key("c/cache"), .options = KV_OPT_PARENTS);
        assert_int_equal(SETTING(key("c"), XATTR_EVICT, "never"), 0);
        assert_int_equal(SETTING(key("c/cache"), XATTR_EVICT, "entries"), 0);
        DO(MKDIR, key("c/cache/pkg/include"), .options = KV_OPT_PARENTS);
        unpack("c/cache/pkg/lib", 0, FILES);
        expect_whole_until_evicted("c/cache/pkg/lib", FILES);
        assert_false(exists(key("c/cache/pkg")));
    }
}

/* Installs packages for three turnovers, with `tools` cache directories in turn. Returns how many remain. */
static unsigned install_packages(unsigned tools, int64_t pause_ms)
{
    enum { COUNT = 3 * CAPACITY / FILES };
    char dirs[COUNT][32];
    unsigned kept = 0;
    for (unsigned number = 0; number < COUNT; number++, advance_ms(pause_ms)) {
        snprintf(dirs[number], sizeof dirs[0], "c/%u/v6/%u/lib", number % tools, number);
        unpack(dirs[number], 0, FILES);
        assert_int_equal(count_files(dirs[number], FILES), FILES);
        kept = 0;
        for (unsigned old = 0; old <= number; old++) {
            bool is_kept = exists(key("%s", dirs[old]));
            assert_true(!is_kept || count_files(dirs[old], FILES) == FILES);
            kept += is_kept;
        }
        if (number > CAPACITY / FILES) /* no tool has lost its whole cache */
            assert_true(kept > CAPACITY / FILES * 3 / 4);
    }
    return kept;
}

static void cache_of_packages_loses_one_package_at_a_time(void **state)
{
    static const int64_t pauses_ms[] = {10, 3000, HOUR_MS};
    for (unsigned i = 0; i < 3 * 8; i++, cache_close(state)) {
        cache_open(policies[i & 1]);
        DO(MKDIR, key("c"));
        if (i & 2) {
            cache.store.options.memory_bytes_max = 1 << 30;
            assert_int_equal(SETTING(key("c"), XATTR_LIMIT, "2mb"), 0);
        }
        assert_true(install_packages(i & 4 ? 3 : 1, pauses_ms[i / 8]) < 2 * CAPACITY / FILES);
    }
}

static void growing_cache_directory_is_logged_without_a_finding(void **state)
{
    FOR_EACH_POLICY(state)
    {
        install_packages(1, 10 * MINUTE_MS);
        expect_report("c/0", "keeps growing");
        assert_int_equal(entries_recently_dissolved(&cache.store), 0);
    }
}

static void few_later_files_dissolve_no_entry(void **state)
{
    static const unsigned sizes[] = {1, FILES, CAPACITY * 4 / 10, CAPACITY * 9 / 10};
    for (unsigned i = 0; i < 7; i++, cache_close(state)) {
        unsigned count = sizes[i / 2];
        cache_open(EVICT_LRU);
        if (i & 1)
            unpack("c/env", 0, count);
        else
            publish("c/env", count);
        for (unsigned number = 0; number < 8; number++) {
            advance_ms(HOUR_MS);
            add_file("c/env/sub", number, VALUE);
            assert_int_equal(survivors_beside_hot_file("c/env", count), count);
        }
        assert_true(is_entry("c/env"));
    }
}

static void large_later_installation_becomes_part_of_the_entry(void **state)
{
    FOR_EACH_POLICY(state)
    {
        unpack("c/env", 0, 4);
        advance_ms(HOUR_MS);
        unpack("c/env/sub/pkg", 0, 5 * FILES);
        for (unsigned number = 0; number < FILES; number++, advance_ms(HOUR_MS))
            add_file("c/env/sub/pkg", number, VALUE);
        assert_int_equal(survivors_beside_hot_file("c/env", 4), 4);
        assert_int_equal(count_files("c/env/sub/pkg", 5 * FILES), 5 * FILES);
    }
}

static void packages_that_are_unpacked_during_several_turnovers_stay_entries(void **state)
{
    static const char *const dirs[] = {"c/a", "c/b", "c/c", "c/d", "c/e", "c/f", "c/g", "c/h"};
    FOR_EACH_POLICY(state)
    {
        for (unsigned i = 0; i < 8 * FILES; i++, advance_ms(100)) {
            unpack(dirs[i % 8], i / 8, i / 8 + 1);
            fill(CAPACITY / 32);
        }
        advance_ms(HOUR_MS);
        add_file("c/a", 0, 1);
        for (unsigned i = 0; i < 8; i++)
            assert_true(is_entry(dirs[i]) && count_files(dirs[i], FILES) == FILES);
    }
}

static void small_environment_stays_whole_however_often_it_grows(void **state)
{
    FOR_EACH_POLICY(state)
    {
        for (unsigned i = 0; i < 4 * FILES; i++, advance_ms(HOUR_MS))
            unpack("c/env", i, i + 1);
        assert_int_equal(survivors_beside_hot_file("c/env", 4 * FILES), 4 * FILES);
    }
}

static void many_packages_that_are_unpacked_in_parallel_stay_entries(void **state)
{
    enum { COUNT = 20 };
    FOR_EACH_POLICY(state)
    {
        char dir[16];
        fill(CAPACITY);
        for (unsigned i = 0; i < COUNT * FILES; i++, advance_ms(10)) {
            snprintf(dir, sizeof dir, "c/%u", i % COUNT);
            unpack(dir, i / COUNT, i / COUNT + 1);
            fill(1);
            assert_true(is_entry(dir));
            assert_int_equal(count_files(dir, FILES), i / COUNT + 1);
        }
    }
}

static struct kv_ref session_key(unsigned number)
{
    return key("c/%c/sess_%016" PRIx64, "ab"[number % 2], (uint64_t)XXH3_64bits(&number, sizeof number));
}

static void restored_directories_of_sessions_keep_their_newest_files(void **state)
{
    enum { RESTORED = CAPACITY * 8 / 10 };
    FOR_EACH_POLICY(state)
    {
        DO(MKDIR, key("c/a"), .options = KV_OPT_PARENTS);
        DO(MKDIR, key("c/b"));
        for (unsigned number = 0; number < RESTORED + 2 * CAPACITY; number++) {
            advance_ms(number < RESTORED ? 0 : number == RESTORED ? 2 * HOUR_MS : 500);
            DO(SET, session_key(number), .value = ZEROS(VALUE));
            assert_true(number < RESTORED + 20 || exists(session_key(number - 20)));
        }
    }
}

static void new_download_stays_while_a_tool_reads_from_every_package(void **state)
{
    enum { COUNT = 40, PACKAGE_FILES = CAPACITY / 14 };
    FOR_EACH_POLICY(state)
    {
        char dir[16];
        for (unsigned number = 0; number < COUNT; number++, advance_ms(100)) {
            DO(SET, key("c/%u.zip", number), .value = ZEROS(VALUE));
            advance_ms(1);
            for (unsigned i = 0; i < 2 * number * PACKAGE_FILES; i++)
                RUN(GET, key("c/%u/%u", i % number, i / number % PACKAGE_FILES));
            snprintf(dir, sizeof dir, "c/%u", number);
            unpack(dir, 0, PACKAGE_FILES);
            DO(UNLINK, key("c/%u.zip", number));
        }
    }
}

static void caches_that_fill_the_store_together_are_dissolved_before_it_evicts(void **state)
{
    FOR_EACH_POLICY(state)
    {
        char dir[32];
        for (unsigned number = 0; !cache.store.stats.evicted; number++, advance_ms(1)) {
            snprintf(dir, sizeof dir, "c/%u/%u", number % 3, number);
            unpack(dir, 0, 2);
        }
        assert_false(is_entry("c/0") || is_entry("c/1") || is_entry("c/2"));
    }
}

enum { SMALL_ENTRIES = 12 }; /* none is large when they fill the store together */

static struct kv_ref result_key(unsigned function, unsigned result, const char *file)
{
    return key("c/%u/function/%016" PRIx64 "%s", function, (uint64_t)XXH3_64bits(&result, sizeof result), file);
}

/* Stores results as joblib does, in all caches at once. Only their names tell them from the next test's packages. */
static void many_small_caches_keep_their_newest_files(void **state)
{
    FOR_EACH_POLICY(state)
    {
        for (unsigned result = 0; result < 2 * CAPACITY / SMALL_ENTRIES; result++) {
            for (unsigned i = 0; i < SMALL_ENTRIES; i++, advance_ms(10)) {
                DO(MKDIR, result_key(i, result, ""), .options = KV_OPT_PARENTS);
                DO(SET, result_key(i, result, "/tmp"), .value = ZEROS(VALUE));
            }
            for (unsigned i = 0; i < SMALL_ENTRIES; i++)
                DO(RENAME, result_key(i, result, "/tmp"), .target = result_key(i, result, "/output"));
        }
    }
}

static void packages_that_have_just_filled_the_store_together_are_evicted_whole(void **state)
{
    enum { PACKAGE_FILES = CAPACITY / SMALL_ENTRIES };
    FOR_EACH_POLICY(state)
    {
        char dir[16];
        for (unsigned i = 0; i < SMALL_ENTRIES * PACKAGE_FILES; i++, advance_ms(10)) {
            snprintf(dir, sizeof dir, "c/%u", i % SMALL_ENTRIES);
            unpack(dir, i / SMALL_ENTRIES, i / SMALL_ENTRIES + 1);
        }
        assert_int_equal(cache.store.stats.evicted, 0);
        while (!cache.store.stats.evicted)
            DO(SET, key("download%u", cache.filled++), .value = ZEROS(LIMIT / 8));
        unsigned evicted = 0;
        for (unsigned i = 0; i < SMALL_ENTRIES; i++) {
            snprintf(dir, sizeof dir, "c/%u", i);
            if (exists(key("%s", dir)))
                assert_int_equal(count_files(dir, PACKAGE_FILES), PACKAGE_FILES);
            else
                evicted++;
        }
        assert_true(evicted > 0);
    }
}

/* About six files share each directory here, which is hard to recognize. */
static void hashed_directories_cost_at_most_two_points_of_hit_ratio(void **state)
{
    (void)state;
    for (unsigned i = 0; i < 4; i++) {
        struct cache_load load = {.kind = LOAD_FLAT, .policy = policies[i & 1], .files = 1500, .seed = 1};
        load.fill_s = i & 2 ? 3600 : 5;
        double flat_percent = cache_load_run(&load).hit_percent;
        load.kind = LOAD_CCACHE;
        assert_float_equal(cache_load_run(&load).hit_percent, flat_percent, 2);
    }
}

static void directories_that_are_created_in_advance_stay_entries(void **state)
{
    enum { COUNT = 10 };
    FOR_EACH_POLICY(state)
    {
        for (unsigned number = 0; number < COUNT; number++)
            DO(MKDIR, key("c/%u", number), .options = KV_OPT_PARENTS);
        advance_ms(HOUR_MS);
        fill(CAPACITY / 2);
        for (unsigned i = 0; i < COUNT * FILES; i++, advance_ms(1))
            DO(SET, key("c/%u/%u", i % COUNT, i), .value = ZEROS(10));
        assert_int_equal(cache.store.eviction.report_count, 0);
    }
}

static void many_growing_environments_stay_entries(void **state)
{
    enum { COUNT = 10 };
    FOR_EACH_POLICY(state)
    {
        char dir[16];
        for (unsigned i = 0; i < COUNT * FILES; i++, advance_ms(HOUR_MS)) {
            snprintf(dir, sizeof dir, "c/%u", i % COUNT);
            unpack(dir, i / COUNT, i / COUNT + 1);
            assert_true(is_entry(dir));
        }
    }
}

static void large_victim_with_some_later_files_is_evicted_whole(void **state)
{
    static const struct {
        int64_t delay_ms;
        unsigned files, bytes;
    } cases[] = {{HOUR_MS, 20, 100}, {HOUR_MS, 10, VALUE}, {MINUTE_MS, 40, VALUE}};
    for (size_t i = 0; i < 3; i++, cache_close(state)) {
        cache_open(EVICT_LRU);
        unpack("c/env", 0, CAPACITY / 5);
        advance_ms(cases[i].delay_ms);
        fill(CAPACITY / 4);
        for (unsigned number = 0; number < cases[i].files; number++)
            add_file("c/env/sub", number, cases[i].bytes);
        DO(SET, key("large"), .value = ZEROS(LIMIT * 9 / 10));
        assert_false(exists(key("c/env")));
    }
}

static void entry_of_many_small_files_stays_beside_large_cold_ones(void **state)
{
    enum { SMALL_FILES = 3000, LARGE_FILES = 64 };
    cache_open(EVICT_LRU);
    DO(MKDIR, key("c/env"), .options = KV_OPT_PARENTS);
    for (unsigned number = 0; number < SMALL_FILES; number++)
        add_file("c/env", number, 10);
    for (unsigned number = 0; number < 10 * LARGE_FILES; number++, advance_ms(10000)) {
        if (number % (LARGE_FILES / 4) == 0)
            DO(GET, key("c/env/late0"));
        add_file("large", number, LIMIT / LARGE_FILES);
    }
    cache_close(state);
}

static void empty_directories_stay(void **state)
{
    FOR_EACH_POLICY(state)
    {
        DO(MKDIR, key("c/logs"), .options = KV_OPT_PARENTS);
        DO(MKDIR, key("c/spool/new"), .options = KV_OPT_PARENTS);
        DO(MKDIR, key("c/app/logs"), .options = KV_OPT_PARENTS);
        unpack("c/app/cache", 0, FILES);
        DO(MKDIR, key("c/env/include"), .options = KV_OPT_PARENTS);
        unpack("c/env", 0, FILES);
        advance_ms(10000);
        fill(10 * CAPACITY);
        assert_false(exists(key("c/app/cache")) || exists(key("c/env")));
        assert_true(exists(key("c/app/logs")));
        assert_true(exists(key("c/logs")) && exists(key("c/spool/new")));
    }
}

static void lower_limit_dissolves_a_cache_instead_of_emptying_it(void **state)
{
    FOR_EACH_POLICY(state)
    {
        DO(MKDIR, key("c/tool"), .options = KV_OPT_PARENTS);
        for (unsigned number = 0; number < 200; number++)
            add_file("c/tool", number, VALUE);
        advance_ms(10000);
        assert_int_equal(SETTING(key("c"), XATTR_LIMIT, "200kb"), 0);
        while (eviction_shrink_limits(&cache.store) == -EINPROGRESS)
            continue;
        expect_warning("c/tool", "most of the cache");
        DO(LS, key("c/tool"));
        assert_in_range(cache.reply.count, 90, 100);
        advance_ms(HOUR_MS);
        assert_int_equal(entries_recently_dissolved(&cache.store), 0);
    }
}

static void package_that_exceeds_the_cache_is_reported(void **state)
{
    FOR_EACH_POLICY(state)
    {
        for (unsigned i = 0; i < 2 * CAPACITY; i++, advance_ms(1))
            unpack("c/huge", i, i + 1);
        expect_warning("c/huge", "keeps growing");
    }
}

static void small_locked_entries_dissolve_before_a_write_fails(void **state)
{
    FOR_EACH_POLICY(state)
    {
        char dir[16];
        for (unsigned number = 0; number < 2 * CAPACITY / FILES; number++, advance_ms(10000)) {
            snprintf(dir, sizeof dir, "c/%u", number);
            unpack(dir, 0, 1);
            DO(LOCK, key("%s/0", dir));
            unpack(dir, 1, FILES);
        }
        assert_non_null(strstr(cache.store.eviction.reports[0].text, "nothing else"));
        for (unsigned number = 0; number < 2 * CAPACITY / FILES; number++)
            assert_true(exists(key("c/%u/0", number)));
    }
}

static void setting_dissolves_the_entries_around_it_at_once(void **state)
{
    FOR_EACH_POLICY(state)
    {
        unpack("c/team/tool", 0, FILES);
        assert_int_equal(SETTING(key("c/team/tool"), XATTR_LIMIT, "1mb"), 0);
        assert_false(is_entry("c/team") || is_entry("c/team/tool"));
        assert_true(is_entry("c/team/tool/sub"));
    }
}

static void directory_that_left_with_its_entry_cannot_be_published(void **state)
{
    FOR_EACH_POLICY(state)
    {
        unpack("c/tool/tmp", 0, FILES / 2);
        expect_whole_until_evicted("c/tool/tmp", FILES / 2);
        unpack("c/tool/tmp", FILES / 2, FILES);
        assert_int_equal(RUN(RENAME, key("c/tool/tmp"), .target = key("c/tool/pkg")), -ENOSPC);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(directory_that_is_filled_in_place_is_kept_and_evicted_whole),
        cmocka_unit_test(setting_restores_entries_below_never),
        cmocka_unit_test(cache_of_packages_loses_one_package_at_a_time),
        cmocka_unit_test(growing_cache_directory_is_logged_without_a_finding),
        cmocka_unit_test(few_later_files_dissolve_no_entry),
        cmocka_unit_test(large_later_installation_becomes_part_of_the_entry),
        cmocka_unit_test(packages_that_are_unpacked_during_several_turnovers_stay_entries),
        cmocka_unit_test(small_environment_stays_whole_however_often_it_grows),
        cmocka_unit_test(many_packages_that_are_unpacked_in_parallel_stay_entries),
        cmocka_unit_test(restored_directories_of_sessions_keep_their_newest_files),
        cmocka_unit_test(new_download_stays_while_a_tool_reads_from_every_package),
        cmocka_unit_test(caches_that_fill_the_store_together_are_dissolved_before_it_evicts),
        cmocka_unit_test(many_small_caches_keep_their_newest_files),
        cmocka_unit_test(packages_that_have_just_filled_the_store_together_are_evicted_whole),
        cmocka_unit_test(hashed_directories_cost_at_most_two_points_of_hit_ratio),
        cmocka_unit_test(directories_that_are_created_in_advance_stay_entries),
        cmocka_unit_test(many_growing_environments_stay_entries),
        cmocka_unit_test(large_victim_with_some_later_files_is_evicted_whole),
        cmocka_unit_test(entry_of_many_small_files_stays_beside_large_cold_ones),
        cmocka_unit_test(empty_directories_stay),
        cmocka_unit_test(lower_limit_dissolves_a_cache_instead_of_emptying_it),
        cmocka_unit_test(package_that_exceeds_the_cache_is_reported),
        cmocka_unit_test(small_locked_entries_dissolve_before_a_write_fails),
        cmocka_unit_test(setting_dissolves_the_entries_around_it_at_once),
        cmocka_unit_test(directory_that_left_with_its_entry_cannot_be_published),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
