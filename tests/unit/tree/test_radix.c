#include "kvcore/base/error.h"
#include "kvcore/base/id.h"
#include "kvcore/containers/radix.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <string.h>

#include <cmocka.h>

enum { POOL = 1500 };

/* A sorted pool of keys, and the current value of each (NULL if absent). */
struct model {
    struct mem mem;
    struct radix radix;
    size_t count;
    uint64_t keys[POOL];
    void *values[POOL];
};

static int compare_keys(const void *a, const void *b)
{
    uint64_t left = *(const uint64_t *)a, right = *(const uint64_t *)b;
    return (left > right) - (left < right);
}

/* Returns a key from a dense run, an inode id, a number near a power of two, or an arbitrary number. */
static uint64_t random_key(struct rng *rng)
{
    switch (rng_below(rng, 5)) {
    case 0:
        return rng_below(rng, 300);
    case 1:
        return id_make((unsigned)rng_below(rng, 16384), rng_below(rng, 70));
    case 2:
        return id_make(3, 4000 + rng_below(rng, 200));
    case 3:
        return ((uint64_t)1 << rng_below(rng, 64)) - 1 + rng_below(rng, 3);
    default:
        return rng_next(rng) >> rng_below(rng, 64);
    }
}

static void model_init(struct model *model, struct rng *rng)
{
    *model = (struct model){0};
    model->keys[0] = UINT64_MAX;
    for (size_t i = 1; i < POOL; i++)
        model->keys[i] = random_key(rng);
    qsort(model->keys, POOL, sizeof(uint64_t), compare_keys);
    for (size_t i = 0; i < POOL; i++) {
        if (i == 0 || model->keys[i] != model->keys[i - 1])
            model->keys[model->count++] = model->keys[i];
    }
}

static void expect_same_in_batches(const struct model *model)
{
    struct radix_lookup lookups[64];
    for (size_t first = 0; first < model->count; first += 64) {
        size_t count = model->count - first < 64 ? model->count - first : 64;
        for (size_t i = 0; i < count; i++)
            lookups[i] = (struct radix_lookup){.radix = &model->radix, .key = model->keys[first + i]};
        radix_find_many(lookups, count);
        for (size_t i = 0; i < count; i++)
            assert_ptr_equal(lookups[i].value, model->values[first + i]);
    }
}

/* Checks every lookup, and that iteration visits exactly the present keys in order. */
static void expect_same(const struct model *model)
{
    size_t present = 0;
    uint64_t from = 0;
    expect_same_in_batches(model);
    for (size_t i = 0; i < model->count; i++) {
        assert_ptr_equal(radix_find(&model->radix, model->keys[i]), model->values[i]);
        if (!model->values[i])
            continue;
        present++;
        uint64_t key = 0;
        assert_ptr_equal(radix_next(&model->radix, from, &key), model->values[i]);
        assert_int_equal(key, model->keys[i]);
        from = key + 1;
    }
    assert_int_equal(model->radix.count, present);
    if (present && from != 0) {
        uint64_t key = 42;
        assert_null(radix_next(&model->radix, from, &key));
        assert_int_equal(key, 42);
    }
}

static void expect_next(const struct model *model, uint64_t from)
{
    size_t i = 0;
    while (i < model->count && (model->keys[i] < from || !model->values[i]))
        i++;
    uint64_t key = 0;
    void *value = radix_next(&model->radix, from, &key);
    assert_ptr_equal(value, i < model->count ? model->values[i] : NULL);
    if (value)
        assert_int_equal(key, model->keys[i]);
}

static void *random_value(struct rng *rng) { return (void *)(uintptr_t)(rng_next(rng) | 1); }

static void empty_map_has_no_entries(void **state)
{
    (void)state;
    struct mem mem = {0};
    struct radix radix = {0};
    uint64_t key = 7;
    assert_null(radix_find(&radix, 0));
    assert_null(radix_find(&radix, UINT64_MAX));
    assert_null(radix_next(&radix, 0, &key));
    assert_null(radix_remove(&radix, &mem, 1));
    assert_int_equal(key, 7);
    radix_close(&radix, &mem);
    assert_int_equal(mem.used, 0);
}

