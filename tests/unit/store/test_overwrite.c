/* Tests a set that replaces the inode: the option `replace` and the setting user.kv.set. */
#include "kvcore/containers/dir.h"
#include "tests/support/authz_fixture.h"
#include "tests/support/cache_fixture.h"

#define REPLACE(name, bytes) RUN(SET, key(name), .value = (bytes), .options = KV_OPT_REPLACE)

static int setup(void **state)
{
    (void)state;
    cache_open(EVICT_NONE);
    DO(SET, key("dir/file"), .value = bytes_of("1"), .options = KV_OWNER_OPTIONS | KV_OPT_TTL, .mode = 0640, .uid = 7,
       .gid = 8, .ttl_ms = 5000);
    DO(SETXATTR, key("dir/file"), .name = bytes_of("user.color"), .value = bytes_of("red"));
    return 0;
}

static uint64_t id_of(const char *name)
{
    DO(STAT, key("%s", name));
    return cache.reply.attr.id;
}

static void expect_contents(const char *name, const char *value)
{
    DO(GET, key("%s", name));
    assert_true(bytes_equal(kv_reply_bytes(&cache.reply), bytes_of(value)));
}

static void the_new_inode_has_the_old_attributes_and_other_links_keep_the_old_value(void **state)
{
    (void)state;
    DO(LINK, key("dir/file"), .target = key("dir/@moving-0"));
    DO(SYMLINK, key("symlink"), .value = bytes_of("dir/file"));
    assert_int_equal(REPLACE("symlink", bytes_of("new")), 0);
    expect_contents("dir/@moving-0", "1");
    advance_ms(6000);
    expect_contents("dir/file", "new");
    DO(STAT, key("dir/file"));
    assert_int_equal(cache.reply.attr.mode, S_IFREG | 0640);
    assert_int_equal(cache.reply.attr.uid, 7);
    assert_int_equal(cache.reply.attr.gid, 8);
    DO(GETXATTR, key("dir/file"), .name = bytes_of("user.color"));
    assert_true(bytes_equal(kv_reply_bytes(&cache.reply), bytes_of("red")));
}

static void conditions_apply_to_the_old_inode(void **state)
{
    (void)state;
    const struct kv_ref by_id = {.kind = KV_REF_ID, .id = id_of("dir/file")};
    uint64_t version = cache.reply.attr.version;
    enum kv_option options = KV_OPT_REPLACE | KV_OPT_IF_VERSION;
    assert_int_equal(RUN(SET, by_id, .options = KV_OPT_REPLACE), -EINVAL);
    assert_int_equal(RUN(SET, key("dir/file"), .options = KV_OPT_REPLACE | KV_OPT_NX), -EEXIST);
    assert_int_equal(REPLACE("dir", ZEROS(1)), -EISDIR);
    DO(SET, key("dir/file"), .options = options, .if_version = version);
    DO(SET, key("dir/file"), .options = options, .if_version = cache.reply.uint);
    assert_int_equal(RUN(SET, key("dir/file"), .options = options, .if_version = version), KV_VERSION);
    assert_int_equal(RUN(GET, by_id), -ESTALE);
}

static void the_nearest_setting_applies_and_incr_keeps_the_expiry(void **state)
{
    (void)state;
    uint64_t id = id_of("dir/file");
    assert_int_equal(SETTING(key("dir"), XATTR_SET, "never"), -EINVAL);
    assert_int_equal(SETTING(key("%s", ""), XATTR_SET, "replace"), 0);
    assert_int_equal(SETTING(key("dir"), XATTR_SET, "in-place"), 0);
    DO(INCR, key("dir/file"), .delta = 1);
    assert_int_equal(id_of("dir/file"), id);
    DO(REMOVEXATTR, key("dir"), .name = bytes_of(XATTR_SET));
    DO(INCR, key("dir/file"), .delta = 1);
    assert_int_not_equal(id_of("dir/file"), id);
    expect_contents("dir/file", "3");
    advance_ms(6000);
    assert_false(exists(key("dir/file")));
}

