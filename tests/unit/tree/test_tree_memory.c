/* Tests the tree under allocation failure, and the memory used per key. */
#include "kvcore/base/error.h"
#include "kvcore/tree/mutate/apply.h"
#include "tests/support/tree_model.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { KINDS = EFFECT_DETACH + 1 };

/* Deletes must succeed without allocating, or a full store could never free memory. A hold keeps the inode, and needs
 * its extension. */
static bool needs_no_memory(const struct effect *effect)
{
    if (effect->kind == EFFECT_UNLINK || effect->kind == EFFECT_RMDIR)
        return !(effect->flags & EFFECT_HOLD);
    return effect->kind == EFFECT_RELEASE || effect->kind == EFFECT_REMOVE_XATTR ||
           (effect->kind == EFFECT_EXPIRE && effect->expires_ns == INT64_MAX);
}

/* Applies the effect with the nth and all later allocations failing. */
static int apply_failing(const struct model *model, struct tree *tree, struct effect *effect, int64_t nth)
{
    tree->mem.fail_after = nth;
    int rc = tree_apply(tree, effect);
    tree->mem.fail_after = 0;
    if (rc != -ENOMEM)
        return rc;
    assert_false(needs_no_memory(effect));
    assert_null(effect->ret_inode);
    assert_int_equal(effect->ret_held, 0);
    model_expect_equal(model, tree);
    return rc;
}

/* Fails each allocation in turn. A retry reuses the allocations of earlier attempts, so some effects first get a few
 * failures at random positions. */
static int apply_failing_everywhere(const struct model *model, struct tree *tree, struct rng *rng,
                                    struct effect *effect, unsigned *failed)
{
    int rc = -ENOMEM;
    for (unsigned i = (unsigned)rng_below(rng, 3); rc == -ENOMEM && i; i--, ++*failed)
        rc = apply_failing(model, tree, effect, 1 + (int64_t)rng_below(rng, 8));
    for (int64_t nth = 1; rc == -ENOMEM; nth++, ++*failed)
        rc = apply_failing(model, tree, effect, nth);
    --*failed; /* the last attempt did not fail */
    return rc;
}

static void every_failing_allocation_leaves_the_tree_unchanged(void **state)
{
    (void)state;
    const struct model_params params = {.names_max = 40, .long_value_period = 20};
    static struct model model;
    unsigned failed[KINDS] = {0};
    struct rng rng = rng_start(__func__);
    struct tree *tree = tree_new(rng_next(&rng), 0, 0, 0755, 0);
    assert_non_null(tree);
    model_init(&model, tree);
    for (int i = 0; i < 10000; i++) {
        struct effect effect;
        model_random_effect(&model, tree, &rng, &params, &effect);
        int rc = apply_failing_everywhere(&model, tree, &rng, &effect, &failed[effect.kind]);
        model_check_effect(&model, tree, &effect, rc);
    }
    model_expect_equal(&model, tree);
    /* These effects allocate never or rarely; the tests below cover the rare cases. */
    const unsigned rare = 1u << EFFECT_RMDIR | 1u << EFFECT_RELEASE | 1u << EFFECT_REMOVE_XATTR | 1u << EFFECT_EXPIRE |
                          1u << EFFECT_PUNCH | 1u << EFFECT_DETACH;
    for (unsigned kind = EFFECT_CREATE; kind < KINDS; kind++)
        if (!failed[kind] && !(rare & 1u << kind))
            fail_msg("no allocation of effect %u was made to fail", kind);
    model_close(&model);
    tree_free(tree);
}

/* A small tree of simple inodes, and its model. */
struct pair {
    struct tree *tree;
    struct model model;
    uint64_t dir, sub, plain, other, inside, long_file, sharing, empty_dir;
};

static char noise[3 * CHUNK_BYTES];

static uint64_t add(struct pair *pair, uint64_t dir, const char *name, uint32_t mode, size_t value_len)
{
    struct effect effect = {.kind = EFFECT_CREATE, .dir = dir, .name = bytes_of(name), .mode = mode};
    effect.value = bytes_make(noise, value_len);
    effect.id = tree_next_id(pair->tree, tree_find(pair->tree, dir), effect.name);
    model_check_effect(&pair->model, pair->tree, &effect, tree_apply(pair->tree, &effect));
    return effect.id;
}