static void behaves_as_a_sorted_list_under_random_operations(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    static struct model model;
    model_init(&model, &rng);
    for (int step = 0; step < 300000; step++) {
        size_t i = rng_below(&rng, model.count);
        /* Alternate between phases in which the map is nearly full and nearly empty. */
        bool removes = rng_below(&rng, 100) < (step / 20000 % 2 ? 80 : 20);
        if (removes) {
            assert_ptr_equal(radix_remove(&model.radix, &model.mem, model.keys[i]), model.values[i]);
            model.values[i] = NULL;
        } else {
            model.values[i] = random_value(&rng);
            assert_int_equal(radix_set(&model.radix, &model.mem, model.keys[i], model.values[i]), 0);
        }
        expect_next(&model, step % 2 ? random_key(&rng) : model.keys[i]);
        if (step % 2000 == 0)
            expect_same(&model);
    }
    for (size_t i = 0; i < model.count; i++)
        assert_ptr_equal(radix_remove(&model.radix, &model.mem, model.keys[i]), model.values[i]);
    assert_int_equal(model.radix.count, 0);
    assert_int_equal(model.mem.used, 0);
}

static void close_frees_everything(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    static struct model model;
    model_init(&model, &rng);
    for (size_t i = 0; i < model.count; i++)
        assert_int_equal(radix_set(&model.radix, &model.mem, model.keys[i], &model), 0);
    radix_close(&model.radix, &model.mem);
    assert_int_equal(model.mem.used, 0);
    assert_null(radix_find(&model.radix, model.keys[0]));
}

static void any_key_of_a_full_branch_can_be_removed_and_reinserted(void **state)
{
    (void)state;
    struct mem mem = {0};
    struct radix radix = {0};
    char values[64];
    for (uint64_t key = 0; key < 64; key++)
        assert_int_equal(radix_set(&radix, &mem, key, &values[key]), 0);
    size_t full = mem.used;
    for (uint64_t removed = 0; removed < 64; removed++) {
        assert_ptr_equal(radix_remove(&radix, &mem, removed), &values[removed]);
        for (uint64_t key = 0; key < 64; key++)
            assert_ptr_equal(radix_find(&radix, key), key == removed ? NULL : &values[key]);
        assert_int_equal(radix_set(&radix, &mem, removed, &values[removed]), 0);
        for (uint64_t key = 0; key < 64; key++)
            assert_ptr_equal(radix_find(&radix, key), &values[key]);
    }
    assert_int_equal(mem.used, full);
    radix_close(&radix, &mem);
}

static void failed_allocation_leaves_the_map_unchanged(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    static struct model model;
    model_init(&model, &rng);
    size_t failures = 0;
    for (size_t step = 0; step < model.count; step++) {
        size_t i = rng_below(&rng, model.count);
        void *value = random_value(&rng);
        for (int64_t nth = 1;; nth++) {
            size_t used = model.mem.used;
            model.mem.fail_after = nth;
            int rc = radix_set(&model.radix, &model.mem, model.keys[i], value);
            model.mem.fail_after = 0;
            if (rc == 0)
                break;
            assert_int_equal(rc, -ENOMEM);
            assert_null(model.values[i]);
            assert_int_equal(model.mem.used, used);
            failures++;
            if (step % 8 == 0)
                expect_same(&model);
        }
        model.values[i] = value;
    }
    expect_same(&model);
    assert_true(failures > 100);
    radix_close(&model.radix, &model.mem);
    assert_int_equal(model.mem.used, 0);
}

