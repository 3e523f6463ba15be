/* Tests key resolution through directories and symlinks, and the keys, slots and ids of inodes. */
#include "kvcore/base/check.h"
#include "kvcore/base/error.h"
#include "kvcore/containers/key.h"
#include "kvcore/tree/mutate/apply.h"
#include "kvcore/tree/tree.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdio.h>

#include <cmocka.h>

/* Creates an inode at `key`, whose parent must exist. */
static struct inode *make(struct tree *tree, const char *key, uint32_t type, struct bytes value)
{
    struct lookup_result found;
    assert_int_equal(tree_walk(tree, bytes_of(key), false, INT64_MIN, &found), 0);
    assert_null(found.inode);
    assert_int_equal(found.rest.len, 0);
    struct effect effect = {.kind = EFFECT_CREATE, .dir = found.dir->id, .name = found.name, .mode = type | 0644};
    effect.id = tree_next_id(tree, found.dir, found.name);
    effect.value = value;
    assert_int_equal(tree_apply(tree, &effect), 0);
    return effect.ret_inode;
}

static void make_dir(struct tree *tree, const char *key) { make(tree, key, S_IFDIR, (struct bytes){0}); }
static void make_file(struct tree *tree, const char *key) { make(tree, key, S_IFREG, bytes_of("value")); }
static void make_symlink(struct tree *tree, const char *key, const char *target)
{
    make(tree, key, S_IFLNK, bytes_of(target));
}

/* Creates the files d/e/f and top. */
static int make_tree(void **state)
{
    struct tree *tree = tree_new(7, 0, 0, 0755, 0);
    CHECK(tree);
    make_dir(tree, "d");
    make_dir(tree, "d/e");
    make_file(tree, "d/e/f");
    make_file(tree, "top");
    *state = tree;
    return 0;
}

static int free_tree(void **state)
{
    tree_verify(*state);
    tree_free(*state);
    return 0;
}

static void assert_resolves_to(const struct tree *tree, const char *key, const char *wanted)
{
    struct lookup_result found, direct;
    char got[KEY_BYTES_MAX];
    assert_int_equal(tree_walk(tree, bytes_of(key), true, INT64_MIN, &found), 0);
    assert_non_null(found.inode);
    int len = tree_key_of(found.inode, got);
    assert_true(len >= 0);
    assert_true(bytes_equal(bytes_make(got, (size_t)len), bytes_of(wanted)));
    assert_int_equal(tree_walk(tree, bytes_of(wanted), false, INT64_MIN, &direct), 0);
    assert_ptr_equal(found.inode, direct.inode);
    assert_ptr_equal(found.dir, direct.dir);
    assert_true(bytes_equal(found.name, direct.name));
    assert_int_equal(found.rest.len, 0);
}

static void assert_fails(const struct tree *tree, const char *key, int expected)
{
    struct lookup_result found;
    assert_string_equal(error_name(tree_walk(tree, bytes_of(key), true, INT64_MIN, &found)), error_name(expected));
}

static void assert_missing(const struct tree *tree, const char *key, const char *dir, const char *name,
                           const char *rest)
{
    struct lookup_result found, above;
    assert_int_equal(tree_walk(tree, bytes_of(key), true, INT64_MIN, &found), 0);
    assert_null(found.inode);
    assert_int_equal(tree_walk(tree, bytes_of(dir), true, INT64_MIN, &above), 0);
    assert_ptr_equal(found.dir, above.inode);
    assert_true(bytes_equal(found.name, bytes_of(name)));
    assert_true(bytes_equal(found.rest, bytes_of(rest)));
}

static void key_resolves_to_its_inode(void **state)
{
    struct tree *tree = *state;
    assert_resolves_to(tree, "d", "d");
    assert_resolves_to(tree, "d/e/f", "d/e/f");
    assert_fails(tree, "top/x", -ENOTDIR);
    assert_fails(tree, "d/e/f/x/y", -ENOTDIR);
}

