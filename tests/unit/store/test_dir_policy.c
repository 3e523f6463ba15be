/* Tests the directory policies user.kv.evict and user.kv.default-ttl. */
#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>

#include <cmocka.h>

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

static void write_unit(int unit, uint64_t options)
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
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
