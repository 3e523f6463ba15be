/* Tests that a limit evicts the coldest files below its directory, wherever they are. */
#include "tests/support/cache_load.h"
#include "tests/support/limit_fixture.h"

enum { POINTS_MAX = 2, LOAD_FILES = 600, HOT = FITS / 3 };

static void expect_hit_ratio_of_maxmemory(enum cache_load_kind kind, bool is_cached)
{
    struct cache_load load = {.kind = kind, .files = LOAD_FILES, .fill_s = 3600, .is_cached = is_cached, .seed = 1};
    for (load.policy = EVICT_LRU; load.policy <= EVICT_LFU; load.policy++) {
        load.bound = BOUND_MAXMEMORY;
        double expected = cache_load_run(&load).hit_percent;
        for (load.bound = BOUND_LIMIT; load.bound < BOUND_KINDS; load.bound++) {
            double percent = cache_load_run(&load).hit_percent;
            print_message("%s, %s: %.1f %% hits, and %.1f %% with maxmemory\n", cache_load_names[kind],
                          evict_policy_names[load.policy], percent, expected);
            assert_true(percent + POINTS_MAX >= expected);
        }
    }
}

static void hit_ratio_is_close_to_that_of_maxmemory(void **state)
{
    (void)state;
    for (enum cache_load_kind kind = LOAD_PROJECTS; kind <= LOAD_UNITS; kind++)
        expect_hit_ratio_of_maxmemory(kind, false);
}

static void hit_ratio_of_cached_reads_is_close_to_that_of_maxmemory(void **state)
{
    (void)state;
    for (enum cache_load_kind kind = LOAD_PROJECTS; kind <= LOAD_UNITS; kind++)
        expect_hit_ratio_of_maxmemory(kind, true);
}

/* Reads each file many times, because an LFU counter of a few reads can decay to that of a new file. */
static void read_files(const char *dir, unsigned count)
{
    enum { READS = 20 };
    for (unsigned i = 0; i < count * READS; i++)
        DO(GET, key("%s/%u", dir, i / READS));
}

static void write_beside_hot_files(unsigned from, unsigned to)
{
    for (unsigned i = from; i < to; i++, advance_ms(1)) {
        if (i % (FITS / 10) == 0) /* more reads would end so many ticks that all cold files had the maximum age */
            read_files("a/hot", HOT);
        put_files("a/cold", i, i + 1);
    }
}

static void directory_in_use_loses_nothing_from_the_first_pass_on(void **state)
{
    for (enum evict_policy policy = EVICT_LRU; policy <= EVICT_LFU; policy++, close_limited(state)) {
        open_limited(policy);
        put_files("a/hot", 0, HOT);
        write_beside_hot_files(0, 3 * FITS);
        assert_int_equal(count_files("a/hot", 0, HOT), HOT);
    }
}

static void very_old_units_that_are_locked_do_not_hide_the_cold_files(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    DO(MKDIR, key("a/units"));
    assert_int_equal(SETTING(key("a/units"), XATTR_EVICT, "unit"), 0);
    for (unsigned i = 0; i < FITS / 5; i++) {
        DO(SET, key("a/units/%u/lock", i));
        DO(LOCK, key("a/units/%u/lock", i));
    }
    put_files("a/hot", 0, HOT);
    write_beside_hot_files(0, 3 * FITS);
    assert_int_equal(count_files("a/hot", 0, HOT), HOT);
}

static void write_succeeds_if_all_files_are_in_use(void **state)
{
    for (enum evict_policy policy = EVICT_LRU; policy <= EVICT_LFU; policy++, close_limited(state)) {
        open_limited(policy);
        put_files("a", 0, FITS);
        for (unsigned next = FITS; next < 2 * FITS; next++) {
            for (unsigned i = 0; i < next; i++)
                RUN(GET, key("a/%u", i));
            put_files("a", next, next + 1);
            assert_in_range(usage("a"), MAX - 2 * CHARGE, MAX);
        }
    }
}

static void write_finds_the_only_victim_among_colder_locked_units(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    assert_int_equal(SETTING(key("a"), XATTR_EVICT, "unit"), 0);
    for (unsigned i = 0; i < 1000; i++) {
        DO(SET, key("a/%u/lock", i));
        DO(LOCK, key("a/%u/lock", i));
    }
    DO(SET, key("a/victim"), .value = ZEROS(MAX - usage("a") - CHARGE));
    DO(SET, key("a/new"), .value = ZEROS(5 * SIZE));
    assert_false(exists(key("a/victim")));
}

