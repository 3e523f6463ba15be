/* Tests a mount's answer to the question which nodes it still uses, whatever is in flight meanwhile. */
#include "fsd/cache/inuse_replies.h"
#include "kvcore/base/limits.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>

#include <cmocka.h>

struct fixture {
    struct lookup_counts inodes;
    struct inuse_replies gone;
    uint64_t number;  /* answered so far */
    uint64_t kept[8]; /* of the last answer */
    size_t count, total, unpinned;
};

static void on_keep(void *user, uint64_t number, const struct kv_ref *nodes, size_t count)
{
    struct fixture *fixture = user;
    assert_true(number == 0 || number > fixture->number);
    fixture->number = number ? number : fixture->number;
    fixture->count = count;
    fixture->total += count;
    for (size_t i = 0; i < count && i < 8; i++)
        fixture->kept[i] = nodes[i].id;
}

static int begin(void **state)
{
    static struct fixture fixture;
    fixture = (struct fixture){0};
    inuse_replies_init(&fixture.gone, &fixture.inodes);
    fixture.gone.send_keep = on_keep;
    fixture.gone.user = &fixture;
    *state = &fixture;
    return 0;
}

static int end(void **state)
{
    struct fixture *fixture = *state;
    inuse_replies_close(&fixture->gone);
    lookup_counts_close(&fixture->inodes);
    return 0;
}

static void ask(struct fixture *fixture, uint64_t number, uint64_t id)
{
    inuse_replies_add_query(&fixture->gone, &(struct kv_inuse_query){number, &id, 1});
}

static void what_the_kernel_knows_is_kept_once(void **state)
{
    struct fixture *fixture = *state;
    uint64_t ids[] = {5, 6, 7};
    lookup_counts_add(&fixture->inodes, 6);
    inuse_replies_add_query(&fixture->gone, &(struct kv_inuse_query){1, ids, 3});
    assert_int_equal(fixture->number, 1);
    assert_int_equal(fixture->count, 1);
    assert_int_equal(fixture->kept[0], 6);
    ask(fixture, 2, 6);
    assert_int_equal(fixture->number, 2);
    assert_int_equal(fixture->count, 0);
    assert_true(lookup_counts_forget(&fixture->inodes, 6, 1)); /* and is to be released then */
}

static void what_an_answer_on_its_way_tells_of_is_kept(void **state)
{
    struct fixture *fixture = *state;
    unsigned era = inuse_replies_begin_request(&fixture->gone);
    ask(fixture, 1, 42);
    assert_int_equal(fixture->number, 0);
    lookup_counts_add(&fixture->inodes, 42);
    inuse_replies_end_request(&fixture->gone, era);
    assert_int_equal(fixture->number, 1);
    assert_int_equal(fixture->kept[0], 42);
}

static void requests_that_never_pause_hold_no_answer_up(void **state)
{
    struct fixture *fixture = *state;
    unsigned under_way = inuse_replies_begin_request(&fixture->gone);
    for (uint64_t number = 1; number < 100; number++) {
        ask(fixture, number, number);
        unsigned next = inuse_replies_begin_request(&fixture->gone);
        inuse_replies_end_request(&fixture->gone, under_way);
        under_way = next;
        assert_in_range(fixture->number, number - 1, number);
    }
    inuse_replies_end_request(&fixture->gone, under_way);
    assert_int_equal(fixture->number, 99);
}

static void questions_of_a_session_that_has_ended_are_forgotten(void **state)
{
    struct fixture *fixture = *state;
    unsigned era = inuse_replies_begin_request(&fixture->gone);
    ask(fixture, 1, 1);
    ask(fixture, 2, 1);
    inuse_replies_reset(&fixture->gone);
    ask(fixture, 1, 1); /* of the next session */
    assert_int_equal(fixture->number, 0);
    inuse_replies_end_request(&fixture->gone, era);
    assert_int_equal(fixture->number, 1);
}

