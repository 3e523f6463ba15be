/* Tests the directory policies user.kv.evict and user.kv.default-ttl. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

#include "kvcore/resp/keymap.h"
#include "kvcore/store/exec/transient_dirs.h"
#include "kvcore/tree/dir_policy.h"
#include "tests/support/cache_fixture.h"

enum { UNIT_FILES = 8 };

static int setup(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    DO(MKDIR, key("dir"));
    return 0;
}

static void a_setting_is_validated_listed_and_removed(void **state)
{
    (void)state;
    static const char *const bad_ttls[] = {"", "0", "-5", "soon", "1 2", "40000d", "99999999999999999999"};
    DO(SET, key("dir/implicit/file"));
    assert_int_equal(SETTING(key("dir/implicit/file"), XATTR_EVICT, "never"), -ENOTDIR);
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "sometimes"), -EINVAL);
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, ""), -EINVAL);
    for (size_t i = 0; i < sizeof bad_ttls / sizeof bad_ttls[0]; i++)
        assert_int_equal(SETTING(key("dir"), XATTR_DEFAULT_TTL, bad_ttls[i]), -EINVAL);
    assert_int_equal(SETTING(key("dir/implicit"), XATTR_DIR_FLAGS, "x"), -EPERM);
    assert_int_equal(RUN(GETXATTR, key("dir/implicit"), .name = bytes_of(XATTR_DIR_FLAGS)), -ENODATA);
    assert_int_equal(SETTING(key("dir/implicit"), XATTR_EVICT, "\xef\xbb\xbf never\r\n"), 0);
    DO(GETXATTR, key("dir/implicit"), .name = bytes_of(XATTR_EVICT));
    assert_true(bytes_equal(kv_reply_bytes(&cache.reply), bytes_of("never")));
    DO(LISTXATTR, key("dir/implicit"));
    assert_int_equal(cache.reply.count, 1);
    DO(REMOVEXATTR, key("dir/implicit"), .name = bytes_of(XATTR_EVICT));
    DO(STAT, key("dir/implicit"));
    assert_true(cache.reply.attr.no_xattrs);
}

/* --- never --- */

static void evict_never_protects_the_subtree_until_it_is_unset(void **state)
{
    (void)state;
    DO(SET, key("dir/a/b/config"), .value = ZEROS(VALUE));
    DO(SET, key("linked"), .value = ZEROS(VALUE));
    DO(LINK, key("linked"), .target = key("dir/linked"));
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "never"), 0);
    fill(CAPACITY * 3);
    assert_true(exists(key("dir/a/b/config")) && exists(key("linked")));
    DO(REMOVEXATTR, key("dir"), .name = bytes_of(XATTR_EVICT));
    fill(CAPACITY / 2);
    assert_false(exists(key("dir/a")) || exists(key("linked")));
}

static void a_store_that_is_full_of_protected_files_rejects_writes_and_recovers(void **state)
{
    (void)state;
    int count = 0;
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "never"), 0);
    fill(CAPACITY);
    while (RUN(SET, key("dir/%d", count), .value = ZEROS(100)) == 0)
        count++;
    assert_non_null(strstr(cache.reply.text, "user.kv.evict=never"));
    assert_int_equal(count_filled(), 0);
    assert_in_range(store_used(&cache.store), LIMIT - 1000, LIMIT + LIMIT / 50);
    DO(REMOVEXATTR, key("dir"), .name = bytes_of(XATTR_EVICT));
    DO(SET, key("first"), .value = ZEROS(VALUE));
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "never"), 0);
    while (count > 0)
        RUN(UNLINK, key("dir/%d", --count));
    fill(CAPACITY * 2);
    DO(SET, key("large"), .value = ZEROS(LIMIT * 3 / 4));
}

/* --- unit --- */

static void write_unit(int unit, enum kv_option options)
{
    DO(MKDIR, key("dir/%d/empty", unit), .options = KV_OPT_PARENTS);
    DO(SYMLINK, key("dir/%d/link", unit), .value = bytes_of("0/file"));
    for (int i = 0; i < UNIT_FILES; i++)
        DO(SET, key("dir/%d/%d/file", unit, i), .value = ZEROS(VALUE), .options = options, .ttl_ms = 1000 + unit);
}