static void pair_init(struct pair *pair)
{
    pair->tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(pair->tree);
    model_init(&pair->model, pair->tree);
    pair->dir = add(pair, ROOT_ID, "dir", S_IFDIR | 0755, 0);
    pair->sub = add(pair, pair->dir, "sub", S_IFDIR | 0755, 0);
    pair->plain = add(pair, ROOT_ID, "plain", S_IFREG | 0644, 100);
    pair->other = add(pair, ROOT_ID, "other", S_IFREG | 0644, INLINE_BYTES_MAX);
    pair->inside = add(pair, pair->dir, "inside", S_IFREG | 0644, 0);
    pair->long_file = add(pair, ROOT_ID, "long", S_IFREG | 0644, CHUNK_BYTES);
    pair->sharing = add(pair, ROOT_ID, "sharing", S_IFREG | 0644, 0);
    struct effect copy = {.kind = EFFECT_COPY, .id = pair->sharing, .source = pair->long_file, .length = CHUNK_BYTES};
    model_check_effect(&pair->model, pair->tree, &copy, tree_apply(pair->tree, &copy));
    pair->empty_dir = add(pair, ROOT_ID, "doomed", S_IFDIR | 0755, 0);
    for (int i = 0; i < 50; i++) { /* so that some inserts hit a full index */
        char name[16];
        snprintf(name, sizeof name, "more%d", i);
        add(pair, pair->dir, name, S_IFREG | 0644, 1);
    }
}

static void pair_close(struct pair *pair)
{
    model_close(&pair->model);
    tree_free(pair->tree);
}

/* Fails the Nth allocation for every N, each time on a fresh tree, so that no allocation of an earlier attempt is
 * reused. */
static void fail_every_allocation_of(struct effect effect)
{
    int64_t nth = 0;
    for (bool failed = true; failed;) {
        struct pair pair;
        pair_init(&pair);
        int rc = apply_failing(&pair.model, pair.tree, &effect, ++nth);
        failed = rc == -ENOMEM;
        if (failed)
            rc = tree_apply(pair.tree, &effect);
        assert_int_equal(rc, 0);
        model_check_effect(&pair.model, pair.tree, &effect, rc);
        model_expect_equal(&pair.model, pair.tree);
        pair_close(&pair);
    }
    assert_true(nth > 1); /* at least one attempt failed */
}

static struct effect on_name(enum effect_kind kind, uint64_t dir, const char *name)
{
    return (struct effect){.kind = kind, .dir = dir, .name = bytes_of(name), .version = 2, .time_ns = 3};
}

static void create_is_atomic_under_allocation_failure(void **state)
{
    (void)state;
    static const struct {
        uint32_t type;
        size_t len;
    } cases[] = {{S_IFREG, 10}, {S_IFREG, 300}, {S_IFREG, sizeof noise}, {S_IFLNK, 100}, {S_IFLNK, 4000},
                 {S_IFDIR, 0},  {S_IFIFO, 0}};
    struct pair pair;
    pair_init(&pair);
    memset(noise, 'n', sizeof noise);
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct effect effect = on_name(EFFECT_CREATE, i % 2 ? ROOT_ID : pair.dir, "new");
        effect.mode = cases[i].type | 0600;
        effect.value = bytes_make(noise, cases[i].len);
        effect.id = tree_next_id(pair.tree, tree_find(pair.tree, effect.dir), effect.name);
        fail_every_allocation_of(effect);
    }
    pair_close(&pair);
}

static void namespace_changes_are_atomic_under_allocation_failure(void **state)
{
    (void)state;
    struct pair pair;
    pair_init(&pair);
    struct effect link = on_name(EFFECT_LINK, pair.dir, "second name");
    link.id = pair.plain;
    fail_every_allocation_of(link);
    struct effect unlink = on_name(EFFECT_UNLINK, ROOT_ID, "plain");
    unlink.flags = EFFECT_HOLD;
    fail_every_allocation_of(unlink);
    const struct {
        const char *from, *to;
        uint64_t to_dir;
        uint32_t flags;
    } cases[] = {
        {"plain", "moved to a longer name", pair.dir, 0}, {"plain", "other", ROOT_ID, 0},
        {"plain", "other", ROOT_ID, EFFECT_HOLD},         {"long", "inside", pair.dir, EFFECT_HOLD},
        {"doomed", "sub", pair.dir, EFFECT_HOLD},         {"doomed", "moved", pair.sub, 0},
        {"plain", "inside", pair.dir, EFFECT_EXCHANGE},   {"plain", "doomed", ROOT_ID, EFFECT_EXCHANGE},
        {"dir", "plain", ROOT_ID, EFFECT_EXCHANGE},       {"doomed", "sub", pair.dir, EFFECT_EXCHANGE},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct effect rename = on_name(EFFECT_RENAME, ROOT_ID, cases[i].from);
        rename.to_dir = cases[i].to_dir;
        rename.to_name = bytes_of(cases[i].to);
        rename.flags = cases[i].flags;
        fail_every_allocation_of(rename);
    }
    pair_close(&pair);
}

