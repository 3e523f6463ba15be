/* The two tests of every model (search.h): the invariants hold, and each injected bug is detected. With KV_TRACE=1, the
 * traces of the injected bugs are printed too.
 *
 * A model lists its bugs as X(SYMBOL, "description"), and expands that list with BUG_SYMBOL and BUG_TEXT.
 */
#ifndef KV_TESTS_SIM_MODELS_SEARCH_TESTS_H
#define KV_TESTS_SIM_MODELS_SEARCH_TESTS_H

#include "tests/sim/models/search.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdint.h>
#include <stdlib.h>
#include <string.h>

#include <cmocka.h>

#define BUG_SYMBOL(symbol, text) symbol,
#define BUG_TEXT(symbol, text)   text,

/* Searches a model with the current `bug`. `traces` is passed to search_run. */
typedef struct search_result model_search(bool traces);

static int bug; /* the number of the injected bug, or 0 */
static model_search *search_current_model;
static const char *const *bug_texts;

static void the_invariants_hold(void **state)
{
    (void)state;
    bug = 0;
    struct search_result result = search_current_model(true);
    if (result.violation)
        fail_msg("%s", result.violation);
    print_message("# %zu states\n", result.states);
}

static void every_injected_bug_is_detected(void **state)
{
    (void)state;
    for (bug = 1; bug_texts[bug - 1]; bug++) {
        struct search_result result = search_current_model(getenv("KV_TRACE"));
        if (!result.violation)
            fail_msg("this bug was not detected: %s", bug_texts[bug - 1]);
        print_message("# if %s, %s\n", bug_texts[bug - 1], result.violation);
    }
}

/* Runs both tests, and returns the exit status. `name` states the invariant, and names the first test. `texts`
 * describes the bugs in the order of their numbers, starting with 1, and ends with NULL. */
static int search_tests_run(const char *name, model_search *search, const char *const *texts)
{
    const struct CMUnitTest tests[] = {
        {.name = name, .test_func = the_invariants_hold},
        cmocka_unit_test(every_injected_bug_is_detected),
    };
    search_current_model = search;
    bug_texts = texts;
    return cmocka_run_group_tests(tests, NULL, NULL);
}

#endif