/* Returns whether the unit exists, and asserts that it is either complete or entirely absent. */
static bool has_unit(int unit)
{
    bool is_present = exists(key("dir/%d", unit));
    assert_int_equal(exists(key("dir/%d/empty", unit)), is_present);
    assert_int_equal(exists(key("dir/%d/link", unit)), is_present);
    for (int i = 0; i < UNIT_FILES; i++)
        assert_int_equal(exists(key("dir/%d/%d/file", unit, i)), is_present);
    return is_present;
}

static void units_are_evicted_atomically_under_every_policy(void **state)
{
    for (enum evict_policy policy = EVICT_LRU; policy <= EVICT_TTL; policy++) {
        cache_close(state);
        cache_open(policy);
        DO(MKDIR, key("dir"));
        assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "unit"), 0);
        int count = 0;
        for (int unit = 0; unit < 400; unit++)
            write_unit(unit, KV_OPT_TTL);
        for (int unit = 0; unit < 400; unit++)
            count += has_unit(unit);
        assert_in_range(count, 85, 125);
    }
}

static void one_used_locked_or_protected_file_keeps_its_unit(void **state)
{
    (void)state;
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "unit"), 0);
    for (int unit = 0; unit < 400; unit++) {
        write_unit(unit, 0);
        DO(GET, key("dir/0/3/file"));
        if (unit == 1)
            DO(LOCK, key("dir/1/3/file"));
        if (unit == 2)
            assert_int_equal(SETTING(key("dir/2/3"), XATTR_EVICT, "never"), 0);
    }
    assert_true(has_unit(0) && has_unit(1) && has_unit(2));
    assert_false(has_unit(3));
}

static void a_file_is_evicted_alone_only_if_it_is_in_no_unit(void **state)
{
    (void)state;
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "unit"), 0);
    write_unit(0, 0);
    write_unit(1, 0);
    DO(LINK, key("dir/0/0/file"), .target = key("outside"));
    DO(LINK, key("dir/0/0/file"), .target = key("dir/1/shared"));
    for (int i = 0; i < 30; i++) {
        DO(GET, key("dir/1/1/file"));
        fill(CAPACITY / 10);
    }
    assert_false(has_unit(0));
    assert_true(has_unit(1) && exists(key("dir/1/shared")));
}

static void a_large_unit_disappears_immediately_and_is_freed_as_needed(void **state)
{
    (void)state;
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "unit"), 0);
    for (int i = 0; i < 8000; i++)
        DO(SET, key("dir/large/%d", i));
    while (exists(key("dir/large")))
        fill(1);
    assert_true(store_is_reaping(&cache.store));
    fill(CAPACITY / 5);
    assert_int_equal(count_filled(), cache.filled);
}

static void units_whose_files_have_expired_do_not_pile_up(void **state)
{
    for (enum evict_policy policy = EVICT_NONE; policy <= EVICT_TTL; policy++) {
        cache_close(state);
        cache_open(policy);
        DO(MKDIR, key("dir"));
        assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "unit"), 0);
        assert_int_equal(SETTING(key("dir"), XATTR_DEFAULT_TTL, "1ms"), 0);
        for (int unit = 0; unit < 10000; unit++) {
            DO(SET, key("dir/%d/src/file", unit));
            advance_ms(1);
        }
    }
}

static void volatile_ttl_spares_a_unit_that_is_being_written(void **state)
{
    cache_close(state);
    cache_open(EVICT_TTL);
    DO(MKDIR, key("dir"));
    assert_int_equal(SETTING(key("dir"), XATTR_EVICT, "unit"), 0);
    write_unit(0, KV_OPT_TTL);
    fill(CAPACITY * 2);
    assert_true(has_unit(0));
}

/* --- default-ttl --- */

static int64_t ttl_of(struct kv_ref ref)
{
    DO(TTL, ref);
    return cache.reply.integer;
}