static void more_than_fit_one_request_are_kept_in_several(void **state)
{
    struct fixture *fixture = *state;
    unsigned era = inuse_replies_begin_request(&fixture->gone);
    for (uint64_t id = 2; id < REFS_MAX + 12; id++) {
        lookup_counts_add(&fixture->inodes, id);
        ask(fixture, id, id);
    }
    inuse_replies_end_request(&fixture->gone, era);
    assert_int_equal(fixture->total, REFS_MAX + 10);
    assert_true(fixture->count <= REFS_MAX);
}

static void a_request_that_never_ends_holds_questions_up_for_two_hurries(void **state)
{
    struct fixture *fixture = *state;
    unsigned era = inuse_replies_begin_request(&fixture->gone);
    for (uint64_t number = 1; number <= 3; number++) {
        lookup_counts_add(&fixture->inodes, number + 10);
        ask(fixture, number, number + 10);
        assert_true(inuse_replies_send_overdue(&fixture->gone));
        assert_int_equal(fixture->number, number - 1);
    }
    assert_false(inuse_replies_send_overdue(&fixture->gone));
    assert_int_equal(fixture->total, 3);
    inuse_replies_end_request(&fixture->gone, era);
}

static bool on_unpin(void *user, uint64_t id)
{
    struct fixture *fixture = user;
    assert_true(lookup_counts_get(&fixture->inodes, id) > 0);
    fixture->unpinned++;
    return true;
}

static void an_inode_that_only_a_dentry_pins_is_not_kept(void **state)
{
    struct fixture *fixture = *state;
    uint64_t ids[] = {5, 6, 7};
    fixture->gone.unpin = on_unpin;
    lookup_counts_add(&fixture->inodes, 5);
    lookup_counts_add(&fixture->inodes, 6);
    inuse_replies_add_query(&fixture->gone, &(struct kv_inuse_query){1, ids, 3});
    ask(fixture, 2, 8);
    assert_true(inuse_replies_send_overdue(&fixture->gone) && inuse_replies_send_overdue(&fixture->gone));
    assert_int_equal(fixture->unpinned, 2);
    assert_int_equal(fixture->number, 0);
    assert_false(lookup_counts_forget(&fixture->inodes, 5, 1));
    inuse_replies_on_unpinned(&fixture->gone);
    assert_int_equal(fixture->number, 2);
    assert_int_equal(fixture->total, 1);
    assert_int_equal(fixture->kept[0], 6);
}

static void an_overdue_query_unpins_its_inodes_without_waiting(void **state)
{
    struct fixture *fixture = *state;
    unsigned era = inuse_replies_begin_request(&fixture->gone);
    fixture->gone.unpin = on_unpin;
    lookup_counts_add(&fixture->inodes, 5);
    ask(fixture, 1, 5);
    assert_true(inuse_replies_send_overdue(&fixture->gone));
    assert_false(inuse_replies_send_overdue(&fixture->gone));
    assert_int_equal(fixture->unpinned, 1);
    assert_int_equal(fixture->number, 1);
    inuse_replies_on_unpinned(&fixture->gone);
    inuse_replies_end_request(&fixture->gone, era);
    assert_int_equal(fixture->total, 1);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, begin, end)
    const struct CMUnitTest tests[] = {
        TEST(what_the_kernel_knows_is_kept_once),
        TEST(what_an_answer_on_its_way_tells_of_is_kept),
        TEST(requests_that_never_pause_hold_no_answer_up),
        TEST(questions_of_a_session_that_has_ended_are_forgotten),
        TEST(a_request_that_never_ends_holds_questions_up_for_two_hurries),
        TEST(more_than_fit_one_request_are_kept_in_several),
        TEST(an_inode_that_only_a_dentry_pins_is_not_kept),
        TEST(an_overdue_query_unpins_its_inodes_without_waiting),
    };
    return cmocka_run_group_tests_name("fsd gone", tests, NULL, NULL);
}
