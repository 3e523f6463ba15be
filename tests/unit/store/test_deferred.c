/* Tests deferred answers: each must end exactly once, whatever happens to its request. */
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/store/state/deferred.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include <cmocka.h>

struct thing {
    struct deferred deferred;
    int answered, left, freed;
};

static unsigned woken;

static void answer(struct deferred *deferred, struct kv_reply *reply)
{
    ((struct thing *)deferred)->answered++;
    reply->kind = KV_REPLY_UINT;
    reply->uint = 7;
}

static void leave(struct deferred *deferred) { ((struct thing *)deferred)->left++; }

static void end(struct deferred *deferred) { ((struct thing *)deferred)->freed++; }

static const struct deferred_kind kind = {answer, leave, end};

static void on_ready(struct deferred_queue *ready)
{
    (void)ready;
    woken++;
}

static struct deferred_queue queue;

static int setup(void **state)
{
    (void)state;
    deferred_queue_init(&queue);
    queue.on_ready = on_ready;
    woken = 0;
    return 0;
}

static void begin(struct deferred_list *list, struct thing *thing, uint32_t id)
{
    *thing = (struct thing){0};
    assert_int_equal(deferred_begin(&queue, list, &thing->deferred, &kind), 0);
    thing->deferred.id = id;
}

static void what_is_ready_is_answered_in_the_order_in_which_it_became_so(void **state)
{
    (void)state;
    struct deferred_list list = {0};
    struct thing things[3];
    struct kv_reply reply;
    for (uint32_t i = 0; i < 3; i++)
        begin(&list, &things[i], i);
    deferred_ready(&things[2].deferred);
    deferred_ready(&things[0].deferred);
    assert_int_equal(woken, 1);
    static const int order[] = {2, 0};
    for (int i = 0; i < 2; i++) {
        struct deferred *deferred = deferred_queue_next(&queue);
        assert_ptr_equal(deferred, &things[order[i]].deferred);
        deferred_build_reply(deferred, &reply);
        assert_int_equal(reply.uint, 7);
        deferred_free(deferred);
    }
    assert_null(deferred_queue_next(&queue));
    assert_int_equal(list.count, 1);
    deferred_list_drop(&list);
}

static void a_request_taken_back_ends_with_eintr_unless_it_was_ready(void **state)
{
    (void)state;
    struct deferred_list list = {0};
    struct thing waits, ready;
    struct kv_reply reply;
    begin(&list, &waits, 1);
    begin(&list, &ready, 2);
    deferred_ready(&ready.deferred);
    deferred_list_cancel(&list, 2);
    deferred_list_cancel(&list, 1);
    deferred_list_cancel(&list, 1);
    deferred_list_cancel(&list, 3);
    assert_ptr_equal(deferred_queue_next(&queue), &ready.deferred);
    deferred_build_reply(&ready.deferred, &reply);
    assert_int_equal(reply.error, 0);
    assert_ptr_equal(deferred_queue_next(&queue), &waits.deferred);
    deferred_build_reply(&waits.deferred, &reply);
    assert_int_equal(reply.error, -EINTR);
    assert_true(waits.left == 1 && waits.answered == 0 && ready.left == 0);
}

static void a_session_has_no_more_than_laters_max(void **state)
{
    (void)state;
    static struct thing things[DEFERRED_MAX + 1];
    struct deferred_list list = {0}, other = {0};
    for (uint32_t i = 0; i < DEFERRED_MAX; i++)
        begin(&list, &things[i], i);
    assert_int_equal(deferred_begin(&queue, &list, &things[DEFERRED_MAX].deferred, &kind), KV_BUSY);
    begin(&other, &things[DEFERRED_MAX], 0);
    deferred_list_drop(&other);
    deferred_list_drop(&list);
}

/* Each thing is freed once, and was answered, or told to leave, or became ready for nobody. */
static void everything_ends_once_whatever_happens(void **state)
{
    (void)state;
    enum { THINGS = 20000 };
    static struct thing things[THINGS];
    struct deferred_list lists[3] = {{{0}, 0}};
    struct rng chance = rng_start("test_later");
    struct kv_reply reply;
    for (uint32_t i = 0; i < THINGS; i++) {
        struct deferred_list *list = &lists[rng_below(&chance, 3)];
        struct deferred *some = LIST_FIRST(&list->all), *deferred;
        begin(list, &things[i], i);
        switch (rng_below(&chance, 6)) {
        case 0:
            deferred_list_drop(&lists[rng_below(&chance, 3)]);
            break;
        case 1:
            while ((deferred = deferred_queue_next(&queue))) {
                deferred_build_reply(deferred, &reply);
                deferred_free(deferred);
            }
            break;
        case 2:
            if (some)
                deferred_cancel(some);
            break;
        default:
            if (some && !some->ready)
                deferred_ready(some);
        }
    }
    for (int i = 0; i < 3; i++) {
        deferred_list_drop(&lists[i]);
        assert_int_equal(lists[i].count, 0);
    }
    assert_null(deferred_queue_next(&queue));
    for (int i = 0; i < THINGS; i++) {
        assert_int_equal(things[i].freed, 1);
        assert_true(things[i].answered + things[i].left <= 1);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(what_is_ready_is_answered_in_the_order_in_which_it_became_so, setup),
        cmocka_unit_test_setup(a_request_taken_back_ends_with_eintr_unless_it_was_ready, setup),
        cmocka_unit_test_setup(a_session_has_no_more_than_laters_max, setup),
        cmocka_unit_test_setup(everything_ends_once_whatever_happens, setup),
    };
    return cmocka_run_group_tests_name("later", tests, NULL, NULL);
}