static void a_full_store_rejects_all_keys_of_a_request(void **state)
{
    (void)state;
    const struct kv_ref keys[] = {key("dir/file"), key("dir/large")};
    const struct bytes values[] = {bytes_of("1"), ZEROS(LIMIT * 2 / 3)};
    const struct kv_request mset = {.op = KV_OP_MSET, .inodes = keys, .values = values, .inode_count = 2};
    uint64_t id = id_of("dir/file");
    assert_int_equal(cache_run(&mset), 0);
    assert_int_equal(REPLACE("dir/large", values[1]), -ENOSPC);
    assert_int_equal(SETTING(key("dir"), XATTR_SET, "replace"), 0);
    assert_int_equal(cache_run(&mset), -ENOSPC);
    assert_int_equal(id_of("dir/file"), id);
}

static void a_full_cache_evicts_other_files(void **state)
{
    cache_close(state);
    cache_open(EVICT_LFU);
    fill(CAPACITY * 2);
    for (int i = 0; i < 10; i++)
        assert_int_equal(REPLACE("large", ZEROS(LIMIT / 8)), 0);
    assert_in_range(count_filled(), CAPACITY / 2, CAPACITY);
}

static int admit_short_records(struct store_storage *storage, const struct storage_need *need, struct kv_reply *reply)
{
    (void)storage;
    (void)reply;
    return need->record_bytes < XATTR_VALUE_BYTES_MAX ? 0 : -ENOSPC;
}

static void copied_xattrs_are_limited_and_need_space_in_the_log(void **state)
{
    (void)state;
    enum { COUNT = COPIED_XATTR_BYTES_MAX / XATTR_VALUE_BYTES_MAX };
    struct kv_ref keys[COUNT];
    const struct bytes values[COUNT] = {0};
    for (int i = 0; i < COUNT; i++)
        keys[i] = key_ref("dir/file");
    DO(SETXATTR, keys[0], .name = bytes_of("user.large"), .value = ZEROS(XATTR_VALUE_BYTES_MAX));
    assert_int_equal(SETTING(key("dir"), XATTR_SET, "replace"), 0);
    assert_int_equal(RUN(MSET, {0}, .inodes = keys, .values = values, .inode_count = COUNT), -E2BIG);
    cache.store.storage = &(struct store_storage){.admit = admit_short_records};
    int rc = RUN(SET, keys[0]);
    cache.store.storage = NULL;
    assert_int_equal(rc, -ENOSPC);
    expect_contents("dir/file", "1");
}

static void a_failed_allocation_leaves_the_old_value_and_no_temporary_name(void **state)
{
    (void)state;
    struct tree *tree = cache.store.state.tree;
    for (int rc = -ENOMEM, nth = 1; rc < 0; nth++) {
        assert_int_equal(rc, -ENOMEM);
        expect_contents("dir/file", "1");
        tree->mem.fail_after = nth;
        rc = REPLACE("dir/file", ZEROS(VALUE));
        tree->mem.fail_after = 0;
        assert_int_equal(dir_count(inode_dir(tree_find(tree, id_of("dir")))), 1);
    }
}

static void permission_on_another_link_does_not_allow_a_replacement(void **state)
{
    (void)state;
    static struct authz_env env;
    struct kv_request set = {.op = KV_OP_SET, .inode = key_ref("theirs/file")};
    const struct kv_request link = {.op = KV_OP_LINK, .inode = set.inode, .target = key_ref("mine")};
    env_open(&env);
    env_set_users(&env, "ann read=theirs write=mine");
    struct session *ann = env_login(&env, "ann");
    assert_int_equal(env_run(&env, env.root, set), 0);
    assert_int_equal(env_run(&env, env.root, link), 0);
    assert_int_equal(env_run(&env, ann, set), 0);
    set.options = KV_OPT_REPLACE;
    assert_int_equal(env_run(&env, ann, set), -EACCES);
    set.inode = link.target;
    assert_int_equal(env_run(&env, ann, set), 0);
    env_close(&env);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, cache_close)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(the_new_inode_has_the_old_attributes_and_other_links_keep_the_old_value),
        TEST(conditions_apply_to_the_old_inode),
        TEST(the_nearest_setting_applies_and_incr_keeps_the_expiry),
        TEST(a_full_store_rejects_all_keys_of_a_request),
        TEST(a_full_cache_evicts_other_files),
        TEST(copied_xattrs_are_limited_and_need_space_in_the_log),
        TEST(a_failed_allocation_leaves_the_old_value_and_no_temporary_name),
        TEST(permission_on_another_link_does_not_allow_a_replacement),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