static void the_empty_key_is_the_root(void **state)
{
    struct tree *tree = *state;
    struct lookup_result found;
    assert_int_equal(tree_walk(tree, (struct bytes){0}, false, INT64_MIN, &found), 0);
    assert_ptr_equal(found.inode, tree->root);
    assert_null(found.dir);
    assert_int_equal(found.name.len + found.rest.len, 0);
}

static void missing_key_reports_parent_name_and_remainder(void **state)
{
    struct tree *tree = *state;
    assert_missing(tree, "new", "", "new", "");
    assert_missing(tree, "d/e/new", "d/e", "new", "");
    assert_missing(tree, "d/new/x/y", "d", "new", "x/y");
    make_symlink(tree, "l", "d/absent/b");
    assert_missing(tree, "l", "d", "absent", "b");
    assert_missing(tree, "l/c", "d", "absent", "b/c");
}

static void only_a_final_symlink_can_be_left_unfollowed(void **state)
{
    struct tree *tree = *state;
    struct lookup_result found;
    make_symlink(tree, "l", "d/e");
    assert_resolves_to(tree, "l/f", "d/e/f");
    assert_resolves_to(tree, "l", "d/e");
    assert_int_equal(tree_walk(tree, bytes_of("l"), false, INT64_MIN, &found), 0);
    assert_true(S_ISLNK(found.inode->mode));
    assert_ptr_equal(found.dir, tree->root);
    assert_true(bytes_equal(found.name, bytes_of("l")));
}

static void a_target_is_relative_to_the_directory_of_the_symlink(void **state)
{
    struct tree *tree = *state;
    make_symlink(tree, "d/sibling", "e/f");
    make_symlink(tree, "d/e/up", "../../top");
    make_symlink(tree, "d/e/around", "../.././d//e/./../e/f");
    make_symlink(tree, "chain", "d/sibling");
    assert_resolves_to(tree, "d/sibling", "d/e/f");
    assert_resolves_to(tree, "d/e/up", "top");
    assert_resolves_to(tree, "d/e/around", "d/e/f");
    assert_resolves_to(tree, "chain", "d/e/f");
}

static void symlink_target_may_end_in_dot_or_dotdot(void **state)
{
    struct tree *tree = *state;
    make_symlink(tree, "d/e/here", ".");
    make_symlink(tree, "d/e/above", "..");
    make_symlink(tree, "d/root", "..");
    make_symlink(tree, "self", "./");
    assert_resolves_to(tree, "d/e/here", "d/e");
    assert_resolves_to(tree, "d/e/here/here/f", "d/e/f");
    assert_resolves_to(tree, "d/e/above", "d");
    assert_resolves_to(tree, "d/e/above/e/f", "d/e/f");
    assert_resolves_to(tree, "d/root", "");
    assert_resolves_to(tree, "self", "");
    assert_resolves_to(tree, "self/self/top", "top");
}

static void dotdot_after_a_symlink_is_the_parent_of_its_target(void **state)
{
    struct tree *tree = *state;
    make_symlink(tree, "short", "d/e");
    make_symlink(tree, "next", "short/../e/f");
    assert_resolves_to(tree, "next", "d/e/f");
}

static void trailing_slash_requires_a_directory(void **state)
{
    struct tree *tree = *state;
    make_symlink(tree, "dir", "d/e/");
    make_symlink(tree, "dirs", "d/e///");
    make_symlink(tree, "file", "top/");
    make_symlink(tree, "twice", "dir/");
    assert_resolves_to(tree, "dir", "d/e");
    assert_resolves_to(tree, "dir/f", "d/e/f");
    assert_resolves_to(tree, "dirs", "d/e");
    assert_resolves_to(tree, "twice", "d/e");
    assert_fails(tree, "file", -ENOTDIR);
    assert_fails(tree, "file/x", -ENOTDIR);
}

static void symlink_loops_fail_with_eloop(void **state)
{
    struct tree *tree = *state;
    make_symlink(tree, "me", "me");
    make_symlink(tree, "ping", "pong");
    make_symlink(tree, "pong", "d/../ping");
    make_symlink(tree, "longer", "longer/x");
    assert_fails(tree, "me", -ELOOP);
    assert_fails(tree, "ping", -ELOOP);
    assert_fails(tree, "pong/x", -ELOOP);
    assert_fails(tree, "longer", -ELOOP);
}

