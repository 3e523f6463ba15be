/* Tests the table of mapped files whose last turn has ended with an unlock. */
#include "kvcore/locks/released_turns.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

/* The ids have many common factors, so they would collide in a hash table. */
static struct released_turn turn_of(uint64_t number) { return (struct released_turn){number * 251 * 256, 1, 1}; }

static void only_the_oldest_file_is_forgotten(void **state)
{
    (void)state;
    struct released_turns turns = {0};
    for (uint64_t i = 1; i <= RELEASED_TURNS_MAX + 1; i++)
        released_turns_add(&turns, turn_of(i));
    for (uint64_t i = 1; i <= RELEASED_TURNS_MAX + 1; i++)
        assert_int_equal(released_turns_has(&turns, turn_of(i)), i != 1);
}

static void a_grant_or_another_epoch_or_slot_map_ends_an_entry(void **state)
{
    (void)state;
    struct released_turns turns = {0};
    released_turns_add(&turns, turn_of(1));
    released_turns_add(&turns, turn_of(1));
    released_turns_add(&turns, turn_of(2));
    released_turns_remove(&turns, turn_of(1).id);
    assert_false(released_turns_has(&turns, turn_of(1)));
    assert_true(released_turns_has(&turns, turn_of(2)));
    assert_false(released_turns_has(&turns, (struct released_turn){turn_of(2).id, .epoch = 2, .map_version = 1}));
    assert_false(released_turns_has(&turns, (struct released_turn){turn_of(2).id, .epoch = 1, .map_version = 2}));
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(only_the_oldest_file_is_forgotten),
        cmocka_unit_test(a_grant_or_another_epoch_or_slot_map_ends_an_entry),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
