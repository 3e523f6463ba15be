/* Tests how the mount fetches and caches the targets of symlinks, and sets of xattrs. */
#include "kvcore/rpc/xattr_set.h"
#include "tests/unit/fsd/prefetch_fixture.h"

/* --- symlinks --- */

static void make_links(const char *dir, unsigned count)
{
    char key[KEY_BYTES];
    snprintf(key, sizeof key, "%s/file", dir);
    set_file(key, 'a');
    for (unsigned i = 0; i < count; i++) {
        snprintf(key, sizeof key, "%s/l%u", dir, i);
        const struct kv_request symlink = {KV_OP_SYMLINK, .inode = key_ref(key), .value = bytes_of(strrchr(key, '/'))};
        assert_int_equal(env_run(&env, env.root, symlink), 0);
    }
}

static void expect_target(uint64_t id, const char *target)
{
    const struct kv_reply reply = call((struct kv_request){.op = KV_OP_READLINK, .inode = kv_ref_id(id)});
    assert_true(bytes_equal(kv_reply_bytes(&reply), bytes_of(target)));
}

static void list_links(const char *dir)
{
    call((struct kv_request){KV_OP_READDIR, KV_OPT_LEASE | KV_OPT_LIMIT, .inode = kv_ref_id(look_up(dir)),
                             .limit = 1024});
}

static void listed_symlinks_are_read_in_few_round_trips(void **state)
{
    (void)state;
    char key[KEY_BYTES];
    make_links("links", 1000);
    list_links("links");
    mount.trips = 0;
    for (unsigned i = 0; i < 1000; i++) {
        snprintf(key, sizeof key, "links/l%u", i);
        expect_target(look_up(key), strrchr(key, '/'));
    }
    assert_in_range(mount.trips, 1, 4);
    assert_int_equal(env.store.stats.op_counts[KV_OP_READLINK], 1000);
}

static void listing_alone_fetches_no_target(void **state)
{
    (void)state;
    make_links("links", 100);
    list_links("links");
    look_up("links/l0");
    finish_prefetching();
    assert_int_equal(env.store.stats.op_counts[KV_OP_READLINK], 0);
}

static void lookup_brings_the_target_only_to_a_mount_that_accepts_it(void **state)
{
    (void)state;
    make_links("links", 2);
    struct kv_request lookup = {KV_OP_STAT, KV_OPT_VALUE, kv_ref_name(look_up("links"), bytes_of("l0")), .limit = 100};
    assert_int_equal(call(lookup).count, 0);

    assert_int_equal(env_run(&env, mount.session, (struct kv_request){KV_OP_SUPPORTS, .name = bytes_of("targets")}), 0);
    lookup.inode.name = bytes_of("l1");
    expect_target(call(lookup).attr.id, "/l1");
    assert_int_equal(env.store.stats.op_counts[KV_OP_READLINK], 0);
}

/* --- xattrs --- */

static void set_xattr(const char *key, const char *name, struct bytes value)
{
    const struct kv_request set = {KV_OP_SETXATTR, .inode = key_ref(key), .name = bytes_of(name), .value = value};
    assert_int_equal(env_run(&env, env.root, set), 0);
    env_deliver(&env, NULL, NULL);
}

/* `value` is NULL for an absent xattr. */
static void expect_xattr(const char *key, const char *name, const char *value)
{
    struct kv_reply reply;
    const struct kv_request get = {KV_OP_GETXATTR, .inode = kv_ref_id(look_up(key)), .name = bytes_of(name)};
    if (!meta_cache_serve(&cache, &get, THREAD, &reply)) {
        finish_prefetching();
        env_run(&env, mount.session, get);
        reply = env.reply;
    }
    assert_int_equal(reply.error, value ? 0 : -ENODATA);
    assert_true(!value || bytes_equal(kv_reply_bytes(&reply), bytes_of(value)));
}

static void enable_digests(void)
{
    const struct kv_request supports = {.op = KV_OP_SUPPORTS, .name = bytes_of("xattr_digests")};
    assert_int_equal(env_run(&env, mount.session, supports), 0);
    forward_recalls();
}