static void replacing_and_removing_need_no_memory(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    static struct model model;
    model_init(&model, &rng);
    for (size_t i = 0; i < model.count; i++)
        assert_int_equal(radix_set(&model.radix, &model.mem, model.keys[i], &model), 0);
    model.mem.fail_after = 1;
    for (size_t i = 0; i < model.count; i++) {
        model.values[i] = random_value(&rng);
        assert_int_equal(radix_set(&model.radix, &model.mem, model.keys[i], model.values[i]), 0);
    }
    for (size_t left = model.count; left > 0; left--) {
        size_t i = rng_below(&rng, model.count);
        assert_ptr_equal(radix_remove(&model.radix, &model.mem, model.keys[i]), model.values[i]);
        model.values[i] = NULL;
        if (left % 100 == 0)
            expect_same(&model);
    }
    /* Branches that failed to shrink can still grow. */
    model.mem.fail_after = 0;
    for (size_t i = 0; i < model.count; i++) {
        model.values[i] = &model;
        assert_int_equal(radix_set(&model.radix, &model.mem, model.keys[i], &model), 0);
    }
    expect_same(&model);
    radix_close(&model.radix, &model.mem);
    assert_int_equal(model.mem.used, 0);
}

static void sequential_ids_cost_little_more_than_a_pointer(void **state)
{
    (void)state;
    struct mem mem = {0};
    struct radix radix = {0};
    uint64_t slot = id_make(12182, 0);
    for (uint64_t id = 0; id < 100000; id++)
        assert_int_equal(radix_set(&radix, &mem, slot | id, &mem), 0);
    assert_true(mem.used < 100000 * 85 / 10);
    /* The sparse remaining keys occupy small branches, not full-size ones. */
    for (uint64_t id = 0; id < 100000; id++) {
        if (id % 1000)
            assert_ptr_equal(radix_remove(&radix, &mem, slot | id), &mem);
    }
    assert_int_equal(radix.count, 100);
    assert_true(mem.used < 100 * 64);
    radix_close(&radix, &mem);
    assert_int_equal(mem.used, 0);
}

static void zero_digits_between_slot_and_sequence_take_no_branches(void **state)
{
    (void)state;
    struct mem mem = {0};
    struct radix radix = {0};
    for (unsigned slot = 0; slot < 16384; slot++)
        assert_int_equal(radix_set(&radix, &mem, id_make(slot, 1), &mem), 0);
    assert_true(mem.used < 16384 * 40);
    radix_close(&radix, &mem);
}

static void branch_with_one_child_is_collapsed(void **state)
{
    (void)state;
    struct mem mem = {0};
    struct radix radix = {0};
    char values[2];
    assert_int_equal(radix_set(&radix, &mem, 5, &values[0]), 0);
    size_t used = mem.used;
    for (unsigned bit = 6; bit < 64; bit++) {
        uint64_t key = (uint64_t)1 << bit | 7;
        assert_int_equal(radix_set(&radix, &mem, key, &values[1]), 0);
        assert_ptr_equal(radix_find(&radix, 5), &values[0]);
        assert_ptr_equal(radix_remove(&radix, &mem, key), &values[1]);
        assert_int_equal(mem.used, used);
        assert_ptr_equal(radix_find(&radix, 5), &values[0]);
    }
    radix_close(&radix, &mem);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(empty_map_has_no_entries),
        cmocka_unit_test(behaves_as_a_sorted_list_under_random_operations),
        cmocka_unit_test(close_frees_everything),
        cmocka_unit_test(any_key_of_a_full_branch_can_be_removed_and_reinserted),
        cmocka_unit_test(failed_allocation_leaves_the_map_unchanged),
        cmocka_unit_test(replacing_and_removing_need_no_memory),
        cmocka_unit_test(sequential_ids_cost_little_more_than_a_pointer),
        cmocka_unit_test(branch_with_one_child_is_collapsed),
        cmocka_unit_test(zero_digits_between_slot_and_sequence_take_no_branches),
    };
    return cmocka_run_group_tests_name("radix", tests, NULL, NULL);
}
