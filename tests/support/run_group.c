/* Overrides, at link time, the function behind cmocka_run_group_tests, so that any test can be repeated alone:
 *
 * - If the environment variable ONLY is set, only the test with that name runs.
 * - The random numbers of the product (ids, salts and hash seeds) and of random(3) depend only on KV_TEST_SEED and the
 *   test's name, and not on the tests that ran before.
 */
#include "kvcore/base/check.h"
#include "tests/support/rng.h"

#include <dlfcn.h>
#include <pthread.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stdbool.h>
#include <string.h>
#include <uv.h>
#include <xxhash.h>

#include <cmocka.h>

static pthread_mutex_t rng_mutex = PTHREAD_MUTEX_INITIALIZER;
static struct rng rng = {1};
/* cmocka does not pass the test to its setup function, but runs the tests in order. */
static const struct CMUnitTest *next_test;

int uv_random(uv_loop_t *loop, uv_random_t *request, void *data, size_t len, unsigned flags, uv_random_cb on_end)
{
    CHECK(!loop && !request && !flags && !on_end);
    pthread_mutex_lock(&rng_mutex);
    for (size_t i = 0; i < len; i++)
        ((uint8_t *)data)[i] = (uint8_t)(rng_next(&rng) >> 56);
    pthread_mutex_unlock(&rng_mutex);
    return 0;
}

static bool is_selected(const struct CMUnitTest *test)
{
    const char *only = getenv("ONLY");
    return !only || !only[0] || strcmp(only, test->name) == 0;
}

static int seed_and_set_up(void **state)
{
    while (!is_selected(next_test))
        next_test++;
    const struct CMUnitTest *test = next_test++;
    uint64_t seed = XXH64(test->name, strlen(test->name), rng_seed()) | 1;
    pthread_mutex_lock(&rng_mutex);
    rng.state = seed;
    pthread_mutex_unlock(&rng_mutex);
    srandom((unsigned)seed);
    return test->setup_func ? test->setup_func(state) : 0;
}

int _cmocka_run_group_tests(const char *name, const struct CMUnitTest *const tests, const size_t count,
                            CMFixtureFunction set_up, CMFixtureFunction tear_down)
{
    struct CMUnitTest selected[count];
    size_t selected_count = 0;
    for (size_t i = 0; i < count; i++) {
        if (!is_selected(&tests[i]))
            continue;
        selected[selected_count] = tests[i];
        selected[selected_count++].setup_func = seed_and_set_up;
    }
    int (*run)(const char *, const struct CMUnitTest *, size_t, CMFixtureFunction, CMFixtureFunction);
    *(void **)&run = dlsym(RTLD_NEXT, "_cmocka_run_group_tests");
    CHECK(run);
    next_test = tests;
    return selected_count ? run(name, selected, selected_count, set_up, tear_down) : 0;
}
