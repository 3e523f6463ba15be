/* Tests how long a client trusts its leases. */
#include "kvcore/client/lease.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

static void leases_are_valid_for_nine_tenths_of_the_duration_from_the_request(void **state)
{
    (void)state;
    struct lease lease = {0};
    assert_true(lease_begin(&lease, 1000, 100, 300));
    assert_false(lease_check_expiry(&lease, 999));
    assert_true(lease_check_expiry(&lease, 1000));
    assert_false(lease.held);
    assert_false(lease_check_expiry(&lease, 1001)); /* expiry is reported only once */
}

static void reply_renews_from_the_time_of_its_request(void **state)
{
    (void)state;
    struct lease lease = {0};
    assert_true(lease_begin(&lease, 1000, 0, 0));
    assert_true(lease_renew(&lease, 400, 800));
    assert_false(lease_check_expiry(&lease, 1299));
    assert_true(lease_renew(&lease, 200, 1000)); /* a reply to an older request does not shorten the lease */
    assert_false(lease_check_expiry(&lease, 1299));
    assert_true(lease_check_expiry(&lease, 1300));
    assert_false(lease_renew(&lease, 400, 1350)); /* the renewed lease would already have expired */
    assert_true(lease_renew(&lease, 1300, 1400));
    assert_true(lease.held);
}

static void late_reply_does_not_mask_the_expiry(void **state)
{
    (void)state;
    struct lease lease = {0};
    assert_true(lease_begin(&lease, 1000, 0, 0));
    assert_false(lease_renew(&lease, 333, 5000)); /* the process was stopped, and reads this reply first */
    assert_true(lease_check_expiry(&lease, 5000));
}

static void ping_is_due_every_third_of_the_duration_and_expiry_is_checked_on_time(void **state)
{
    (void)state;
    struct lease lease = {0};
    assert_false(lease_check_ping(&lease, 1000)); /* no leases, no pings */
    assert_true(lease_begin(&lease, 900, 0, 0));
    assert_int_equal(lease_next_ms(&lease), 300);
    assert_false(lease_check_ping(&lease, 299));
    assert_true(lease_check_ping(&lease, 310));
    assert_false(lease_check_ping(&lease, 310));
    assert_true(lease_check_ping(&lease, 610));
    assert_int_equal(lease_next_ms(&lease), 810); /* the lease expires before the next ping */
    lease_end(&lease);
    assert_false(lease_renew(&lease, 900, 900));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(leases_are_valid_for_nine_tenths_of_the_duration_from_the_request),
        cmocka_unit_test(reply_renews_from_the_time_of_its_request),
        cmocka_unit_test(late_reply_does_not_mask_the_expiry),
        cmocka_unit_test(ping_is_due_every_third_of_the_duration_and_expiry_is_checked_on_time),
    };
    return cmocka_run_group_tests_name("lease", tests, NULL, NULL);
}
