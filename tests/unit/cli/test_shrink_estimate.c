/* When `kv config` warns that a change evicts most of the data. tests/cli/shrink.bats has the warning itself. */
#include "kvcore/cli/cmd/shrink_estimate.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { MIB = 1 << 20, STORED_BYTES = 8 * MIB };

static struct shrink_settings parse(const char *max, const char *policy)
{
    struct shrink_settings settings;
    shrink_estimate_set_max(&settings, max);
    shrink_estimate_set_policy(&settings, policy);
    return settings;
}

static uint64_t estimate(struct shrink_settings before, struct shrink_settings after)
{
    return shrink_estimate_bytes(&(struct shrink_node){.stored_bytes = STORED_BYTES, .before = before, .after = after});
}

static bool warns_of_limit(const char *max)
{
    uint64_t evicted_bytes = estimate(parse("64mb", "allkeys-lru"), parse(max, "allkeys-lru"));
    return shrink_estimate_needs_warning(STORED_BYTES, evicted_bytes);
}

static void the_policy_after_the_change_decides(void **state)
{
    (void)state;
    assert_int_equal(estimate(parse("64mb", "allkeys-lru"), parse("2mb", "noeviction")), 0);
    assert_int_equal(estimate(parse("64mb", "noeviction"), parse("2mb", "allkeys-lru")), 6 * MIB);
    assert_int_equal(estimate(parse("2mb", "volatile-ttl"), parse("2mb", "allkeys-lfu")), 6 * MIB);
    assert_int_equal(estimate(parse("2mb", "volatile-ttl"), parse("64mb", "noeviction")), 0);
}

static void volatile_ttl_evicts_only_if_files_expire(void **state)
{
    struct shrink_node node = {
        .stored_bytes = STORED_BYTES, .before = parse("2mb", "noeviction"), .after = parse("2mb", "volatile-ttl")};
    (void)state;
    assert_int_equal(shrink_estimate_bytes(&node), 0);

    node.has_expiring_files = true;
    assert_int_equal(shrink_estimate_bytes(&node), 6 * MIB);
}

static void only_the_loss_of_more_than_half_needs_a_warning(void **state)
{
    (void)state;
    assert_true(warns_of_limit("3900kb"));
    assert_true(warns_of_limit("4095kb"));
    assert_false(warns_of_limit("4mb"));
    assert_false(warns_of_limit("4500kb"));
    assert_false(warns_of_limit("32mb"));
    assert_false(warns_of_limit("invalid"));
}

static void a_store_above_its_limit_evicts_more_only_for_stricter_settings(void **state)
{
    const struct shrink_settings before = parse("2mb", "allkeys-lru");
    (void)state;
    assert_int_equal(estimate(before, parse("3mb", "allkeys-lru")), 0);
    assert_int_equal(estimate(before, parse("2mb", "allkeys-lfu")), 0);
    assert_int_equal(estimate(before, parse("1mb", "allkeys-lru")), 7 * MIB);
}

static void a_cache_with_a_bucket_evicts_only_for_what_must_stay_in_memory(void **state)
{
    struct shrink_node node = {.stored_bytes = STORED_BYTES,
                               .movable_bytes = 6 * MIB,
                               .before = parse("64mb", "allkeys-lru"),
                               .after = parse("2mb", "allkeys-lru")};
    (void)state;
    assert_int_equal(shrink_estimate_bytes(&node), 0);

    node.after = parse("1mb", "allkeys-lru");
    assert_int_equal(shrink_estimate_bytes(&node), STORED_BYTES / 2);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_policy_after_the_change_decides),
        cmocka_unit_test(volatile_ttl_evicts_only_if_files_expire),
        cmocka_unit_test(only_the_loss_of_more_than_half_needs_a_warning),
        cmocka_unit_test(a_store_above_its_limit_evicts_more_only_for_stricter_settings),
        cmocka_unit_test(a_cache_with_a_bucket_evicts_only_for_what_must_stay_in_memory),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
