/* Tests the table of dentries against a naive model, and its limit on negative dentries. */
#include "fsd/cache/dentries.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdint.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

/* Directories are inodes 1 to DIRS. The model has fewer names than DENTRIES_NEGATIVE_MAX, so no record ages out. */
enum { DIRS = 20, NAMES = 50, IDS = 300, STEPS = 60000, UNRECORDED = -1 };

struct model {
    int ids[DIRS + 1][NAMES];
    bool is_replaced[DIRS + 1][NAMES];
    int wanted_dir, wanted_id; /* the filter of the current visit; 0 matches any */
    size_t visited;
};

static struct bytes name_of(size_t number)
{
    static char name[24];
    snprintf(name, sizeof name, "%zu", number);
    return bytes_of(name);
}

static void on_visit(void *user, uint64_t dir, struct bytes name)
{
    struct model *model = user;
    char text[24] = {0};
    memcpy(text, name.data, name.len);
    int id = model->ids[dir][atoi(text)];
    assert_int_not_equal(id, UNRECORDED);
    assert_true(model->wanted_id ? id == model->wanted_id : (int)dir == model->wanted_dir);
    model->visited++;
}

static void expect_same_dentries(const struct dentries *dentries, struct model *model, int id)
{
    size_t aliases = 0, children = 0, all = 0;
    for (int dir = 1; dir <= DIRS; dir++) {
        for (size_t name = 0; name < NAMES; name++) {
            aliases += model->ids[dir][name] == id;
            children += model->ids[dir][name] != UNRECORDED && dir == id;
            all += model->ids[dir][name] != UNRECORDED;
        }
    }
    model->visited = 0;
    model->wanted_id = model->wanted_dir = id;
    assert_int_equal(dentries_visit_aliases(dentries, (uint64_t)id, on_visit, model), aliases);
    model->wanted_id = 0;
    assert_int_equal(dentries_visit_children(dentries, (uint64_t)id, on_visit, model), children);
    assert_int_equal(model->visited, aliases + children);
    assert_int_equal(dentries->count, all);
}

static void model_forget(struct model *model, int id)
{
    for (int dir = 1; dir <= DIRS; dir++)
        for (size_t name = 0; name < NAMES; name++)
            if (dir == id || model->ids[dir][name] == id)
                model->ids[dir][name] = dir != id && model->is_replaced[dir][name] ? 0 : UNRECORDED;
    if (id <= DIRS)
        memset(model->is_replaced[id], 0, sizeof model->is_replaced[id]);
}

static void agrees_with_a_naive_model_under_random_operations(void **state)
{
    (void)state;
    struct dentries dentries;
    struct model model = {0};
    struct rng rng = rng_start("dentries");
    dentries_init(&dentries, 7);
    for (int dir = 1; dir <= DIRS; dir++)
        model_forget(&model, dir);
    for (int step = 0; step < STEPS; step++) {
        uint64_t dir = 1 + rng_below(&rng, DIRS), name = rng_below(&rng, NAMES);
        int id = 1 + (int)rng_below(&rng, IDS), recorded = model.ids[dir][name];
        bool growing = step % (STEPS / 10) < STEPS / 20; /* so that the table is resized in both directions */
        assert_int_equal(dentries_find(&dentries, dir, name_of(name)), recorded == UNRECORDED ? 0 : recorded);
        if (rng_below(&rng, 10) == 0) {
            expect_same_dentries(&dentries, &model, id);
        } else if (rng_below(&rng, 10) < (growing ? 9 : 1)) {
            model.ids[dir][name] = rng_below(&rng, 5) ? id : 0;
            model.is_replaced[dir][name] |= recorded > 0 && recorded != model.ids[dir][name];
            dentries_set(&dentries, dir, name_of(name), (uint64_t)model.ids[dir][name]);
        } else {
            model_forget(&model, id);
            dentries_forget(&dentries, (uint64_t)id);
        }
    }
    assert_false(dentries.incomplete);
    dentries_close(&dentries);
}

static void expect_recent(void *user, uint64_t dir, struct bytes name)
{
    (void)user;
    (void)name;
    assert_int_equal(dir, 3);
}

static void only_the_most_recent_negative_dentries_are_recorded(void **state)
{
    (void)state;
    struct dentries dentries;
    dentries_init(&dentries, 7);
    dentries_set(&dentries, 1, bytes_of("positive"), 9);
    for (uint64_t dir = 2; dir <= 3; dir++)
        for (size_t name = 0; name < DENTRIES_NEGATIVE_MAX; name++)
            dentries_set(&dentries, dir, name_of(name), 0);
    assert_false(dentries.incomplete);
    assert_int_equal(dentries_visit_children(&dentries, 2, expect_recent, NULL), 0);
    assert_int_equal(dentries_visit_children(&dentries, 3, expect_recent, NULL), DENTRIES_NEGATIVE_MAX);
    assert_int_equal(dentries_find(&dentries, 1, bytes_of("positive")), 9);
    dentries_close(&dentries);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(agrees_with_a_naive_model_under_random_operations),
        cmocka_unit_test(only_the_most_recent_negative_dentries_are_recorded),
    };
    return cmocka_run_group_tests_name("fsd dentries", tests, NULL, NULL);
}
