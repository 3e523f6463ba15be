/* Tests farewells against a naive model with random operations: a batch is done when every party that was asked has
 * answered or left. */
#include "kvcore/coherence/inuse_queries.h"

#include "kvcore/base/error.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>

#include <cmocka.h>

enum { PARTIES = 4, BATCHES = 4000, STEPS = 50000, TERM_MS = 100 };

struct model {
    bool joined[PARTIES];
    bool awaited[BATCHES][PARTIES]; /* by number */
    uint64_t ids[BATCHES];          /* how many are in each; the first is the batch's number times 1000 */
    uint64_t asked, done;
};

static bool is_awaited(const struct model *model, uint64_t number)
{
    for (int i = 0; i < PARTIES; i++)
        if (model->awaited[number][i])
            return true;
    return false;
}

static void forget_awaited(struct model *model, int party, uint64_t up_to)
{
    for (uint64_t number = 1; number <= up_to; number++)
        model->awaited[number][party] = false;
}

static void seal(struct model *model, struct inuse_queries *farewells)
{
    bool any = model->ids[model->asked + 1];
    const struct inuse_batch *sealed = inuse_queries_seal(farewells);
    assert_int_equal(sealed != NULL, any);
    if (!any)
        return;
    assert_int_equal(sealed->number, ++model->asked);
    assert_int_equal(inuse_batch_count(sealed), model->ids[model->asked]);
    memcpy(model->awaited[model->asked], model->joined, sizeof model->joined);
}

static void expect_done(struct model *model, struct inuse_queries *farewells)
{
    uint64_t first;
    bool expected = model->done < model->asked && !is_awaited(model, model->done + 1);
    struct inuse_batch *done = inuse_queries_next_done(farewells, 0, TERM_MS);
    assert_int_equal(done != NULL, expected);
    if (!done)
        return;
    memcpy(&first, done->ids.data, sizeof first);
    assert_int_equal(done->number, ++model->done);
    assert_int_equal(first, done->number * 1000);
    inuse_batch_free(done);
}

/* What one that is back has to be asked again. */
static void expect_unanswered(const struct model *model, const struct inuse_queries *farewells,
                              const struct inuse_client *party, int i)
{
    const struct inuse_batch *farewell = NULL;
    for (uint64_t number = model->done + 1; number <= model->asked; number++)
        if (model->awaited[number][i]) {
            farewell = inuse_queries_next_pending(farewells, party, farewell);
            assert_non_null(farewell);
            assert_int_equal(farewell->number, number);
        }
    assert_null(inuse_queries_next_pending(farewells, party, farewell));
}

static void batch_is_done_when_all_that_were_asked_have_answered_or_left(void **state)
{
    (void)state;
    struct model *model = calloc(1, sizeof *model);
    struct inuse_queries farewells;
    struct inuse_client parties[PARTIES] = {0};
    struct rng chance = rng_start("farewells");
    inuse_queries_init(&farewells);
    for (int step = 0; step < STEPS && model->asked < BATCHES - 2; step++) {
        int i = (int)rng_below(&chance, PARTIES);
        uint64_t number = model->asked - (model->asked ? rng_below(&chance, model->asked < 4 ? model->asked : 4) : 0);
        switch (rng_below(&chance, 8)) {
        case 0:
            if (model->joined[i]) {
                inuse_queries_leave(&farewells, &parties[i]);
                forget_awaited(model, i, model->asked);
            } else {
                inuse_queries_join(&farewells, &parties[i]);
            }
            model->joined[i] = !model->joined[i];
            break;
        case 1:
        case 2:
            assert_int_equal(
                inuse_queries_add(&farewells, (model->asked + 1) * 1000 + model->ids[model->asked + 1], 5, 0), 0);
            model->ids[model->asked + 1]++;
            break;
        case 3:
            seal(model, &farewells);
            break;
        case 4:
        case 5:
            if (!model->joined[i])
                break;
            assert_int_equal(inuse_queries_record_reply(&farewells, &parties[i], number), 0);
            forget_awaited(model, i, number);
            break;
        case 6:
            if (model->joined[i])
                expect_unanswered(model, &farewells, &parties[i], i);
            break;
        default:
            expect_done(model, &farewells);
        }
    }
    assert_int_equal(inuse_queries_record_reply(&farewells, &parties[0], model->asked + 1), -EINVAL);
    inuse_queries_close(&farewells);
    free(model);
}

static void who_does_not_answer_is_not_waited_for_for_ever(void **state)
{
    (void)state;
    struct inuse_queries farewells;
    struct inuse_client silent = {0};
    inuse_queries_init(&farewells);
    inuse_queries_join(&farewells, &silent);
    assert_int_equal(inuse_queries_add(&farewells, 7, 100, 1000), 0);
    assert_int_equal(inuse_queries_add(&farewells, 8, 100, 1001), 0);
    assert_non_null(inuse_queries_seal(&farewells));
    assert_int_equal(farewells.bytes, 200);
    assert_null(inuse_queries_next_done(&farewells, 1000 + INUSE_TIMEOUT_LEASES * TERM_MS - 1, TERM_MS));
    struct inuse_batch *done = inuse_queries_next_done(&farewells, 1000 + INUSE_TIMEOUT_LEASES * TERM_MS, TERM_MS);
    assert_non_null(done);
    assert_int_equal(farewells.bytes, 0);
    inuse_batch_free(done);
    inuse_queries_close(&farewells);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(batch_is_done_when_all_that_were_asked_have_answered_or_left),
        cmocka_unit_test(who_does_not_answer_is_not_waited_for_for_ever),
    };
    return cmocka_run_group_tests_name("farewells", tests, NULL, NULL);
}
