/* Tests what a node adds to its replies after `supports "trees"`: the sizes of subtrees, and the last page's mark. */
#include "kvcore/topology/slot_map.h"
#include "tests/support/authz_fixture.h"

#define RUN(session, name, ...) env_run(&env, session, (struct kv_request){.op = KV_OP_##name, __VA_ARGS__})

enum { VALUE_KIB = 10, PAGE = 64 };

static struct authz_env env;
static struct session *mount;
static uint64_t session_key; /* of the last mount_with_trees */

static struct session *mount_with_trees(const char *user)
{
    struct session *session = env_mount(&env, user, 0);
    session_key = env.outcome.session->key;
    assert_int_equal(RUN(session, SUPPORTS, .name = bytes_of("trees")), 0);
    return session;
}

static void set_file(const char *key)
{
    static const char value[VALUE_KIB << 10];
    assert_int_equal(RUN(env.root, SET, .inode = key_ref(key), .value = bytes_make(value, sizeof value)), 0);
    env_deliver(&env, NULL, NULL);
}

static int setup(void **state)
{
    (void)state;
    env_open(&env);
    env_set_users(&env, "al read=d/sub");
    set_file("d/one");
    set_file("d/sub/two");
    set_file("d/sub/deep/three");
    mount = mount_with_trees(NULL);
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    env_close(&env);
    return 0;
}

static struct kv_attr stat_key(struct session *session, const char *key)
{
    assert_int_equal(RUN(session, STAT, .inode = kv_ref_id(env_id(&env, key))), 0);
    assert_true(env.reply.attr.leased);
    return env.reply.attr;
}

static void expect_size(struct kv_attr attr, uint32_t entries, uint32_t files)
{
    assert_true(attr.has_tree_size);
    assert_int_equal(attr.tree_size.entries, entries);
    assert_int_equal(attr.tree_size.files, files);
    assert_in_range(attr.tree_size.kib, files * VALUE_KIB, files * VALUE_KIB + 2);
}

static const struct kv_reply *read_page(struct session *session, const char *key, uint64_t cookie)
{
    assert_int_equal(RUN(session, READDIR, .options = KV_OPT_LEASE | KV_OPT_LIMIT,
                         .inode = kv_ref_id(env_id(&env, key)), .cookie = cookie, .limit = PAGE),
                     0);
    return &env.reply;
}

static void size_counts_the_entries_and_everything_below(void **state)
{
    (void)state;
    expect_size(stat_key(mount, "d"), 2, 3);
    expect_size(stat_key(mount, "d/sub"), 2, 2);
    assert_false(stat_key(mount, "d/one").has_tree_size);
    assert_int_equal(RUN(env.root, UNLINK, .inode = key_ref("d/sub/deep/three")), 0);
    expect_size(stat_key(mount, "d"), 2, 2);
}

static void listing_has_the_sizes_of_its_subdirectories(void **state)
{
    (void)state;
    const struct kv_reply *page = read_page(mount, "d", 0);
    assert_int_equal(page->count, 2);
    expect_size(page->entries[S_ISDIR(page->entries[1].attr.mode)].attr, 2, 2);
}

static void client_without_the_feature_gets_neither_size_nor_mark(void **state)
{
    (void)state;
    struct session *old = env_mount(&env, NULL, 0);
    assert_false(stat_key(old, "d").has_tree_size);
    assert_false(read_page(old, "d", 0)->is_last_page);
}

/* After `kvfs --restart`, a daemon of an earlier release may continue the session. */
static void resumed_session_must_announce_the_feature_again(void **state)
{
    (void)state;
    struct session *first = mount_with_trees(NULL);
    assert_ptr_equal(env_mount(&env, NULL, session_key), first);
    assert_false(stat_key(first, "d").has_tree_size);
    assert_false(read_page(first, "d", 0)->is_last_page);
}

static void traverse_only_directory_has_no_size(void **state)
{
    (void)state;
    struct session *al = mount_with_trees("al");
    assert_false(stat_key(al, "d").has_tree_size);
    const struct kv_reply *page = read_page(al, "", 0);
    assert_int_equal(page->count, 1);
    assert_false(page->entries[0].attr.has_tree_size);
    expect_size(stat_key(al, "d/sub"), 2, 2);
}

static void spread_directory_and_root_of_several_shards_have_no_size(void **state)
{
    (void)state;
    struct slot_map *map = slot_map_new(7);
    struct buf bytes = {0};
    assert_true(slot_map_add(map, "a:1") == 1 && slot_map_add(map, "b:2") == 2);
    assert_int_equal(slot_map_spread(map, &(struct spread_dir){bytes_of("d"), env_id(&env, "d"), 100, 2}), 0);
    map->version++;
    assert_int_equal(slot_map_encode(&bytes, map), 0);
    assert_int_equal(RUN(env.root, JOIN, .options = KV_OPT_SHARD, .shard = 1, .value = buf_bytes(&bytes)), 0);
    env_deliver(&env, NULL, NULL);
    const uint64_t ids[] = {ROOT_ID, env_id(&env, "d")};
    for (size_t i = 0; i < 2; i++) {
        assert_int_equal(
            RUN(mount, STAT, .options = KV_OPT_MAP, .map_version = map->version, .inode = kv_ref_id(ids[i])), 0);
        assert_false(env.reply.attr.has_tree_size);
    }
    expect_size(stat_key(mount, "d/sub"), 2, 2);
    buf_close(&bytes);
    slot_map_free(map);
}

static void sizes_end_at_half_of_the_lease_table(void **state)
{
    (void)state;
    stat_key(mount, "d");
    stat_key(mount, "d/sub");
    env.coherence.leases.max = 2 * (env.coherence.leases.count + 1);
    assert_true(stat_key(mount, "d").has_tree_size);
    stat_key(mount, "d/one");
    assert_false(stat_key(mount, "d").has_tree_size);
}

static void only_the_last_page_is_marked(void **state)
{
    (void)state;
    for (unsigned files = 1; files <= 2 * PAGE + 1; files++) {
        char key[16];
        snprintf(key, sizeof key, "flat/%u", files);
        set_file(key);
        const struct kv_reply *page = read_page(mount, "flat", 0);
        size_t count = page->count;
        while (page->count && !page->is_last_page) {
            page = read_page(mount, "flat", page->entries[page->count - 1].cookie);
            count += page->count;
        }
        assert_int_equal(count, files);
        assert_true(page->is_last_page || files % PAGE == 0);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(size_counts_the_entries_and_everything_below),
        TEST(listing_has_the_sizes_of_its_subdirectories),
        TEST(client_without_the_feature_gets_neither_size_nor_mark),
        TEST(resumed_session_must_announce_the_feature_again),
        TEST(traverse_only_directory_has_no_size),
        TEST(spread_directory_and_root_of_several_shards_have_no_size),
        TEST(sizes_end_at_half_of_the_lease_table),
        TEST(only_the_last_page_is_marked),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