static void created_and_replaced_files_get_the_nearest_default_ttl(void **state)
{
    (void)state;
    static const char *const names[] = {"set", "a/b/append", "incr", "create", "truncate", "rewrite"};
    DO(SET, key("dir/before"));
    assert_int_equal(SETTING(key("dir"), XATTR_DEFAULT_TTL, "60"), 0);
    DO(SET, key("dir/set"));
    DO(APPEND, key("dir/a/b/append"), .value = bytes_of("x"));
    DO(INCR, key("dir/incr"), .delta = 1);
    DO(CREATE, key("dir/create"));
    DO(SET, key("dir/truncate"), .value = bytes_of("old"));
    DO(SET, key("dir/rewrite"), .value = bytes_of("old"));
    DO(SET, key("dir/own"), .options = KV_OPT_TTL, .ttl_ms = 5000);
    assert_int_equal(SETTING(key("dir/a"), XATTR_DEFAULT_TTL, "1h"), 0);
    DO(SET, key("dir/a/b/nearer"));
    for (size_t i = 0; i < sizeof names / sizeof names[0]; i++)
        assert_int_equal(ttl_of(key("dir/%s", names[i])), 60000);
    assert_int_equal(ttl_of(key("dir/own")), 5000);
    assert_int_equal(ttl_of(key("dir/a/b/nearer")), 3600000);
    assert_int_equal(ttl_of(key("dir/before")), -1);
    assert_int_equal(ttl_of(key("dir/a/b")), -1);

    advance_ms(1000);
    const struct kv_ref ref = key("dir/before");
    assert_int_equal(
        cache_run(&(struct kv_request){.op = KV_OP_MSET, .inodes = &ref, .values = &ref.name, .inode_count = 1}), 0);
    DO(SET, key("dir/set"));
    DO(SETATTR, key("dir/truncate"), .options = KV_OPT_SIZE);
    DO(WRITE, key("dir/rewrite"), .value = bytes_of("new"));
    DO(INCR, key("dir/incr"), .delta = 1);
    DO(APPEND, key("dir/a/b/append"), .value = bytes_of("x"));
    advance_ms(59000);
    assert_true(exists(key("dir/before")) && exists(key("dir/set")));
    assert_true(exists(key("dir/truncate")) && exists(key("dir/rewrite")));
    assert_false(exists(key("dir/incr")) || exists(key("dir/a/b/append")));
    advance_ms(1000);
    assert_false(exists(key("dir/before")));
}

static void a_file_that_is_moved_in_gets_the_default_ttl_unless_it_has_an_expiry(void **state)
{
    (void)state;
    assert_int_equal(SETTING(key("dir"), XATTR_DEFAULT_TTL, "60"), 0);
    DO(SET, key("outside"));
    DO(LINK, key("outside"), .target = key("dir/linked"));
    assert_int_equal(ttl_of(key("outside")), -1);
    DO(SET, key("new"));
    DO(RENAME, key("new"), .target = key("dir/renamed"));
    assert_int_equal(ttl_of(key("dir/renamed")), 60000);
    DO(PERSIST, key("dir/renamed"));
    DO(RENAME, key("dir/renamed"), .target = key("dir/kept"));
    assert_int_equal(ttl_of(key("dir/kept")), -1);
    DO(SET, key("new"), .options = KV_OPT_TTL, .ttl_ms = 5000);
    DO(RENAME, key("new"), .target = key("dir/kept"));
    assert_int_equal(ttl_of(key("dir/kept")), 5000);
    DO(SET, key("new"));
    DO(RENAME, key("dir/kept"), .target = key("new"), .options = KV_OPT_EXCHANGE);
    assert_int_equal(ttl_of(key("dir/kept")), 60000);
    DO(TMPFILE, key("dir"));
    DO(LINK, kv_ref_id(cache.reply.attr.id), .target = key("dir/published"));
    assert_int_equal(ttl_of(key("dir/published")), 60000);
}