static void volatile_ttl_keeps_the_directory_that_expires_last(void **state)
{
    (void)state;
    open_limited(EVICT_TTL);
    for (unsigned i = 0; i < HOT; i++)
        DO(SET, key("a/late/%u", i), .value = ZEROS(SIZE), .options = KV_OPT_TTL, .ttl_ms = 2000000);
    for (unsigned i = 0; i < 3 * FITS; i++, advance_ms(1))
        DO(SET, key("a/soon/%u", i), .value = ZEROS(SIZE), .options = KV_OPT_TTL, .ttl_ms = 1000000);
    assert_int_equal(count_files("a/late", 0, HOT), HOT);
}

/* Each run changes the policy at another position of the hand. */
static void new_policy_does_not_use_the_old_cutoff(void **state)
{
    for (unsigned written = FITS; written < FITS + FITS / 8; written += 5, close_limited(state)) {
        open_limited(EVICT_LRU);
        put_files("a/hot", 0, HOT);
        write_beside_hot_files(0, written);
        evict_set_policy(&cache.store.evict, EVICT_TTL);
        for (unsigned i = 0; i < written; i++) {
            RUN(EXPIRE, key("a/hot/%u", i), .ttl_ms = 2000000);
            RUN(EXPIRE, key("a/cold/%u", i), .ttl_ms = 1000000 + i);
        }
        put_files("a/new", 0, FITS / 10);
        assert_int_equal(count_files("a/hot", 0, HOT), HOT);
        assert_int_equal(count_files("a/cold", written - HOT, written), HOT);
    }
}

/* The session cannot yield, like that of an embedded mount. */
static void small_writes_share_the_first_pass(void **state)
{
    (void)state;
    enum { NAMES = 20000 };
    unsigned next = 0;
    open_limited(EVICT_LRU);
    set_limit("a", "1920000");
    while (next <= NAMES)
        DO(SET, key("a/%u", next++));
    assert_false(limit_at("a")->hand.has_passed);
    while (next < 2 * NAMES) {
        DO(SET, key("a/%u", next++));
        assert_true(usage("a") <= 1920000 + 1920000 / 64);
    }
    assert_true(usage("a") <= 1920000);
}

/* The unit is older than "a/new", so it is the request's last lookup, but not its highest id. */
static void unit_is_rejected_early_if_its_writes_also_fill_another_limit(void **state)
{
    (void)state;
    open_limited(EVICT_LRU);
    set_limit("b", "200000");
    DO(MKDIR, key("b/units/one"), .options = KV_OPT_PARENTS);
    assert_int_equal(SETTING(key("b/units"), XATTR_EVICT, "unit"), 0);
    DO(MKDIR, key("a/new"));
    put_files("a/new", 0, FITS);
    put_files("b", 0, FITS);

    for (unsigned i = 0; !cache.reply.error; i++) {
        const struct kv_ref keys[] = {key("a/new/large%u", i), key("b/units/one/%u", i)};
        const struct bytes values[] = {ZEROS(5000), ZEROS(5000)};
        assert_true(i < FITS);
        cache_run(&(struct kv_request){.op = KV_OP_MSET, .inodes = keys, .values = values, .inode_count = 2});
    }
    assert_in_range(count_files("b", 0, FITS), FITS / 2, FITS * 3 / 4);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(hit_ratio_is_close_to_that_of_maxmemory),
        cmocka_unit_test(hit_ratio_of_cached_reads_is_close_to_that_of_maxmemory),
        cmocka_unit_test(directory_in_use_loses_nothing_from_the_first_pass_on),
        LIMIT_TEST(very_old_units_that_are_locked_do_not_hide_the_cold_files),
        cmocka_unit_test(write_succeeds_if_all_files_are_in_use),
        LIMIT_TEST(write_finds_the_only_victim_among_colder_locked_units),
        LIMIT_TEST(volatile_ttl_keeps_the_directory_that_expires_last),
        cmocka_unit_test(new_policy_does_not_use_the_old_cutoff),
        LIMIT_TEST(small_writes_share_the_first_pass),
        LIMIT_TEST(unit_is_rejected_early_if_its_writes_also_fill_another_limit),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