static void symlink_depth_limit_matches_linux(void **state)
{
    struct tree *tree = *state;
    char name[16], target[16] = "top";
    for (int i = 1; i <= SYMLINK_DEPTH_MAX + 1; i++) {
        snprintf(name, sizeof name, "link%d", i);
        make_symlink(tree, name, target);
        memcpy(target, name, sizeof target);
    }
    snprintf(name, sizeof name, "link%d", SYMLINK_DEPTH_MAX);
    assert_resolves_to(tree, name, "top");
    assert_fails(tree, target, -ELOOP);
}

/* On a mount, these targets point outside the store, which cannot resolve them. */
static void symlink_out_of_the_store_is_rejected(void **state)
{
    struct tree *tree = *state;
    make_symlink(tree, "absolute", "/etc/passwd");
    make_symlink(tree, "outside", "../top");
    make_symlink(tree, "d/outside", "../../top");
    make_symlink(tree, "d/e/inside", "../../top");
    assert_fails(tree, "absolute", -EXDEV);
    assert_fails(tree, "absolute/x", -EXDEV);
    assert_fails(tree, "outside", -EXDEV);
    assert_fails(tree, "d/outside", -EXDEV);
    assert_resolves_to(tree, "d/e/inside", "top");
}

static void only_plain_names_may_follow_a_missing_directory(void **state)
{
    struct tree *tree = *state;
    make_symlink(tree, "up", "absent/../top");
    make_symlink(tree, "dot", "absent/./x");
    make_symlink(tree, "double", "absent//x");
    make_symlink(tree, "slash", "absent/");
    assert_fails(tree, "up", -ENOENT);
    assert_fails(tree, "dot", -ENOENT);
    assert_fails(tree, "double", -ENOENT);
    assert_fails(tree, "slash", -ENOENT);
}

static void overlong_names_in_a_target_are_rejected(void **state)
{
    struct tree *tree = *state;
    char text[2 * NAME_BYTES_MAX] = "";
    memset(text, 'x', NAME_BYTES_MAX + 1);
    make_symlink(tree, "name", text);
    assert_fails(tree, "name", -ENAMETOOLONG);
    snprintf(text, sizeof text, "absent/%0*d", NAME_BYTES_MAX, 0);
    make_symlink(tree, "rest", text);
    assert_missing(tree, "rest", "", "absent", text + strlen("absent/"));
    snprintf(text, sizeof text, "absent/%0*d", NAME_BYTES_MAX + 1, 0);
    make_symlink(tree, "longer", text);
    assert_fails(tree, "longer", -ENAMETOOLONG);
}

static void overlong_symlink_expansion_is_rejected(void **state)
{
    struct tree *tree = *state;
    char text[SYMLINK_BYTES_MAX + 1], key[KEY_BYTES_MAX + 1] = "hop";
    for (size_t i = 0; i + 1 < sizeof text; i++)
        text[i] = i % 2 ? '/' : '.';
    text[SYMLINK_BYTES_MAX] = '\0';
    text[SYMLINK_BYTES_MAX - 1] = 'd'; /* ./././d */
    make_symlink(tree, "hop", text);
    memcpy(text, "hop/", 4);
    text[SYMLINK_BYTES_MAX - 1] = '.'; /* hop/./. */
    make_symlink(tree, "far", text);
    memcpy(text, "far/", 4);
    make_symlink(tree, "fur", text);
    assert_resolves_to(tree, "hop/e/f", "d/e/f");
    assert_resolves_to(tree, "far/e/f", "d/e/f");

    for (size_t len = 3; len + 2 <= KEY_BYTES_MAX; len += 2)
        memcpy(key + len, "/x", 3);
    assert_missing(tree, key, "d", "x", key + strlen("hop/x/"));
    memcpy(key, "fur", 3);
    assert_fails(tree, key, -ENAMETOOLONG);
}