static void a_locked_file_outlives_its_default_ttl(void **state)
{
    (void)state;
    assert_int_equal(SETTING(key("dir"), XATTR_DEFAULT_TTL, "2"), 0);
    DO(CREATE, key("dir/lock"));
    DO(LOCK, key("dir/lock"));
    cache.now_ms += 2000;
    assert_int_equal(RUN(CREATE, key("dir/lock"), .options = KV_OPT_NX), -EEXIST);
    advance_ms(5000);
    DO(UNLOCK, key("dir/lock"));
    advance_ms(2000);
    assert_false(exists(key("dir/lock")));
}

/* --- transient directories --- */

static void make_transient(const char *dir)
{
    DO(MKDIR, key("%s", dir));
    assert_int_equal(SETTING(key("%s", dir), XATTR_TRANSIENT, "1"), 0);
}

static void sweep_passes(int count)
{
    for (int i = 0; i < count; i++) {
        cache.now_ms += 500;
        transient_dirs_sweep(&cache.store, 100);
    }
}

static void only_a_directory_below_the_root_can_be_transient(void **state)
{
    (void)state;
    DO(SET, key("file"));
    assert_int_equal(SETTING(key("file"), XATTR_TRANSIENT, "1"), -EINVAL);
    assert_int_equal(SETTING(kv_ref_id(ROOT_ID), XATTR_TRANSIENT, "1"), -EINVAL);
    assert_int_equal(SETTING(key("dir"), XATTR_TRANSIENT, "0"), -EINVAL);
    assert_int_equal(RUN(GETXATTR, key("dir"), .name = bytes_of(XATTR_TRANSIENT)), -ENODATA);
    make_transient("t");
    DO(GETXATTR, key("t"), .name = bytes_of(XATTR_TRANSIENT));
}

static void the_second_pass_removes_an_empty_transient_directory_and_its_emptied_parents(void **state)
{
    (void)state;
    make_transient("dir/a");
    make_transient("dir/a/b");
    sweep_passes(1);
    assert_int_equal(transient_dirs_sweep(&cache.store, 100), 0); /* the next pass is not due yet */
    assert_true(exists(key("dir/a/b")));

    sweep_passes(1);
    assert_false(exists(key("dir/a")));
    assert_true(exists(key("dir")));
}

static void a_pass_continues_after_a_full_slice(void **state)
{
    (void)state;
    make_transient("a");
    make_transient("b");
    sweep_passes(1);
    cache.now_ms += 500;
    transient_dirs_sweep(&cache.store, 2);
    assert_int_equal(exists(key("a")) + exists(key("b")), 1);
    transient_dirs_sweep(&cache.store, 2);
    assert_false(exists(key("a")) || exists(key("b")));
}

static void a_transient_directory_stays_while_it_is_locked_or_has_a_setting(void **state)
{
    (void)state;
    make_transient("locked");
    make_transient("locked_value");
    make_transient("configured");
    DO(SET, key("locked_value/@value"));
    DO(LOCK, key("locked"));
    DO(LOCK, key("locked_value"));
    assert_int_equal(SETTING(key("configured"), XATTR_EVICT, "never"), 0);
    sweep_passes(3);
    assert_true(exists(key("locked")) && exists(key("locked_value/@value")));

    DO(UNLOCK, key("locked"));
    sweep_passes(1);
    assert_false(exists(key("locked")));
    assert_true(exists(key("configured")));
}

static void a_transient_directory_is_replaced_by_its_value(void **state)
{
    (void)state;
    make_transient("dir/a");
    DO(SET, key("dir/a/@value"), .value = bytes_of("v"));
    sweep_passes(2);
    DO(GET, key("dir/a"));
    assert_true(bytes_equal(kv_reply_bytes(&cache.reply), bytes_of("v")));
}

static void a_transient_directory_stays_if_its_value_would_become_another_key(void **state)
{
    (void)state;
    make_transient("dir/@value");
    DO(SET, key("dir/@value/@value"));
    make_transient("not_a_file");
    DO(MKDIR, key("not_a_file/@value"));
    sweep_passes(3);
    assert_true(exists(key("dir/@value/@value")) && exists(key("not_a_file/@value")));
}

