/* Tests the interval tree against a scan of all intervals. */
#include "kvcore/locks/interval_tree.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

enum { INTERVALS = 200, POINTS = 300, RANKS = 12, STEPS = 10000, MANY = 1 << 14 };

static struct interval intervals[MANY];
static bool is_present[INTERVALS], is_matched[INTERVALS];

static bool record_match(struct interval_query *query, struct interval *interval)
{
    (void)query;
    assert_false(is_matched[interval - intervals]);
    is_matched[interval - intervals] = true;
    return false;
}

static void run_random_query(struct rng *rng, struct interval *root, uint64_t pass, bool *expected)
{
    struct interval_query query = {.start = rng_below(rng, POINTS),
                                   .rank_below = rng_below(rng, RANKS),
                                   .skipped_rank = rng_below(rng, RANKS),
                                   .prefers_high = rng_below(rng, 2),
                                   .pass = pass,
                                   .accept = record_match};
    query.last = query.start + rng_below(rng, POINTS / 2);
    for (size_t i = 0; i < INTERVALS; i++)
        expected[i] |= is_present[i] && intervals[i].start <= query.last && intervals[i].last >= query.start &&
                       intervals[i].rank != query.skipped_rank &&
                       (!query.rank_below || intervals[i].rank < query.rank_below);
    assert_null(interval_find(root, &query));
    assert_memory_equal(is_matched, expected, sizeof is_matched);
}

static void queries_agree_with_a_scan_and_match_once_per_pass(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    struct interval *root = NULL;
    for (uint64_t step = 1; step < STEPS; step++) {
        size_t i = rng_below(&rng, INTERVALS);
        if (is_present[i]) {
            interval_remove(&root, &intervals[i]);
        } else {
            intervals[i].start = rng_below(&rng, POINTS);
            intervals[i].last = intervals[i].start + rng_below(&rng, 20);
            intervals[i].rank = 1 + rng_below(&rng, RANKS);
            interval_insert(&root, &intervals[i]);
        }
        is_present[i] = !is_present[i];
        bool expected[INTERVALS] = {0};
        memset(is_matched, 0, sizeof is_matched);
        for (int queries = step % 2 ? 1 : 4; queries > 0; queries--)
            run_random_query(&rng, root, step % 2 ? 0 : step, expected);
    }
}

static void a_query_takes_logarithmic_steps_after_insertions_in_order(void **state)
{
    (void)state;
    struct interval *root = NULL;
    for (uint64_t i = 0; i < MANY; i++) {
        intervals[i] = (struct interval){.start = i, .last = i, .rank = 1 + (i == MANY / 3)};
        interval_insert(&root, &intervals[i]);
    }
    struct interval_query point = {.start = MANY - 1, .last = MANY - 1}, other = {.last = MANY, .skipped_rank = 1};
    assert_ptr_equal(interval_find(root, &point), &intervals[MANY - 1]);
    assert_ptr_equal(interval_find(root, &other), &intervals[MANY / 3]);
    assert_true(point.steps < 30 && other.steps < 30);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(queries_agree_with_a_scan_and_match_once_per_pass),
        cmocka_unit_test(a_query_takes_logarithmic_steps_after_insertions_in_order),
    };
    return cmocka_run_group_tests_name("interval_tree", tests, NULL, NULL);
}