static void longest_key_round_trips(void **state)
{
    struct tree *tree = *state;
    char key[KEY_BYTES_MAX + 1], got[KEY_BYTES_MAX];
    memset(key, 'k', sizeof key);
    key[KEY_BYTES_MAX] = '\0';
    for (size_t at = NAME_BYTES_MAX; at < KEY_BYTES_MAX; at += NAME_BYTES_MAX + 1) {
        key[at] = '\0';
        make_dir(tree, key);
        key[at] = '/';
    }
    make_file(tree, key);
    struct lookup_result found;
    assert_int_equal(tree_walk(tree, bytes_of(key), true, INT64_MIN, &found), 0);
    assert_int_equal(tree_key_of(found.inode, got), KEY_BYTES_MAX);
    assert_memory_equal(got, key, KEY_BYTES_MAX);
    struct effect effect = {
        .kind = EFFECT_RENAME, .dir = ROOT_ID, .to_dir = tree_lookup(tree->root, bytes_of("d"))->id};
    effect.name = effect.to_name = bytes_make(key, NAME_BYTES_MAX);
    uint64_t id = found.inode->id;
    assert_int_equal(tree_apply(tree, &effect), 0);
    assert_int_equal(tree_key_of(tree_find(tree, id), got), -ENAMETOOLONG);
}

static void the_slot_is_that_of_the_first_component(void **state)
{
    struct tree *tree = *state;
    unsigned slot = key_slot(bytes_of("d"));
    const struct inode *d = tree_lookup(tree->root, bytes_of("d")), *e = tree_lookup(d, bytes_of("e"));
    assert_int_equal(tree_slot_of(tree, tree->root), 0);
    assert_int_equal(tree_slot_of(tree, e), slot);
    assert_int_equal(id_slot(tree_next_id(tree, e, bytes_of("{top}"))), slot);
    assert_int_equal(id_slot(tree_next_id(tree, tree->root, bytes_of("x{d}y"))), slot);
    assert_int_equal(id_slot(d->id), slot);
    assert_int_equal(id_slot(e->id), slot);
}

static void unlinked_inode_keeps_its_origin_slot_and_has_no_key(void **state)
{
    struct tree *tree = *state;
    char key[KEY_BYTES_MAX];
    uint64_t id = tree_lookup(tree->root, bytes_of("d"))->id;
    make_dir(tree, "d/gone");
    struct effect effect = {.kind = EFFECT_RMDIR, .dir = id, .name = bytes_of("gone"), .flags = EFFECT_HOLD};
    assert_int_equal(tree_apply(tree, &effect), 0);
    assert_int_equal(tree_slot_of(tree, effect.ret_inode), id_slot(id));
    assert_int_equal(id_slot(tree_next_id(tree, effect.ret_inode, bytes_of("x"))), id_slot(id));
    assert_int_equal(tree_key_of(effect.ret_inode, key), -ENOENT);
}

static void rename_keeps_the_id_and_changes_the_slot(void **state)
{
    struct tree *tree = *state;
    uint64_t id = tree_lookup(tree->root, bytes_of("top"))->id;
    struct effect effect = {.kind = EFFECT_RENAME, .dir = ROOT_ID, .to_dir = ROOT_ID, .name = bytes_of("top")};
    effect.to_name = bytes_of("bottom");
    assert_int_equal(tree_apply(tree, &effect), 0);
    assert_int_equal(effect.ret_inode->id, id);
    assert_int_equal(id_slot(id), key_slot(bytes_of("top")));
    assert_int_equal(tree_slot_of(tree, effect.ret_inode), key_slot(bytes_of("bottom")));
}

static void ids_are_never_reused(void **state)
{
    struct tree *tree = *state;
    uint64_t last = 0;
    for (int i = 0; i < 100; i++) {
        uint64_t id = make(tree, "again", S_IFREG, bytes_of("x"))->id;
        assert_true(id > last);
        last = id;
        struct effect effect = {.kind = EFFECT_UNLINK, .dir = ROOT_ID, .name = bytes_of("again")};
        assert_int_equal(tree_apply(tree, &effect), 0);
        assert_null(tree_find(tree, id));
    }
}

static void set_expiry(struct tree *tree, const char *key, int64_t expires_ns)
{
    struct lookup_result found;
    assert_int_equal(tree_walk(tree, bytes_of(key), false, INT64_MIN, &found), 0);
    struct effect effect = {.kind = EFFECT_EXPIRE, .id = found.inode->id, .expires_ns = expires_ns};
    assert_int_equal(tree_apply(tree, &effect), 0);
}

