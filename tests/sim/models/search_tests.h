/* The two tests of a model that is searched (search.h): its rules hold, and each one that is left out is missed.
 * KV_TELL=1 prints the histories of the planted flaws, too.
 *
 * Define FLAW_LIST(X), of X(SYMBOL, "what is done wrong"), before including this, and search_model behind it.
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

#define X(symbol, text) symbol,
static enum flaw { SOUND, FLAW_LIST(X) FLAWS } flaw; /* the one that is planted now */
#undef X

/* Searches the model with `flaw`. `tells`: as for search_run. */
static struct search_result search_model(bool tells);

static void the_rules_hold(void **state)
{
    (void)state;
    flaw = SOUND;
    struct search_result result = search_model(true);
    if (result.violation)
        fail_msg("%s", result.violation);
    print_message("# %zu states\n", result.states);
}

static void each_rule_that_is_left_out_is_missed(void **state)
{
#define X(symbol, text) text,
    static const char *const texts[] = {"", FLAW_LIST(X)};
#undef X
    (void)state;
    for (flaw = SOUND + 1; flaw < FLAWS; flaw++) {
        struct search_result result = search_model(getenv("KV_TELL"));
        if (!result.violation)
            fail_msg("no harm is found if %s", texts[flaw]);
        print_message("# if %s, %s\n", texts[flaw], result.violation);
    }
}

/* `promise`: what the rules are for, as the name of the first test. Returns the exit status. */
static int search_tests_run(const char *promise)
{
    const struct CMUnitTest tests[] = {
        {.name = promise, .test_func = the_rules_hold},
        cmocka_unit_test(each_rule_that_is_left_out_is_missed),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}

#endif
