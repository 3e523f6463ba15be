/* Tests the decisions of a mount and of its client about the cache lease. */
#include "fsd/cache/cache_lease.h"
#include "kvcore/client/lease.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static struct cache_lease lease_until(int64_t end_ms)
{
    struct cache_lease lease = {.is_held = true, .session_end_ms = 9000};
    cache_lease_renew(&lease, end_ms, false);
    return lease;
}

static void pending_recalls_delay_a_renewal_but_not_an_earlier_end(void **state)
{
    (void)state;
    struct cache_lease lease = lease_until(800);
    cache_lease_renew(&lease, 2000, true);
    assert_true(cache_lease_is_valid(&lease, 799));
    assert_false(cache_lease_is_valid(&lease, 800));
    assert_true(cache_lease_has_session(&lease, 800));
    cache_lease_on_recalled(&lease);
    assert_true(cache_lease_is_valid(&lease, 1999));
    cache_lease_renew(&lease, 1500, true);
    assert_false(cache_lease_is_valid(&lease, 1500));
}

static void late_renewal_releases_only_the_calls_before_its_end(void **state)
{
    (void)state;
    struct cache_lease lease = lease_until(800);
    assert_true(cache_lease_must_wait(&lease, false, 900, 3000));
    cache_lease_renew(&lease, 1000, false);
    assert_false(cache_lease_must_wait(&lease, false, 900, 3000));
    assert_true(cache_lease_must_wait(&lease, false, 1000, 3000));
}

static void root_waits_once_in_each_outage(void **state)
{
    (void)state;
    struct cache_lease lease = lease_until(800);
    assert_true(cache_lease_must_wait(&lease, true, 4000, 4000));
    assert_false(cache_lease_must_wait(&lease, true, 5000, 5000));
    assert_true(cache_lease_must_wait(&lease, false, 5000, 5000));
    cache_lease_renew(&lease, 6000, false);
    assert_false(cache_lease_is_outage(&lease, 5500));
    assert_true(cache_lease_must_wait(&lease, true, 8000, 8000));
}

static void only_the_items_that_each_call_checks_time_out(void **state)
{
    (void)state;
    struct cache_lease lease = lease_until(800);
    for (enum cache_lease_item item = 0; item <= CACHE_LEASE_OTHER; item++) {
        assert_true(cache_lease_limit_timeout(&lease, item, 60, 300) == (item == CACHE_LEASE_OTHER ? 60 : 0.5));
        assert_true(cache_lease_limit_timeout(&lease, item, 0.25, 300) == 0.25);
        assert_true(cache_lease_limit_timeout(&lease, item, 60, 800) == 0);
    }
}

static void distant_client_declines_and_no_promise_grows(void **state)
{
    (void)state;
    assert_int_equal(lease_choose_cache_ms(0, 1000, 300), 1000);
    assert_int_equal(lease_choose_cache_ms(0, 1000, 301), 0);
    assert_int_equal(lease_choose_cache_ms(1000, 1000, 5000), 1000);
    assert_int_equal(lease_choose_cache_ms(1000, 0, 0), 1000);
    assert_int_equal(lease_choose_cache_ms(1000, 2000, 0), 1000);
    assert_int_equal(lease_choose_cache_ms(1000, 500, 0), 500);
}

static void cache_lease_starts_at_sending_and_ends_with_the_session(void **state)
{
    (void)state;
    struct lease lease;
    lease_begin(&lease, 10000, 100, 400);
    assert_int_equal(lease_cache_end_ms(&lease, 1000), 900);
    assert_int_equal(lease_cache_end_ms(&lease, 0), 9100);
    assert_int_equal(lease_cache_end_ms(&lease, 60000), 9100);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(pending_recalls_delay_a_renewal_but_not_an_earlier_end),
        cmocka_unit_test(late_renewal_releases_only_the_calls_before_its_end),
        cmocka_unit_test(root_waits_once_in_each_outage),
        cmocka_unit_test(only_the_items_that_each_call_checks_time_out),
        cmocka_unit_test(distant_client_declines_and_no_promise_grows),
        cmocka_unit_test(cache_lease_starts_at_sending_and_ends_with_the_session),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
