/* Tests a mount's replies to in-use queries, in particular while other requests are in flight. */
#include "fsd/cache/inuse_replies.h"
#include "kvcore/base/limits.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

struct fixture {
    struct lookup_counts inodes;
    struct inuse_replies replies;
    uint64_t number;  /* the number of the last query that was replied to */
    uint64_t held[8]; /* the inodes in the last reply */
    size_t count, total, unpinned, unused;
};

static void on_keep(void *user, uint64_t number, const struct kv_ref *inodes, size_t count)
{
    struct fixture *fixture = user;
    assert_true(number == 0 || number > fixture->number);
    fixture->number = number ? number : fixture->number;
    fixture->count = count;
    fixture->total += count;
    for (size_t i = 0; i < count && i < 8; i++)
        fixture->held[i] = inodes[i].id;
}

static int setup(void **state)
{
    static struct fixture fixture;
    fixture = (struct fixture){0};
    inuse_replies_init(&fixture.replies, &fixture.inodes);
    fixture.replies.send_keep = on_keep;
    fixture.replies.user = &fixture;
    *state = &fixture;
    return 0;
}

static int teardown(void **state)
{
    struct fixture *fixture = *state;
    inuse_replies_reset(&fixture->replies);
    lookup_counts_close(&fixture->inodes);
    return 0;
}

static void add_query(struct fixture *fixture, uint64_t number, uint64_t id)
{
    inuse_replies_add_query(&fixture->replies, &(struct kv_inuse_query){number, &id, 1});
}

static void inode_that_the_kernel_references_is_held_for_each_query(void **state)
{
    struct fixture *fixture = *state;
    uint64_t ids[] = {5, 6, 7};
    lookup_counts_add(&fixture->inodes, 6);
    inuse_replies_add_query(&fixture->replies, &(struct kv_inuse_query){1, ids, 3});
    assert_int_equal(fixture->number, 1);
    assert_int_equal(fixture->count, 1);
    assert_int_equal(fixture->held[0], 6);
    add_query(fixture, 2, 6);
    assert_int_equal(fixture->number, 2);
    assert_int_equal(fixture->count, 1); /* a failover may have lost the first hold */
    assert_int_equal(lookup_counts_forget(&fixture->inodes, 6, 1), 2);
}

static void inode_from_a_reply_in_flight_is_held(void **state)
{
    struct fixture *fixture = *state;
    unsigned generation = inuse_replies_begin_request(&fixture->replies);
    add_query(fixture, 1, 42);
    assert_int_equal(fixture->number, 0);
    lookup_counts_add(&fixture->inodes, 42);
    inuse_replies_end_request(&fixture->replies, generation);
    assert_int_equal(fixture->number, 1);
    assert_int_equal(fixture->held[0], 42);
}

static void on_unused(void *user, uint64_t id)
{
    assert_int_equal(id, 7);
    ((struct fixture *)user)->unused++;
}

static void inode_is_unused_only_after_all_earlier_requests(void **state)
{
    struct fixture *fixture = *state;
    struct inuse_replies *replies = &fixture->replies;
    replies->on_unused = on_unused;
    unsigned generation = inuse_replies_begin_request(replies);
    inuse_replies_add_query(replies, &(struct kv_inuse_query){1, (const uint64_t[]){6, 7}, 2});
    lookup_counts_add(&fixture->inodes, 6);
    inuse_replies_end_request(replies, generation);
    assert_int_equal(fixture->unused, 1);

    generation = inuse_replies_begin_request(replies);
    add_query(fixture, 2, 8);
    inuse_replies_begin_request(replies);
    add_query(fixture, 3, 9);
    inuse_replies_send_overdue(replies);
    inuse_replies_send_overdue(replies);
    inuse_replies_end_request(replies, generation);
    assert_int_equal(fixture->number, 3);
    assert_int_equal(fixture->unused, 1);
}

static void continuous_requests_do_not_stall_replies(void **state)
{
    struct fixture *fixture = *state;
    unsigned in_flight = inuse_replies_begin_request(&fixture->replies);
    for (uint64_t number = 1; number < 100; number++) {
        add_query(fixture, number, number);
        unsigned next = inuse_replies_begin_request(&fixture->replies);
        inuse_replies_end_request(&fixture->replies, in_flight);
        in_flight = next;
        assert_in_range(fixture->number, number - 1, number);
    }
    inuse_replies_end_request(&fixture->replies, in_flight);
    assert_int_equal(fixture->number, 99);
}

static void queries_of_an_ended_session_are_discarded(void **state)
{
    struct fixture *fixture = *state;
    unsigned generation = inuse_replies_begin_request(&fixture->replies);
    add_query(fixture, 1, 1);
    add_query(fixture, 2, 1);
    inuse_replies_reset(&fixture->replies);
    add_query(fixture, 1, 1); /* from the next session */
    assert_int_equal(fixture->number, 0);
    inuse_replies_end_request(&fixture->replies, generation);
    assert_int_equal(fixture->number, 1);
}

static void long_inode_list_is_split_across_requests(void **state)
{
    struct fixture *fixture = *state;
    unsigned generation = inuse_replies_begin_request(&fixture->replies);
    for (uint64_t id = 2; id < REFS_MAX + 12; id++) {
        lookup_counts_add(&fixture->inodes, id);
        add_query(fixture, id, id);
    }
    inuse_replies_end_request(&fixture->replies, generation);
    assert_int_equal(fixture->total, REFS_MAX + 10);
    assert_true(fixture->count <= REFS_MAX);
}

