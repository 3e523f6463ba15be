/* Tests the expiry index against a plain array with one deadline per inode. */
#include "kvcore/base/error.h"
#include "kvcore/tree/mutate/apply.h"
#include "kvcore/tree/tree.h"
#include "tests/support/rng.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

enum { FILES = 2000 }; /* enough for three levels */

struct expiring {
    uint64_t id; /* 0 if absent */
    int64_t expires_ns;
};

static struct bytes file_name(int i)
{
    static char name[16];
    return bytes_make(name, (size_t)snprintf(name, sizeof name, "file%d", i));
}

static uint64_t create(struct tree *tree, struct bytes name)
{
    struct effect effect = {.kind = EFFECT_CREATE, .dir = ROOT_ID, .name = name, .mode = S_IFREG | 0644};
    effect.id = tree_next_id(tree, tree->root, name);
    assert_int_equal(tree_apply(tree, &effect), 0);
    return effect.id;
}

static int unlink_file(struct tree *tree, struct bytes name, uint32_t flags)
{
    struct effect effect = {.kind = EFFECT_UNLINK, .dir = ROOT_ID, .name = name, .flags = flags};
    return tree_apply(tree, &effect);
}

static int expire(struct tree *tree, uint64_t id, int64_t expires_ns)
{
    struct effect effect = {.kind = EFFECT_EXPIRE, .id = id, .expires_ns = expires_ns, .version = 5, .time_ns = 6};
    return tree_apply(tree, &effect);
}

static void assert_due_is(const struct tree *tree, const struct expiring *files, int64_t now_ns)
{
    int64_t earliest = INT64_MAX;
    for (int i = 0; i < FILES; i++)
        if (files[i].id && files[i].expires_ns < earliest)
            earliest = files[i].expires_ns;
    uint64_t due = expiry_due(tree, now_ns);
    assert_int_equal(due != 0, earliest <= now_ns && earliest != INT64_MAX);
    if (due)
        assert_int_equal(inode_expires_ns(tree_find(tree, due)), earliest);
}

static void the_earliest_is_due_first_under_random_changes(void **state)
{
    (void)state;
    static struct expiring files[FILES];
    struct rng rng = rng_start(__func__);
    struct tree *tree = tree_new(rng_next(&rng), 0, 0, 0755, 0);
    assert_non_null(tree);
    for (int i = 0; i < 20000; i++) {
        int k = (int)rng_below(&rng, FILES);
        struct expiring *file = &files[k];
        if (!file->id) {
            *file = (struct expiring){create(tree, file_name(k)), INT64_MAX};
        } else if (rng_below(&rng, 10) == 0) {
            assert_int_equal(unlink_file(tree, file_name(k), 0), 0);
            file->id = 0;
        } else {
            file->expires_ns = rng_below(&rng, 4) ? (int64_t)rng_below(&rng, 500) - 50 : INT64_MAX;
            assert_int_equal(expire(tree, file->id, file->expires_ns), 0);
        }
        assert_due_is(tree, files, (int64_t)rng_below(&rng, 500) - 50);
        if (i % 200 == 0)
            tree_verify(tree);
    }
    tree_free(tree);
}

static void inodes_expire_in_deadline_order(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    for (int i = 0; i < FILES; i++)
        assert_int_equal(expire(tree, create(tree, file_name(i)), (int64_t)rng_below(&rng, 1000)), 0);
    int64_t last = 0;
    for (int left = FILES; left; left--) {
        uint64_t due = expiry_due(tree, 1000);
        int64_t expires_ns = inode_expires_ns(tree_find(tree, due));
        assert_true(expires_ns >= last);
        last = expires_ns;
        struct bytes name = dentry_name(&tree_find(tree, due)->dentry);
        assert_int_equal(unlink_file(tree, name, 0), 0);
    }
    assert_int_equal(expiry_due(tree, INT64_MAX), 0);
    assert_int_equal(tree->inode_count, 1);
    tree_free(tree);
}

static void inode_is_due_exactly_at_its_deadline(void **state)
{
    (void)state;
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    assert_int_equal(expiry_due(tree, INT64_MAX), 0);
    uint64_t id = create(tree, bytes_of("a"));
    assert_int_equal(expire(tree, id, 100), 0);
    assert_int_equal(expiry_due(tree, 99), 0);
    assert_int_equal(expiry_due(tree, 100), id);
    assert_int_equal(expire(tree, id, INT64_MAX), 0);
    assert_int_equal(expiry_due(tree, INT64_MAX), 0);
    assert_int_equal(expire(tree, id, INT64_MAX), 0);
    tree_free(tree);
}