static void batch_resolves_only_plain_keys(void **state)
{
    struct tree *tree = *state;
    struct lookup_result found, walked;
    make_symlink(tree, "link", "d");
    const struct bytes keys[] = {bytes_of("d/e/f"),  bytes_of("top"), bytes_of("d/e"), bytes_of("link"),
                                 bytes_of("link/e"), bytes_of("d/x"), bytes_of("d/"),  bytes_of("top/x")};
    walk_batch_run(tree, keys, 8);
    for (size_t i = 0; i < 8; i++) {
        assert_int_equal(walk_batch_find(&tree->batch, keys[i], 0, &found), i < 3);
        if (i >= 3)
            continue;
        assert_int_equal(tree_walk(tree, keys[i], true, 0, &walked), 0);
        assert_true(found.inode == walked.inode && found.dir == walked.dir && !found.expired && !found.rest.len);
        assert_true(found.name.data == walked.name.data && found.name.len == walked.name.len);
    }
}

static void batch_does_not_resolve_expired_keys(void **state)
{
    struct tree *tree = *state;
    struct lookup_result found;
    const struct bytes key = bytes_of("d/e/f");
    set_expiry(tree, "d/e/f", 20);
    walk_batch_run(tree, &key, 1);
    assert_true(walk_batch_find(&tree->batch, key, 19, &found));
    assert_false(walk_batch_find(&tree->batch, key, 20, &found));
    set_expiry(tree, "d", 10);
    assert_false(walk_batch_find(&tree->batch, key, 10, &found));
    walk_batch_run(tree, &key, 1);
    assert_false(walk_batch_find(&tree->batch, key, 10, &found));
}

static void batch_follows_a_reallocated_inode(void **state)
{
    static const char value[INLINE_BYTES_MAX / 2 + 100];
    struct tree *tree = *state;
    struct lookup_result found;
    const struct bytes key = bytes_of("d/e/f");
    walk_batch_run(tree, &key, 1);
    assert_true(walk_batch_find(&tree->batch, key, 0, &found));
    struct effect set = {.kind = EFFECT_SET, .id = found.inode->id, .value = {value, sizeof value}};
    assert_int_equal(tree_apply(tree, &set), 0);
    assert_true(walk_batch_find(&tree->batch, key, 0, &found));
    assert_ptr_equal(found.inode, set.ret_inode);
}

int main(void)
{
#define TEST(name) cmocka_unit_test_setup_teardown(name, make_tree, free_tree)
    const struct CMUnitTest tests[] = {
        TEST(key_resolves_to_its_inode),
        TEST(batch_follows_a_reallocated_inode),
        TEST(the_empty_key_is_the_root),
        TEST(missing_key_reports_parent_name_and_remainder),
        TEST(only_a_final_symlink_can_be_left_unfollowed),
        TEST(a_target_is_relative_to_the_directory_of_the_symlink),
        TEST(symlink_target_may_end_in_dot_or_dotdot),
        TEST(dotdot_after_a_symlink_is_the_parent_of_its_target),
        TEST(trailing_slash_requires_a_directory),
        TEST(symlink_loops_fail_with_eloop),
        TEST(symlink_depth_limit_matches_linux),
        TEST(symlink_out_of_the_store_is_rejected),
        TEST(only_plain_names_may_follow_a_missing_directory),
        TEST(overlong_names_in_a_target_are_rejected),
        TEST(overlong_symlink_expansion_is_rejected),
        TEST(longest_key_round_trips),
        TEST(the_slot_is_that_of_the_first_component),
        TEST(unlinked_inode_keeps_its_origin_slot_and_has_no_key),
        TEST(rename_keeps_the_id_and_changes_the_slot),
        TEST(ids_are_never_reused),
        TEST(batch_resolves_only_plain_keys),
        TEST(batch_does_not_resolve_expired_keys),
    };
    return cmocka_run_group_tests_name("walk", tests, NULL, NULL);
}
