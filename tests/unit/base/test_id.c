#include "kvcore/base/id.h"

#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { LAST_SLOT = (1 << ID_SLOT_BITS) - 1 };

static void slot_and_sequence_are_read_from_the_id(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    for (int i = 0; i < 100000; i++) {
        unsigned slot = (unsigned)rng_below(&rng, LAST_SLOT + 1);
        uint64_t sequence = (rng_next(&rng) & ID_SEQUENCE_MAX) >> rng_below(&rng, ID_SEQUENCE_BITS);
        uint64_t id = id_make(slot, sequence);
        assert_int_equal(id_slot(id), slot);
        assert_int_equal(id_sequence(id), sequence);
    }
    assert_int_equal(id_make(0, 1), ROOT_ID);
    assert_int_equal(id_make(LAST_SLOT, ID_SEQUENCE_MAX), UINT64_MAX);
}

static void ids_fit_a_double_for_sequences_below_two_to_the_39(void **state)
{
    (void)state;
    assert_int_equal(id_make(LAST_SLOT, (1ull << 39) - 1), (1ull << 53) - 1);
    for (unsigned slot = 0; slot <= LAST_SLOT; slot++)
        for (int bit = 0; bit < 39; bit++)
            assert_true(id_make(slot, 1ull << bit) < 1ull << 53);
    assert_true(id_make(0, 1ull << 39) >= 1ull << 53);
}

/* A mount that outlives a server upgrade still sends ids of the old layout. */
static void ids_of_the_old_layout_do_not_collide_with_new_ids(void **state)
{
    (void)state;
    for (uint64_t slot = 1; slot <= LAST_SLOT; slot++)
        for (uint64_t sequence = 1; sequence < 1ull << 36; sequence = sequence * 5 + 1)
            assert_true(id_sequence(slot << 50 | sequence) >= 1ull << 36);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(slot_and_sequence_are_read_from_the_id),
        cmocka_unit_test(ids_fit_a_double_for_sequences_below_two_to_the_39),
        cmocka_unit_test(ids_of_the_old_layout_do_not_collide_with_new_ids),
    };
    return cmocka_run_group_tests_name("id", tests, NULL, NULL);
}