static void a_transient_directory_stays_once_a_mount_has_emptied_it(void **state)
{
    (void)state;
    make_transient("by_mount");
    make_transient("by_client");
    DO(SET, key("by_mount/file"));
    DO(SET, key("by_client/file"));
    DO(UNLINK, key("by_mount/file"), .options = KV_OPT_HOLD);
    DO(UNLINK, key("by_client/file"));
    sweep_passes(2);
    assert_true(exists(key("by_mount")));
    assert_false(exists(key("by_client")));
}

/* --- default ACLs --- */

#define ACL_OWNER "\2\0\0\0\1\0\7\0\377\377\377\377"
#define ACL_GROUP "\4\0\5\0\377\377\377\377"
#define ACL_OTHER "\40\0\0\0\377\377\377\377"

/* Both have the mode 0750. The second adds a named user and a mask. */
static const char minimal_acl[] = ACL_OWNER ACL_GROUP ACL_OTHER;
static const char extended_acl[] = ACL_OWNER "\2\0\7\0\1\0\0\0" ACL_GROUP "\20\0\5\0\377\377\377\377" ACL_OTHER;

#define SET_ACL(ref, xattr, acl) RUN(SETXATTR, ref, .name = bytes_of(xattr), .value = bytes_make(acl, sizeof acl - 1))

static void expect_acls(const char *text, uint32_t mode, bool has_access, bool has_default)
{
    DO(STAT, key("%s", text));
    assert_int_equal(cache.reply.attr.mode & 0777, mode);
    assert_int_equal(RUN(GETXATTR, key("%s", text), .name = bytes_of(ACL_ACCESS)), has_access ? 0 : -ENODATA);
    assert_int_equal(RUN(GETXATTR, key("%s", text), .name = bytes_of(ACL_DEFAULT)), has_default ? 0 : -ENODATA);
}

static void new_inodes_inherit_the_default_acl(void **state)
{
    (void)state;
    assert_int_equal(SET_ACL(key("dir"), ACL_DEFAULT, extended_acl), 0);
    DO(MKDIR, key("dir/sub"));
    DO(SET, key("dir/file"));
    expect_acls("dir/sub", 0750, true, true);
    expect_acls("dir/file", 0640, true, false);
    assert_int_equal(SET_ACL(key("dir/file"), ACL_DEFAULT, minimal_acl), -EACCES);

    assert_int_equal(SET_ACL(key("dir"), ACL_DEFAULT, minimal_acl), 0);
    DO(SET, key("dir/plain"));
    expect_acls("dir/plain", 0640, false, false);
}

static void an_access_acl_is_stored_only_if_the_mode_cannot_express_it(void **state)
{
    (void)state;
    assert_int_equal(SET_ACL(key("dir"), ACL_ACCESS, ACL_OWNER), -EINVAL);
    assert_int_equal(SET_ACL(key("dir"), ACL_ACCESS, extended_acl), 0);
    expect_acls("dir", 0750, true, false);
    for (int i = 0; i < 2; i++) {
        assert_int_equal(SET_ACL(key("dir"), ACL_ACCESS, minimal_acl), 0);
        expect_acls("dir", 0750, false, false);
    }
}

/* --- removed and expired directories --- */

static void only_a_live_directory_has_a_parent(void **state)
{
    (void)state;
    DO(SET, key("file"));
    assert_int_equal(RUN(STAT, key("file"), .options = KV_OPT_PARENT), -ENOTDIR);
    DO(STAT, kv_ref_id(ROOT_ID), .options = KV_OPT_PARENT);
    assert_int_equal(cache.reply.attr.id, ROOT_ID);

    DO(STAT, key("dir"));
    const struct kv_ref dir = kv_ref_id(cache.reply.attr.id);
    DO(STAT, dir, .options = KV_OPT_PARENT);
    assert_int_equal(cache.reply.attr.id, ROOT_ID);
    DO(RMDIR, key("dir"), .options = KV_OPT_HOLD);
    assert_int_equal(RUN(STAT, dir, .options = KV_OPT_PARENT), -ENOENT);
}

