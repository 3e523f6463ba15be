/* Tests when a primary that shuts down reports the end of its switchover. */
#include "replica/host/replication_internal.h"

#include <setjmp.h>
#include <stdio.h>

#include <cmocka.h>

static struct replication replication;
static struct primary_link primary_link;
static unsigned reports;

static void on_switched(void *user)
{
    (void)user;
    reports++;
}

/* Sets up a former primary that has just switched over, and has no link to the new primary yet. */
static int setup(void **state)
{
    (void)state;
    replication = (struct replication){.on_switched = on_switched, .reconnect_until_ms = INT64_MAX};
    primary_link.state = PRIMARY_LINK_CONNECTING;
    reports = 0;
    return 0;
}

static void a_switchover_is_reported_once_the_old_primary_is_streaming(void **state)
{
    (void)state;
    replication_poll_switchover(&replication);
    assert_int_equal(reports, 0);

    replication.primary_link = &primary_link;
    replication_poll_switchover(&replication);
    assert_int_equal(reports, 0);

    primary_link.state = PRIMARY_LINK_STREAMING;
    replication_poll_switchover(&replication);
    assert_int_equal(reports, 1);

    replication_poll_switchover(&replication);
    assert_int_equal(reports, 1);
}

static void a_switchover_is_reported_without_a_link_after_the_timeout(void **state)
{
    (void)state;
    replication.reconnect_until_ms = 0;
    replication_poll_switchover(&replication);
    assert_int_equal(reports, 1);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(a_switchover_is_reported_once_the_old_primary_is_streaming, setup),
        cmocka_unit_test_setup(a_switchover_is_reported_without_a_link_after_the_timeout, setup),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
