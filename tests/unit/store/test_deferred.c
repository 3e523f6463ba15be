/* Tests deferred replies. Each must complete exactly once, whatever happens to its request. */
#include "kvcore/base/error.h"
#include "kvcore/base/limits.h"
#include "kvcore/store/state/deferred.h"
#include "tests/support/deferred_next.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <string.h>

#include <cmocka.h>

struct mock_request {
    struct deferred deferred;
    int replied, cancelled, freed;
};

static unsigned woken;

static void on_reply(struct deferred *deferred, struct kv_reply *reply)
{
    ((struct mock_request *)deferred)->replied++;
    reply->kind = KV_REPLY_UINT;
    reply->uint = 7;
}

static void on_cancel(struct deferred *deferred) { ((struct mock_request *)deferred)->cancelled++; }

static void on_free(struct deferred *deferred) { ((struct mock_request *)deferred)->freed++; }

static const struct deferred_kind kind = {on_reply, on_cancel, on_free};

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

static void begin(struct deferred_list *list, struct mock_request *request, uint32_t id)
{
    *request = (struct mock_request){0};
    assert_int_equal(deferred_begin(&queue, list, &request->deferred, &kind), 0);
    request->deferred.id = id;
}

static void replies_are_sent_in_the_order_they_became_ready(void **state)
{
    (void)state;
    struct deferred_list list = {0};
    struct mock_request requests[3];
    struct kv_reply reply;
    for (uint32_t i = 0; i < 3; i++)
        begin(&list, &requests[i], i);
    deferred_ready(&requests[2].deferred);
    deferred_ready(&requests[0].deferred);
    assert_int_equal(woken, 1);
    static const int order[] = {2, 0};
    for (int i = 0; i < 2; i++) {
        struct deferred *deferred = deferred_queue_next(&queue);
        assert_ptr_equal(deferred, &requests[order[i]].deferred);
        deferred_build_reply(deferred, &reply);
        assert_int_equal(reply.uint, 7);
        deferred_free(deferred);
    }
    assert_null(deferred_queue_next(&queue));
    assert_int_equal(list.count, 1);
    deferred_list_drop(&list);
}

static void cancelled_request_fails_with_eintr_unless_already_ready(void **state)
{
    (void)state;
    struct deferred_list list = {0};
    struct mock_request waits, ready;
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
    assert_true(waits.cancelled == 1 && waits.replied == 0 && ready.cancelled == 0);
}

static void deferred_requests_per_session_are_limited(void **state)
{
    (void)state;
    static struct mock_request requests[DEFERRED_MAX + 1];
    struct deferred_list list = {0}, other = {0};
    for (uint32_t i = 0; i < DEFERRED_MAX; i++)
        begin(&list, &requests[i], i);
    assert_int_equal(deferred_begin(&queue, &list, &requests[DEFERRED_MAX].deferred, &kind), KV_BUSY);
    begin(&other, &requests[DEFERRED_MAX], 0);
    deferred_list_drop(&other);
    deferred_list_drop(&list);
}

/* Each request is freed once, after a reply, after a cancellation, or after becoming ready with no client left. */
static void every_request_is_freed_exactly_once(void **state)
{
    (void)state;
    enum { REQUESTS = 20000 };
    static struct mock_request requests[REQUESTS];
    struct deferred_list lists[3] = {{{0}, 0}};
    struct rng rng = rng_start("test_deferred");
    struct kv_reply reply;
    for (uint32_t i = 0; i < REQUESTS; i++) {
        struct deferred_list *list = &lists[rng_below(&rng, 3)];
        struct deferred *first = LIST_FIRST(&list->all), *deferred;
        begin(list, &requests[i], i);
        switch (rng_below(&rng, 6)) {
        case 0:
            deferred_list_drop(&lists[rng_below(&rng, 3)]);
            break;
        case 1:
            while ((deferred = deferred_queue_next(&queue))) {
                deferred_build_reply(deferred, &reply);
                deferred_free(deferred);
            }
            break;
        case 2:
            if (first)
                deferred_cancel(first);
            break;
        default:
            if (first && !first->ready)
                deferred_ready(first);
        }
    }
    for (int i = 0; i < 3; i++) {
        deferred_list_drop(&lists[i]);
        assert_int_equal(lists[i].count, 0);
    }
    assert_null(deferred_queue_next(&queue));
    for (int i = 0; i < REQUESTS; i++) {
        assert_int_equal(requests[i].freed, 1);
        assert_true(requests[i].replied + requests[i].cancelled <= 1);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup(replies_are_sent_in_the_order_they_became_ready, setup),
        cmocka_unit_test_setup(cancelled_request_fails_with_eintr_unless_already_ready, setup),
        cmocka_unit_test_setup(deferred_requests_per_session_are_limited, setup),
        cmocka_unit_test_setup(every_request_is_freed_exactly_once, setup),
    };
    return cmocka_run_group_tests_name("deferred", tests, NULL, NULL);
}