static void setting_expiry_changes_the_version_but_no_timestamps(void **state)
{
    (void)state;
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    uint64_t id = create(tree, bytes_of("a"));
    assert_int_equal(expire(tree, id, 100), 0);
    const struct inode *inode = tree_find(tree, id);
    assert_int_equal(inode->version, 5);
    assert_int_equal(inode->mtime_ns, 0);
    assert_int_equal(inode_ctime_ns(inode), 0);
    tree_free(tree);
}

static void root_and_missing_inodes_cannot_expire(void **state)
{
    (void)state;
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    assert_int_equal(expire(tree, ROOT_ID, 1), -EBUSY);
    assert_int_equal(expire(tree, 2, 1), -ENOENT);
    assert_int_equal(expiry_due(tree, INT64_MAX), 0);
    tree_free(tree);
}

/* An unlinked inode would stay due forever, because it has no name to remove. */
static void unlinked_inode_does_not_expire(void **state)
{
    (void)state;
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    uint64_t id = create(tree, bytes_of("a"));
    assert_int_equal(expire(tree, id, 1), 0);
    assert_int_equal(unlink_file(tree, bytes_of("a"), EFFECT_HOLD), 0);
    assert_int_equal(expiry_due(tree, INT64_MAX), 0);
    assert_int_equal(inode_expires_ns(tree_find(tree, id)), INT64_MAX);
    assert_int_equal(expire(tree, id, 1), -ENOENT);
    assert_int_equal(expire(tree, id, INT64_MAX), 0);
    tree_verify(tree);
    tree_free(tree);
}

static void reallocated_inode_keeps_its_expiry(void **state)
{
    (void)state;
    static const char value[INLINE_BYTES_MAX];
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    uint64_t id = create(tree, bytes_of("a")), other = create(tree, bytes_of("b"));
    assert_int_equal(expire(tree, id, 10), 0);
    assert_int_equal(expire(tree, other, 20), 0);
    struct effect set = {.kind = EFFECT_SET, .id = id, .value = bytes_make(value, sizeof value)};
    assert_int_equal(tree_apply(tree, &set), 0);
    struct effect rename = {.kind = EFFECT_RENAME, .dir = ROOT_ID, .to_dir = ROOT_ID, .name = bytes_of("a")};
    rename.to_name = bytes_of("another name of another length");
    assert_int_equal(tree_apply(tree, &rename), 0);
    assert_int_equal(expiry_due(tree, 10), id);
    rename.name = rename.to_name;
    rename.to_name = bytes_of("b"); /* replaces the other file and drops its expiry */
    assert_int_equal(tree_apply(tree, &rename), 0);
    assert_int_equal(expire(tree, id, INT64_MAX), 0);
    assert_int_equal(expiry_due(tree, INT64_MAX), 0);
    tree_verify(tree);
    tree_free(tree);
}

static void setting_expiry_needs_memory_but_clearing_does_not(void **state)
{
    (void)state;
    struct tree *tree = tree_new(1, 0, 0, 0755, 0);
    assert_non_null(tree);
    uint64_t id = create(tree, bytes_of("ab")); /* fills the allocation */
    int64_t nth = 1;
    for (int rc = -ENOMEM; rc < 0; nth++) {
        tree->mem.fail_after = nth;
        rc = expire(tree, id, 10);
        tree->mem.fail_after = 0;
        assert_true(rc == 0 || rc == -ENOMEM);
        assert_int_equal(expiry_due(tree, INT64_MAX), rc == 0 ? id : 0);
        tree_verify(tree);
    }
    assert_true(nth > 2);
    tree->mem.fail_after = 1;
    assert_int_equal(expire(tree, id, INT64_MAX), 0);
    tree->mem.fail_after = 0;
    tree_free(tree);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(the_earliest_is_due_first_under_random_changes),
        cmocka_unit_test(inodes_expire_in_deadline_order),
        cmocka_unit_test(inode_is_due_exactly_at_its_deadline),
        cmocka_unit_test(setting_expiry_changes_the_version_but_no_timestamps),
        cmocka_unit_test(root_and_missing_inodes_cannot_expire),
        cmocka_unit_test(unlinked_inode_does_not_expire),
        cmocka_unit_test(reallocated_inode_keeps_its_expiry),
        cmocka_unit_test(setting_expiry_needs_memory_but_clearing_does_not),
    };
    return cmocka_run_group_tests_name("expiry", tests, NULL, NULL);
}