static void inode_changes_are_atomic_under_allocation_failure(void **state)
{
    (void)state;
    struct pair pair;
    pair_init(&pair);
    const struct {
        enum effect_kind kind;
        uint64_t id, offset;
        size_t len;
    } cases[] = {
        {EFFECT_SET, pair.plain, 0, INLINE_BYTES_MAX},
        {EFFECT_SET, pair.plain, 0, INLINE_BYTES_MAX + 1},
        {EFFECT_SET, pair.plain, 0, CHUNK_BYTES + 1},
        {EFFECT_SET, pair.long_file, 0, INLINE_BYTES_MAX},
        {EFFECT_SET, pair.long_file, 0, sizeof noise},
        {EFFECT_WRITE, pair.plain, 90, 150},
        {EFFECT_WRITE, pair.plain, 90, 1000},
        {EFFECT_WRITE, pair.plain, CHUNK_BYTES + 1, 1},
        {EFFECT_WRITE, pair.long_file, CHUNK_BYTES - 1, 2},
        {EFFECT_TRUNCATE, pair.inside, INLINE_BYTES_MAX, 0},
        {EFFECT_TRUNCATE, pair.plain, INLINE_BYTES_MAX + 1, 0},
        {EFFECT_TRUNCATE, pair.plain, CHUNK_BYTES + 1, 0},
        {EFFECT_TRUNCATE, pair.long_file, sizeof noise, 0},
        {EFFECT_ATTR, pair.plain, 0, 0},
        {EFFECT_SET_XATTR, pair.plain, 0, 1000},
        {EFFECT_EXPIRE, pair.plain, 0, 0},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct effect effect = {.kind = cases[i].kind, .id = cases[i].id, .offset = cases[i].offset, .expires_ns = 7};
        effect.value = bytes_make(noise, cases[i].len);
        effect.name = model_xattr_name(0);
        effect.mask = EFFECT_UID | EFFECT_ATIME | EFFECT_MTIME; /* needs four more fields */
        effect.uid = 7;
        effect.atime_ns = 8;
        effect.mtime_ns = 9;
        fail_every_allocation_of(effect);
    }
    pair_close(&pair);
}

static void range_changes_are_atomic_under_allocation_failure(void **state)
{
    (void)state;
    struct pair pair;
    pair_init(&pair);
    const struct {
        enum effect_kind kind;
        uint64_t id, offset, length, source, source_offset;
    } cases[] = {
        {EFFECT_PUNCH, pair.plain, 50, 10 * CHUNK_BYTES, 0, 0},
        {EFFECT_PUNCH, pair.long_file, CHUNK_BYTES / 2, CHUNK_BYTES, 0, 0},
        {EFFECT_PUNCH, pair.sharing, CHUNK_BYTES / 2, CHUNK_BYTES, 0, 0},
        {EFFECT_COPY, pair.plain, 0, CHUNK_BYTES, pair.long_file, 0},
        {EFFECT_COPY, pair.plain, CHUNK_BYTES, CHUNK_BYTES, pair.long_file, 0},
        {EFFECT_COPY, pair.plain, 200, CHUNK_BYTES, pair.long_file, 0},
        {EFFECT_COPY, pair.inside, 0, 100, pair.long_file, 5},
        {EFFECT_COPY, pair.long_file, CHUNK_BYTES - 1, 100, pair.plain, 0},
        {EFFECT_COPY, pair.long_file, CHUNK_BYTES, CHUNK_BYTES, pair.long_file, 0},
        {EFFECT_COPY, pair.long_file, CHUNK_BYTES - 100, CHUNK_BYTES / 2, pair.long_file, 5},
        {EFFECT_COPY, pair.long_file, 3 * CHUNK_BYTES + 5, CHUNK_BYTES - 5, pair.long_file, 5},
    };
    for (size_t i = 0; i < sizeof cases / sizeof cases[0]; i++) {
        struct effect effect = {.kind = cases[i].kind, .id = cases[i].id, .flags = EFFECT_EXTEND};
        effect.offset = cases[i].offset;
        effect.length = cases[i].length;
        effect.source = cases[i].source;
        effect.source_offset = cases[i].source_offset;
        fail_every_allocation_of(effect);
    }
    pair_close(&pair);
}

static void set_of_the_same_length_allocates_only_for_a_shared_chunk(void **state)
{
    (void)state;
    static char other[CHUNK_BYTES];
    struct pair pair;
    pair_init(&pair);
    struct effect set = {.kind = EFFECT_SET, .id = pair.sharing, .value = {other, sizeof other}};
    memset(other, 'a', sizeof other);
    assert_int_equal(apply_failing(&pair.model, pair.tree, &set, 1), -ENOMEM);
    model_check_effect(&pair.model, pair.tree, &set, tree_apply(pair.tree, &set));
    memset(other, 'b', sizeof other);
    assert_int_equal(apply_failing(&pair.model, pair.tree, &set, 1), 0);
    model_check_effect(&pair.model, pair.tree, &set, 0);
    model_expect_equal(&pair.model, pair.tree);
    pair_close(&pair);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(every_failing_allocation_leaves_the_tree_unchanged),
        cmocka_unit_test(create_is_atomic_under_allocation_failure),
        cmocka_unit_test(namespace_changes_are_atomic_under_allocation_failure),
        cmocka_unit_test(inode_changes_are_atomic_under_allocation_failure),
        cmocka_unit_test(range_changes_are_atomic_under_allocation_failure),
        cmocka_unit_test(set_of_the_same_length_allocates_only_for_a_shared_chunk),
    };
    return cmocka_run_group_tests_name("tree_memory", tests, NULL, NULL);
}