static void stuck_request_delays_a_query_for_two_timer_periods(void **state)
{
    struct fixture *fixture = *state;
    unsigned generation = inuse_replies_begin_request(&fixture->replies);
    for (uint64_t number = 1; number <= 3; number++) {
        lookup_counts_add(&fixture->inodes, number + 10);
        add_query(fixture, number, number + 10);
        assert_true(inuse_replies_send_overdue(&fixture->replies));
        assert_int_equal(fixture->number, number - 1);
    }
    assert_false(inuse_replies_send_overdue(&fixture->replies));
    assert_int_equal(fixture->total, 3);
    inuse_replies_end_request(&fixture->replies, generation);
}

static void partial_reply_holds_each_inode_once_and_leaves_the_query_open(void **state)
{
    struct fixture *fixture = *state;
    unsigned generation = inuse_replies_begin_request(&fixture->replies);
    lookup_counts_add(&fixture->inodes, 11);
    lookup_counts_add(&fixture->inodes, 12);
    for (uint64_t number = 1; number <= 3; number++) {
        add_query(fixture, number, number + 10);
        assert_true(inuse_replies_send_partial(&fixture->replies));
    }
    assert_int_equal(fixture->total, 2);
    assert_int_equal(fixture->number, 0);
    lookup_counts_add(&fixture->inodes, 13);
    inuse_replies_end_request(&fixture->replies, generation);
    assert_int_equal(fixture->total, 3);
    assert_int_equal(fixture->held[0], 13);
    assert_int_equal(fixture->number, 3);
    assert_false(inuse_replies_send_partial(&fixture->replies));
}

static void query_after_a_reconnect_waits_for_both_generations(void **state)
{
    struct fixture *fixture = *state;
    unsigned first = inuse_replies_begin_request(&fixture->replies);
    add_query(fixture, 1, 11);
    inuse_replies_reset(&fixture->replies);
    unsigned second = inuse_replies_begin_request(&fixture->replies);
    add_query(fixture, 2, 11);
    assert_true(inuse_replies_send_partial(&fixture->replies));
    inuse_replies_end_request(&fixture->replies, first);
    assert_int_equal(fixture->number, 0);
    inuse_replies_end_request(&fixture->replies, second);
    assert_int_equal(fixture->number, 2);
}

static bool on_unpin(void *user, uint64_t id)
{
    struct fixture *fixture = user;
    assert_true(lookup_counts_get(&fixture->inodes, id) > 0);
    fixture->unpinned++;
    return true;
}

static void inode_pinned_only_by_a_dentry_is_not_held(void **state)
{
    struct fixture *fixture = *state;
    uint64_t ids[] = {5, 6, 7};
    fixture->replies.unpin = on_unpin;
    lookup_counts_add(&fixture->inodes, 5);
    lookup_counts_add(&fixture->inodes, 6);
    inuse_replies_add_query(&fixture->replies, &(struct kv_inuse_query){1, ids, 3});
    add_query(fixture, 2, 8);
    assert_true(inuse_replies_send_overdue(&fixture->replies) && inuse_replies_send_overdue(&fixture->replies));
    assert_int_equal(fixture->unpinned, 2);
    assert_int_equal(fixture->number, 0);
    assert_false(lookup_counts_forget(&fixture->inodes, 5, 1));
    inuse_replies_on_unpinned(&fixture->replies);
    assert_int_equal(fixture->number, 2);
    assert_int_equal(fixture->total, 1);
    assert_int_equal(fixture->held[0], 6);
}

static void an_overdue_query_unpins_its_inodes_without_waiting(void **state)
{
    struct fixture *fixture = *state;
    unsigned generation = inuse_replies_begin_request(&fixture->replies);
    fixture->replies.unpin = on_unpin;
    lookup_counts_add(&fixture->inodes, 5);
    add_query(fixture, 1, 5);
    assert_true(inuse_replies_send_overdue(&fixture->replies));
    assert_false(inuse_replies_send_overdue(&fixture->replies));
    assert_int_equal(fixture->unpinned, 1);
    assert_int_equal(fixture->number, 1);
    inuse_replies_on_unpinned(&fixture->replies);
    inuse_replies_end_request(&fixture->replies, generation);
    assert_int_equal(fixture->total, 1);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        TEST(inode_that_the_kernel_references_is_held_for_each_query),
        TEST(inode_from_a_reply_in_flight_is_held),
        TEST(inode_is_unused_only_after_all_earlier_requests),
        TEST(continuous_requests_do_not_stall_replies),
        TEST(queries_of_an_ended_session_are_discarded),
        TEST(stuck_request_delays_a_query_for_two_timer_periods),
        TEST(long_inode_list_is_split_across_requests),
        TEST(inode_pinned_only_by_a_dentry_is_not_held),
        TEST(partial_reply_holds_each_inode_once_and_leaves_the_query_open),
        TEST(query_after_a_reconnect_waits_for_both_generations),
        TEST(an_overdue_query_unpins_its_inodes_without_waiting),
    };
    return cmocka_run_group_tests_name("fsd_inuse_replies", tests, NULL, NULL);
}