static void equal_xattrs_are_fetched_once(void **state)
{
    (void)state;
    const char *const keys[] = {"t/f0", "t/f1", "t/d0"};
    enable_digests();
    for (size_t i = 0; i < 3; i++) {
        set_xattr(keys[i], "user.b", bytes_of(""));
        set_xattr(keys[i], "user.a", bytes_of("1"));
    }
    for (size_t i = 0; i < 3; i++) {
        expect_xattr(keys[i], "user.a", "1");
        expect_xattr(keys[i], "user.b", "");
        expect_xattr(keys[i], "user.c", NULL);
    }
    const struct kv_reply names = call((struct kv_request){KV_OP_LISTXATTR, .inode = kv_ref_id(look_up("t/f1"))});
    assert_int_equal(names.count, 2);
    assert_true(bytes_equal(names.entries[1].name, bytes_of("user.b")));
    assert_int_equal(env.store.stats.op_counts[KV_OP_XATTRS], 1);
    assert_int_equal(env.store.stats.op_counts[KV_OP_GETXATTR], 1);
    assert_int_equal(env.store.stats.op_counts[KV_OP_LISTXATTR], 0);
}

static void changed_xattr_is_seen_and_leaves_other_files_alone(void **state)
{
    (void)state;
    enable_digests();
    set_xattr("t/f0", "user.a", bytes_of("1"));
    set_xattr("t/f1", "user.a", bytes_of("1"));
    expect_xattr("t/f0", "user.a", "1");

    set_xattr("t/f0", "user.a", bytes_of("2"));
    expect_xattr("t/f0", "user.a", "2");
    call((struct kv_request){KV_OP_SETXATTR, .inode = kv_ref_id(look_up("t/f0")), .name = bytes_of("user.a"),
                             .value = bytes_of("3")});
    expect_xattr("t/f0", "user.a", "3");
    expect_xattr("t/f1", "user.a", "1");
}

static void computed_and_large_xattrs_come_from_the_store(void **state)
{
    (void)state;
    static char large[XATTR_SET_BYTES_MAX + 1];
    enable_digests();
    memset(large, 'x', XATTR_SET_BYTES_MAX);
    set_xattr("t/f0", "user.a", bytes_of(large));
    expect_xattr("t/f0", "user.a", large);
    assert_int_equal(env.store.stats.op_counts[KV_OP_XATTRS], 0);
    assert_int_equal(env_run(&env, mount.session, (struct kv_request){KV_OP_XATTRS, .inode = key_ref("t/f0")}), -E2BIG);

    set_xattr("t/f1", "user.a", bytes_of("1"));
    expect_xattr("t/f1", "user.a", "1");
    const struct kv_request get = {KV_OP_GETXATTR, .inode = kv_ref_id(look_up("t/f1")),
                                   .name = bytes_of("user.kv.version")};
    assert_int_equal(call(get).error, 0);
}

static void digest_of_a_traverse_only_directory_omits_its_hidden_xattrs(void **state)
{
    (void)state;
    set_xattr("t", "user.secret", bytes_of("1"));
    env_set_users(&env, "team read=t/d0/");
    mount.session = env_mount(&env, "team", 0);
    enable_digests();
    expect_xattr("t", "user.secret", NULL);
    expect_xattr("t", "user.secret", NULL);
    assert_int_equal(env.store.stats.op_counts[KV_OP_GETXATTR], 1);
}

static void cached_sets_are_bounded(void **state)
{
    (void)state;
    static char set[XATTR_SET_BYTES_MAX];
    const struct meta_cache_request sent = {.op = KV_OP_XATTRS};
    const struct bytes piece = bytes_make(set, sizeof set);
    for (unsigned i = 0; i < 4096; i++) {
        memcpy(set, &i, sizeof i);
        meta_cache_on_reply(&cache, &sent, &(struct kv_reply){.kind = KV_REPLY_BYTES, .pieces = &piece, .count = 1});
    }
    assert_in_range(cache.xattrs.count, 1024, 2048);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(listed_symlinks_are_read_in_few_round_trips),
        TEST(listing_alone_fetches_no_target),
        TEST(lookup_brings_the_target_only_to_a_mount_that_accepts_it),
        TEST(equal_xattrs_are_fetched_once),
        TEST(changed_xattr_is_seen_and_leaves_other_files_alone),
        TEST(computed_and_large_xattrs_come_from_the_store),
        TEST(digest_of_a_traverse_only_directory_omits_its_hidden_xattrs),
        TEST(cached_sets_are_bounded),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
