/* Tests the throttle for failed logins, with fixed cases and against a naive model that lists all failures. */
#include "kvcore/auth/throttle.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { NOW_MS = 100000 };

static const struct throttle_key guesser = {1, 1};

static void guess(struct throttle *throttle, struct throttle_key key, unsigned times)
{
    for (unsigned i = 1; i <= times; i++)
        throttle_fail(throttle, key, key.name * 1000 + i, NOW_MS);
}

static void delay_doubles_up_to_one_second(void **state)
{
    (void)state;
    static const uint32_t waits_ms[] = {0, 0, 0, 125, 250, 500, 1000, 1000};
    struct throttle throttle = {0};
    for (size_t i = 0; i < sizeof waits_ms / sizeof *waits_ms; i++) {
        assert_int_equal(throttle_fail(&throttle, guesser, i + 1, NOW_MS), waits_ms[i]);
        assert_int_equal(throttle_due_ms(&throttle, guesser), NOW_MS + waits_ms[i]);
    }
    assert_int_equal(throttle_due_ms(&throttle, (struct throttle_key){2, 1}), 0);
    assert_int_equal(throttle_due_ms(&throttle, (struct throttle_key){1, 2}), 0);
    assert_int_equal(throttle_fail(&throttle, guesser, 99, NOW_MS + THROTTLE_EXPIRY_MS), 0);
    throttle_close(&throttle);
}

static void repeated_wrong_password_delays_only_itself(void **state)
{
    (void)state;
    struct throttle throttle = {0};
    uint32_t wait_ms = 0;
    for (int i = 0; i < 20; i++)
        wait_ms = throttle_fail(&throttle, guesser, 7, NOW_MS);
    assert_int_equal(wait_ms, THROTTLE_LAST_MS);
    assert_int_equal(throttle_due_ms(&throttle, guesser), NOW_MS);
    assert_true(throttle_is_known_wrong(&throttle, guesser, 7));
    assert_false(throttle_is_known_wrong(&throttle, guesser, 8));
    throttle_close(&throttle);
}

static void many_names_neither_evade_nor_reset_the_throttle(void **state)
{
    (void)state;
    struct throttle throttle = {0};
    guess(&throttle, guesser, 10);
    for (uint64_t name = 2; name < 1000; name++)
        guess(&throttle, (struct throttle_key){1, name}, 1);
    assert_int_equal(throttle_due_ms(&throttle, guesser), NOW_MS + THROTTLE_LAST_MS);
    assert_int_equal(throttle_due_ms(&throttle, (struct throttle_key){1, 5000}), NOW_MS + THROTTLE_LAST_MS);
    throttle_close(&throttle);
}

static void full_table_evicts_idle_addresses_and_delays_no_others(void **state)
{
    (void)state;
    struct throttle throttle = {0};
    for (uint64_t address = 2; address < 4 * THROTTLE_ADDRESSES; address++) {
        assert_int_equal(throttle_fail(&throttle, (struct throttle_key){address, 1}, 1, NOW_MS + address), 0);
        uint32_t wait_ms = throttle_fail(&throttle, guesser, address, NOW_MS + address);
        assert_true(address < 10 || wait_ms == THROTTLE_LAST_MS);
    }
    throttle_close(&throttle);
}

static void throttle_matches_a_naive_model(void **state)
{
    (void)state;
    static struct failure {
        struct throttle_key key;
        uint64_t ms;
    } failures[3000];
    struct rng rng = rng_start("throttle");
    struct throttle throttle = {0};
    uint64_t now_ms = NOW_MS;
    for (size_t count = 0; count < sizeof failures / sizeof *failures; count++) {
        struct throttle_key key = {rng_below(&rng, 3), rng_below(&rng, THROTTLE_NAMES)};
        uint64_t since_ms = now_ms += rng_below(&rng, 2500), expected_ms = 0, in_a_row = 0;
        failures[count] = (struct failure){key, now_ms};
        for (const struct failure *at = &failures[count + 1];
             at-- > failures && since_ms - at->ms < THROTTLE_EXPIRY_MS;)
            if (at->key.address == key.address && at->key.name == key.name) {
                since_ms = at->ms;
                expected_ms = ++in_a_row <= THROTTLE_FREE ? 0 : expected_ms ? 2 * expected_ms : THROTTLE_FIRST_MS;
                expected_ms = expected_ms < THROTTLE_LAST_MS ? expected_ms : THROTTLE_LAST_MS;
            }
        assert_int_equal(throttle_fail(&throttle, key, count + 1, now_ms), expected_ms);
        assert_int_equal(throttle_due_ms(&throttle, key), now_ms + expected_ms);
    }
    throttle_close(&throttle);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(delay_doubles_up_to_one_second),
        cmocka_unit_test(repeated_wrong_password_delays_only_itself),
        cmocka_unit_test(many_names_neither_evade_nor_reset_the_throttle),
        cmocka_unit_test(full_table_evicts_idle_addresses_and_delays_no_others),
        cmocka_unit_test(throttle_matches_a_naive_model),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