static void the_link_count_of_a_large_directory_omits_its_expired_subdirectories(void **state)
{
    (void)state;
    for (int i = 0; i < 20; i++)
        DO(MKDIR, key("dir/%d", i));
    DO(MKDIR, key("other"));
    DO(EXPIRE, key("dir/0"), .ttl_ms = 1);
    DO(EXPIRE, key("dir/1"), .ttl_ms = 1);
    DO(EXPIRE, key("other"), .ttl_ms = 1);
    cache.now_ms += 2;
    DO(STAT, key("dir"));
    assert_int_equal(cache.reply.attr.nlink, 2 + 18);
}

/* --- modes --- */

static void the_umask_applies_unless_there_is_a_default_acl(void **state)
{
    (void)state;
    assert_int_equal(SET_ACL(key("dir"), ACL_DEFAULT, minimal_acl), 0);
    DO(MKDIR, key("masked"), .options = KV_OPT_MODE | KV_OPT_UMASK, .mode = 0777, .umask = 077);
    DO(MKDIR, key("dir/sub"), .options = KV_OPT_MODE | KV_OPT_UMASK, .mode = 0777, .umask = 077);
    expect_acls("masked", 0700, false, false);
    expect_acls("dir/sub", 0750, false, true);
}

static void a_truncating_write_drops_setuid_and_renews_the_default_ttl(void **state)
{
    (void)state;
    assert_int_equal(SETTING(key("dir"), XATTR_DEFAULT_TTL, "10"), 0);
    DO(SET, key("dir/file"), .value = ZEROS(100));
    DO(SETATTR, key("dir/file"), .options = KV_OPT_MODE, .mode = 04755);
    advance_ms(9000);

    DO(WRITE, key("dir/file"), .options = KV_OPT_TRUNCATE | KV_OPT_DROP_SETID, .value = ZEROS(1));
    advance_ms(9000);
    DO(STAT, key("dir/file"));
    assert_int_equal(cache.reply.attr.mode & 07777, 0755);
    assert_int_equal(cache.reply.attr.size, 1);
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, cache_close)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(a_setting_is_validated_listed_and_removed),
        TEST(evict_never_protects_the_subtree_until_it_is_unset),
        TEST(a_store_that_is_full_of_protected_files_rejects_writes_and_recovers),
        TEST(units_are_evicted_atomically_under_every_policy),
        TEST(one_used_locked_or_protected_file_keeps_its_unit),
        TEST(a_file_is_evicted_alone_only_if_it_is_in_no_unit),
        TEST(a_large_unit_disappears_immediately_and_is_freed_as_needed),
        TEST(units_whose_files_have_expired_do_not_pile_up),
        TEST(volatile_ttl_spares_a_unit_that_is_being_written),
        TEST(a_locked_file_outlives_its_default_ttl),
        TEST(created_and_replaced_files_get_the_nearest_default_ttl),
        TEST(a_file_that_is_moved_in_gets_the_default_ttl_unless_it_has_an_expiry),
        TEST(only_a_directory_below_the_root_can_be_transient),
        TEST(the_second_pass_removes_an_empty_transient_directory_and_its_emptied_parents),
        TEST(a_pass_continues_after_a_full_slice),
        TEST(a_transient_directory_stays_while_it_is_locked_or_has_a_setting),
        TEST(a_transient_directory_is_replaced_by_its_value),
        TEST(a_transient_directory_stays_if_its_value_would_become_another_key),
        TEST(a_transient_directory_stays_once_a_mount_has_emptied_it),
        TEST(new_inodes_inherit_the_default_acl),
        TEST(an_access_acl_is_stored_only_if_the_mode_cannot_express_it),
        TEST(only_a_live_directory_has_a_parent),
        TEST(the_link_count_of_a_large_directory_omits_its_expired_subdirectories),
        TEST(the_umask_applies_unless_there_is_a_default_acl),
        TEST(a_truncating_write_drops_setuid_and_renews_the_default_ttl),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
