/* Tests the rules of a mount of Redis that need no server: inodes, their keys, and the contents of open files. */
#include "fsd/redis/ops.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

static struct redis_fs fs;
static struct redis_inodes *const inodes = &fs.inodes;
static struct redis_inode *const root = &fs.inodes.root;
static struct redis_location at;

static int set_up(void **state)
{
    (void)state;
    fs.view = (struct key_view){bytes_of("app:"), bytes_of(":")};
    redis_inodes_init(inodes);
    return 0;
}

static int tear_down(void **state)
{
    (void)state;
    redis_inodes_close(inodes);
    redis_location_close(&at);
    return 0;
}

static struct redis_inode *get(struct redis_inode *parent, const char *name, enum redis_kind kind)
{
    struct redis_inode *inode = redis_inodes_get(inodes, parent, bytes_of(name), kind);
    assert_non_null(inode);
    return inode;
}

static bool is_text(const struct buf *buf, const char *text) { return bytes_equal(buf_bytes(buf), bytes_of(text)); }

static void local_inode_keeps_its_ancestors_until_it_is_removed(void **state)
{
    (void)state;
    struct redis_inode *a = get(root, "a", REDIS_KIND_DIR), *b = get(a, "b", REDIS_KIND_DIR);
    redis_inodes_set_local(inodes, b, true);
    redis_inodes_unref(inodes, a, 1);
    redis_inodes_unref(inodes, b, 1);
    assert_ptr_equal(redis_inodes_find(inodes, root, bytes_of("a")), a);
    assert_int_equal(root->local_count, 1);
    redis_inodes_detach(inodes, a);
    assert_int_equal(root->local_count, 0);
    assert_null(inodes->by_address);
}

static void move_changes_the_keys_below_and_unlinks_the_target(void **state)
{
    (void)state;
    struct redis_inode *a = get(root, "a", REDIS_KIND_DIR), *file = get(a, "f", REDIS_KIND_KEY);
    struct redis_inode *b = get(root, "b", REDIS_KIND_DIR), *target = get(b, "c", REDIS_KIND_DIR);
    redis_inodes_set_local(inodes, file, true);
    redis_inodes_set_local(inodes, target, true);
    uint64_t number = redis_inode_number(target, bytes_of("f"));
    assert_int_not_equal(redis_inode_number(file, bytes_of("")), number);
    assert_int_equal(redis_inodes_move(inodes, a, b, bytes_of("c")), 0);
    assert_true(target->is_unlinked);
    assert_int_equal(b->local_count, 1);
    assert_int_equal(root->local_count, 1);
    assert_int_equal(redis_inode_number(file, bytes_of("")), number);
    assert_int_equal(redis_fs_locate(&fs, file, "", &at), 0);
    assert_true(is_text(&at.key, "app:b:c:f"));
}

static void names_map_to_keys_and_fields(void **state)
{
    (void)state;
    struct redis_inode *dir = get(root, "a", REDIS_KIND_DIR), *hash = get(dir, "@value", REDIS_KIND_HASH);
    assert_int_equal(redis_fs_locate(&fs, hash, "%x:y%2Fz", &at), 0);
    assert_true(at.has_field && is_text(&at.field, "x:y/z") && is_text(&at.key, "app:a") && is_text(&at.path, "a"));
    assert_int_equal(redis_check_name(&fs, &at, "%x:y%2Fz", true), -EPERM);
    assert_int_equal(redis_fs_locate(&fs, hash, "", &at), 0);
    assert_false(at.is_field);
    assert_int_equal(redis_fs_locate(&fs, dir, "x:y", &at), 0);
    assert_int_equal(redis_check_name(&fs, &at, "x:y", false), -EINVAL);
    for (int i = 0; i < KEY_BYTES_MAX / 2; i++)
        dir = get(dir, "d", REDIS_KIND_DIR);
    assert_int_equal(redis_fs_locate(&fs, dir, "f", &at), -ENAMETOOLONG);
}

static void directory_wins_over_a_key_with_its_path(void **state)
{
    (void)state;
    const struct name_info none = {0}, string = {.type = KEY_TYPE_STRING};
    const struct name_info both = {.type = KEY_TYPE_HASH, .has_children = true};
    struct redis_inode *dir = get(root, "d", REDIS_KIND_DIR), *hash = get(root, "h", REDIS_KIND_HASH);
    assert_int_equal(redis_kind_of(NULL, &both, false), REDIS_KIND_DIR);
    assert_int_equal(redis_kind_of(NULL, &both, true), REDIS_KIND_HASH);
    assert_int_equal(redis_kind_of(dir, &none, false), REDIS_KIND_NONE);
    assert_int_equal(redis_kind_of(dir, &string, false), REDIS_KIND_KEY);
    redis_inodes_set_local(inodes, dir, true);
    redis_inodes_set_local(inodes, hash, true);
    assert_int_equal(redis_kind_of(dir, &string, false), REDIS_KIND_DIR);
    assert_int_equal(redis_kind_of(hash, &none, false), REDIS_KIND_HASH);
    assert_int_equal(redis_kind_of(hash, &string, false), REDIS_KIND_KEY);
}

static void shared_contents_are_copied_within_the_budget(void **state)
{
    (void)state;
    struct contents_budget budget = {.max_bytes = 10};
    struct contents *one = contents_new(&budget);
    assert_int_equal(contents_write(&one, 2, bytes_of("cd")), 0);
    struct contents *two = contents_ref(one);
    assert_int_equal(contents_append(&two, bytes_of("efg")), -ENOMEM);
    assert_int_equal(contents_write(&two, 0, bytes_of("ab")), 0);
    assert_memory_equal(one->buf.data, "\0\0cd", 4);
    assert_true(is_text(&two->buf, "abcd"));
    assert_int_equal(contents_resize(&two, REDIS_ARGUMENT_BYTES_MAX + 1ull), -EFBIG);
    assert_int_equal(contents_resize(&two, 1), 0);
    assert_int_equal(budget.used_bytes, 5);
    contents_unref(one);
    contents_unref(two);
    assert_int_equal(budget.used_bytes, 0);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test_setup_teardown(local_inode_keeps_its_ancestors_until_it_is_removed, set_up, tear_down),
        cmocka_unit_test_setup_teardown(move_changes_the_keys_below_and_unlinks_the_target, set_up, tear_down),
        cmocka_unit_test_setup_teardown(names_map_to_keys_and_fields, set_up, tear_down),
        cmocka_unit_test_setup_teardown(directory_wins_over_a_key_with_its_path, set_up, tear_down),
        cmocka_unit_test(shared_contents_are_copied_within_the_budget),
    };
    return cmocka_run_group_tests_name("redis_inodes", tests, NULL, NULL);
}
