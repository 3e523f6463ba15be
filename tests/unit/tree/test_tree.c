/* Tests the tree against a naive model (tree_model.h) with random effects of every kind, and defragmentation. */
#include "kvcore/base/error.h"
#include "kvcore/tree/mutate/apply.h"
#include "kvcore/tree/mutate/defrag.h"
#include "tests/support/tree_model.h"
#include "tests/support/tree_verify.h"

#include <malloc.h>
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { KINDS = EFFECT_DETACH + 1, CODES = 200 };

/* Checks that the random effects covered every kind of effect and every expected error. */
static void assert_coverage(const unsigned done[KINDS], const bool seen[CODES])
{
    static const int codes[] = {ENOENT, EEXIST, ENOTDIR, EISDIR, ENOTEMPTY, EINVAL, EPERM, EFBIG, ENODATA};
    for (unsigned kind = EFFECT_CREATE; kind < KINDS; kind++)
        assert_true(done[kind] > 20);
    for (size_t i = 0; i < sizeof codes / sizeof codes[0]; i++)
        assert_true(seen[codes[i]]);
}

/* Moves every block, and overwrites the old one, so that a stale pointer is noticed. */
struct eager_mover {
    struct mem_mover mover; /* must be first */
    struct mem *mem;
};

static void *move_block(struct mem_mover *mover, void *block)
{
    struct mem *mem = ((struct eager_mover *)mover)->mem;
    if (!block)
        return NULL;
    size_t bytes = malloc_usable_size(block);
    void *moved = mem_alloc(mem, bytes);
    assert_non_null(moved);
    memcpy(moved, block, bytes);
    memset(block, 0xdd, bytes);
    mem_free(mem, block);
    return moved;
}

static void equals_a_naive_model_under_random_effects(void **state)
{
    (void)state;
    enum { EFFECTS = 20000, EFFECTS_PER_CHECK = 50 };
    const struct model_params params = {.names_max = 200, .long_value_period = 20};
    static struct model model;
    unsigned done[KINDS] = {0};
    bool seen[CODES] = {0};
    struct rng rng = rng_start(__func__);
    struct tree *tree = tree_new(rng_next(&rng), 10, 20, 0755, 1000);
    assert_non_null(tree);
    tree_set_base_sequence(tree, rng_below(&rng, 1ull << 39));
    model_init(&model, tree);
    struct eager_mover mover = {{move_block}, &tree->mem};
    struct tree_cursor cursor = {0};
    for (unsigned i = 1; i <= EFFECTS; i++) {
        struct effect effect;
        model_random_effect(&model, tree, &rng, &params, &effect);
        if (rng_below(&rng, 2))
            effect.cached_inode = tree_find(tree, effect.id);
        int rc = tree_apply(tree, &effect);
        model_check_effect(&model, tree, &effect, rc);
        done[effect.kind] += rc == 0;
        seen[-rc] = true;
        if (rng_below(&rng, 8) == 0)
            defrag_step(tree, &cursor, &mover.mover);
        if (i % EFFECTS_PER_CHECK == 0)
            model_expect_equal(&model, tree);
    }
    assert_coverage(done, seen);
    model_close(&model);
    tree_free(tree);
}

static void link_count_is_bounded(void **state)
{
    (void)state;
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    struct effect effect = {.kind = EFFECT_CREATE, .dir = ROOT_ID, .name = bytes_of("a"), .mode = S_IFREG};
    effect.id = tree_next_id(tree, tree->root, effect.name);
    assert_int_equal(tree_apply(tree, &effect), 0);
    struct effect link = {.kind = EFFECT_LINK, .id = effect.id, .dir = ROOT_ID, .name = bytes_of("b")};
    assert_int_equal(tree_apply(tree, &link), 0);

    inode_ext(link.ret_inode)->nlink = LINKS_MAX; /* faked, because that many links would not fit in memory */
    link.name = bytes_of("c");
    assert_int_equal(tree_apply(tree, &link), -EMLINK);
    inode_ext(tree_find(tree, link.id))->nlink = 2;
    inode_dir_part(tree->root)->nlink = LINKS_MAX;
    effect.name = bytes_of("d");
    effect.mode = S_IFDIR;
    assert_int_equal(tree_apply(tree, &effect), -EMLINK);
    inode_dir_part(tree->root)->nlink = 2;
    tree_verify(tree);
    tree_free(tree);
}

static void effect_of_unknown_kind_is_rejected(void **state)
{
    (void)state;
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    struct effect effect = {.id = ROOT_ID};
    assert_int_equal(tree_apply(tree, &effect), -EINVAL);
    effect.kind = (enum effect_kind)(EFFECT_DOWNLOADED + 1);
    assert_int_equal(tree_apply(tree, &effect), -EINVAL);
    tree_free(tree);
    tree_free(NULL);
}

static void a_batch_keeps_no_pointer_to_a_moved_directory(void **state)
{
    (void)state;
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    struct inode *inode = tree->root;
    for (int depth = 0; depth < 2; depth++) {
        struct effect effect = {
            .kind = EFFECT_CREATE, .dir = inode->id, .name = bytes_of("a"), .mode = depth ? S_IFREG : S_IFDIR};
        effect.id = tree_next_id(tree, inode, effect.name);
        assert_int_equal(tree_apply(tree, &effect), 0);
        inode = effect.ret_inode;
    }
    const struct bytes key = bytes_of("a/a");
    struct eager_mover mover = {{move_block}, &tree->mem};
    struct lookup_result found;
    walk_batch_run(tree, &key, 1);
    assert_true(walk_batch_find(&tree->batch, key, 0, &found));
    for (struct tree_cursor cursor = {0}; defrag_step(tree, &cursor, &mover.mover);)
        continue;
    assert_false(walk_batch_find(&tree->batch, key, 0, &found));
    tree_free(tree);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(equals_a_naive_model_under_random_effects),
        cmocka_unit_test(link_count_is_bounded),
        cmocka_unit_test(effect_of_unknown_kind_is_rejected),
        cmocka_unit_test(a_batch_keeps_no_pointer_to_a_moved_directory),
    };
    return cmocka_run_group_tests_name("tree", tests, NULL, NULL);
}
