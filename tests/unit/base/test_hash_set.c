/* Tests the set of hashes against a naive model. */
#include "kvcore/base/hash_set.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { HASHES = 300, STEPS = 100000 };

static uint64_t hash_of(size_t i) { return i + 1; }

static void agrees_with_a_naive_model_under_random_operations(void **state)
{
    (void)state;
    struct hash_set *set = NULL;
    bool present[HASHES] = {false};
    uint32_t count = 0;
    struct rng rng = rng_start("hash_set");
    for (int step = 0; step < STEPS; step++) {
        size_t i = rng_below(&rng, HASHES);
        bool filling = step % (STEPS / 4) < STEPS / 8, adds = rng_below(&rng, 4) == 0 ? !filling : filling;
        assert_int_equal(hash_set_has(set, hash_of(i)), present[i]);
        if (adds)
            assert_true(hash_set_add(&set, hash_of(i)));
        else
            hash_set_remove(&set, hash_of(i));
        count += adds && !present[i];
        count -= !adds && present[i];
        present[i] = adds;
        assert_int_equal(set ? set->count : 0, count);
    }
    for (size_t i = 0; i < HASHES; i++)
        hash_set_remove(&set, hash_of(i));
    assert_null(set);
}

int main(void)
{
    const struct CMUnitTest tests[] = {cmocka_unit_test(agrees_with_a_naive_model_under_random_operations)};
    return cmocka_run_group_tests_name("hash_set", tests, NULL, NULL);
}
