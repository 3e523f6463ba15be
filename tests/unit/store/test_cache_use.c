/* Tests what a cache counts as a use or as a miss of an evicted key, and the space that it reports. */
#include "kvcore/auth/users.h"
#include "kvcore/store/session/session_auth.h"
#include "tests/support/cache_fixture.h"

static struct inode *inode_of(const char *text)
{
    static struct lookup_result found;
    assert_int_equal(tree_walk(cache.store.state.tree, bytes_of(text), false, INT64_MIN, &found), 0);
    assert_non_null(found.inode);
    return found.inode;
}

static struct kv_ref id_of(const char *text) { return kv_ref_id(inode_of(text)->id); }
static struct kv_ref name_in(const char *dir, const char *name)
{
    return kv_ref_name(inode_of(dir)->id, bytes_of(name));
}
static unsigned age_of(const char *text) { return lrulfu_idleness(&cache.store.evict.lrulfu, inode_of(text)); }

/* --- use --- */

/* Sends what a mount sends for du(1) and getfattr(1). */
static void inspect(const char *dir, const char *name)
{
    struct kv_ref id = id_of(key("%s/%s", dir, name).name.data);
    DO(READDIR, id_of(dir));
    DO(STAT, name_in(dir, name), .options = KV_OPT_PEEK);
    DO(STAT, id, .options = KV_OPT_PEEK);
    DO(LISTXATTR, id);
    assert_int_equal(RUN(GETXATTR, id, .name = bytes_of("user.absent")), -ENODATA);
}

static void a_scan_uses_only_what_has_no_data_and_is_in_no_unit(void **state)
{
    cache_open(EVICT_LRU);
    DO(SET, key("plain/file"), .value = ZEROS(10));
    DO(SET, key("plain/marker"), .value = ZEROS(0));
    DO(SET, key("units/one/marker"), .value = ZEROS(0));
    DO(SYMLINK, key("units/one/link"), .value = bytes_of("marker"));
    assert_int_equal(SETTING(key("units"), XATTR_EVICT, "unit"), 0);
    DO(MKDIR, key("plain/new"));
    DO(SET, key("plain/new/marker"), .value = ZEROS(0));
    DO(RENAME, key("plain/new"), .target = key("plain/entry"));
    fill(100);
    inspect("plain", "file");
    inspect("plain", "marker");
    inspect("units", "one");
    inspect("units/one", "marker");
    inspect("plain/entry", "marker");
    DO(READLINK, id_of("units/one/link"));
    assert_true(age_of("plain/file") > 10);
    assert_true(age_of("units/one") > 10);
    assert_true(age_of("plain/entry") > 10);
    assert_true(age_of("plain/marker") <= 1);
    DO(STAT, id_of("plain/file"));
    DO(EXISTS, {0}, .inodes = (struct kv_ref[]){id_of("units/one/marker")}, .inode_count = 1);
    assert_true(age_of("plain/file") <= 1);
    assert_true(age_of("units/one") <= 1);
    cache_close(state);
}

static void a_lookup_spares_its_entry_for_five_seconds(void **state)
{
    enum { ENTRIES = 40 };
    cache_open(EVICT_LRU);
    for (unsigned i = 0; i < ENTRIES; i++) {
        DO(MKDIR, key("c/new"), .options = KV_OPT_PARENTS);
        DO(SET, key("c/new/file"), .value = ZEROS(VALUE));
        DO(RENAME, key("c/new"), .target = key("c/%u", i));
    }
    advance_ms(10000);
    for (unsigned i = 0; i < ENTRIES; i++)
        inspect("c", key("%u", i).name.data);
    advance_ms(10000);
    DO(STAT, name_in("c", "0"), .options = KV_OPT_PEEK);
    fill(4 * CAPACITY);
    for (unsigned i = 0; i < ENTRIES; i++)
        assert_int_equal(exists(key("c/%u/file", i)), i == 0);
    cache_close(state);
}

/* --- misses --- */

/* Reads `keys` keys in turn, and writes the missing ones. Returns the share of the victims that were missed. */
static unsigned read_through(const char *suffix, unsigned keys, unsigned reads, size_t value_bytes)
{
    for (unsigned i = 0; i < reads; i++)
        if (RUN(GET, key("app/%u%s", i % keys, suffix)) == -ENOENT)
            DO(SET, key("app/%u%s", i % keys, suffix), .value = ZEROS(value_bytes));
    assert_true(cache.store.stats.evicted > CAPACITY);
    return ghosts_missed_percent(&cache.store.ghosts);
}

static void only_misses_that_a_larger_store_would_avoid_count(void **state)
{
    cache_open(EVICT_LRU);
    assert_int_equal(read_through("", 3 * CAPACITY, 3 * CAPACITY, VALUE), 0);
    assert_in_range(read_through("", 2 * CAPACITY, 6 * CAPACITY, VALUE), 70, 100);
    assert_in_range(read_through("", 5 * CAPACITY, 15 * CAPACITY, VALUE), 0, 5);
    cache_close(state);
}

static void a_miss_counts_in_a_sampled_store_and_below_an_evicted_directory(void **state)
{
    cache_open(EVICT_LRU);
    assert_in_range(read_through("/a/b", 6000, 18000, 100), 60, 100);
    assert_true(cache.store.stats.evicted_dirs > 0 && cache.store.state.tree->inode_count > GHOSTS_MAX);
    cache_close(state);
}

static void a_miss_inside_an_evicted_unit_counts(void **state)
{
    cache_open(EVICT_LRU);
    DO(MKDIR, key("app"));
    assert_int_equal(SETTING(key("app"), XATTR_EVICT, "unit"), 0);
    assert_in_range(read_through("/file", 3 * CAPACITY / 2, 6 * CAPACITY, VALUE), 60, 100);
    cache_close(state);
}

static void a_mount_misses_by_creating_and_a_write_by_key_never_misses(void **state)
{
    cache_open(EVICT_LRU);
    for (unsigned round = 0; round < 2; round++, cache.filled = 0)
        fill(2 * CAPACITY);
    for (unsigned i = 0; i < 2 * CAPACITY; i++)
        RUN(STAT, name_in("fill", key("%u", i).name.data));
    assert_int_equal(ghosts_missed_percent(&cache.store.ghosts), 0);
    for (unsigned i = 0; i < CAPACITY / 2; i++)
        DO(CREATE, name_in("fill", key("%u", i).name.data));
    assert_in_range(ghosts_missed_percent(&cache.store.ghosts), 50, 100);
    cache_close(state);
}

static void a_mount_misses_by_linking(void **state)
{
    cache_open(EVICT_LRU);
    fill(2 * CAPACITY);
    DO(SET, key("new"), .value = ZEROS(1));
    for (unsigned i = 0; i < CAPACITY / 2; i++)
        RUN(LINK, id_of("new"), .target = name_in("fill", key("%u", i).name.data));
    assert_in_range(ghosts_missed_percent(&cache.store.ghosts), 20, 100);
    cache_close(state);
}

/* --- space --- */

static uint64_t space_of(const char *text, const char *field)
{
    DO(STATFS, id_of(text), .options = KV_OPT_ID);
    return kv_reply_number(&cache.reply, field);
}

static void evictable_memory_is_available_and_protected_memory_is_not(void **state)
{
    for (enum evict_policy policy = EVICT_LRU; policy <= EVICT_TTL; policy++) {
        cache_open(policy);
        DO(SET, key("config/large"), .value = ZEROS(LIMIT / 4));
        assert_int_equal(SETTING(key("config"), XATTR_EVICT, "never"), 0);
        assert_in_range(space_of("", "bytes_available"), LIMIT * 7 / 10, LIMIT * 3 / 4);
        fill(2 * CAPACITY);
        assert_in_range(space_of("", "bytes_free"), 0, LIMIT / 20);
        assert_in_range(space_of("", "bytes_available"), LIMIT * 7 / 10, LIMIT * 3 / 4);
        assert_in_range(space_of("", "nodes_available"), CAPACITY / 2, space_of("", "nodes_total"));
        cache_close(state);
    }
}

static void a_store_that_cannot_evict_has_only_its_free_memory(void **state)
{
    static const enum evict_policy policies[] = {EVICT_NONE, EVICT_TTL};
    for (size_t i = 0; i < 2; i++) {
        cache_open(policies[i]);
        DO(SET, key("large"), .value = ZEROS(LIMIT * 3 / 4));
        assert_int_equal(space_of("", "bytes_available"), space_of("", "bytes_free"));
        cache_close(state);
    }
}

/* The clock hands have either not run, or have counted the data as evictable. */
static void data_is_unavailable_as_soon_as_it_is_protected(void **state)
{
    for (int has_limit = 0; has_limit < 2; has_limit++) {
        uint64_t max = has_limit ? LIMIT / 2 : LIMIT;
        cache_open(EVICT_LRU);
        DO(MKDIR, key("app"));
        if (has_limit)
            assert_int_equal(SETTING(key("app"), XATTR_LIMIT, "1mb"), 0);
        for (unsigned i = 0; i < max * 8 / 10 / VALUE; i++)
            DO(SET, key("app/config/%u", i), .value = ZEROS(VALUE));
        assert_in_range(space_of("app", "bytes_available"), max * 9 / 10, max);
        assert_int_equal(SETTING(key("app/config"), XATTR_EVICT, "never"), 0);
        assert_in_range(space_of("app", "bytes_available"), 0, max / 5);
        DO(REMOVEXATTR, key("app/config"), .name = bytes_of(XATTR_EVICT));
        evict_set_policy(&cache.store.evict, EVICT_TTL);
        DO(SET, key("app/config/expiring"), .value = ZEROS(1), .options = KV_OPT_TTL, .ttl_ms = 1000);
        assert_in_range(space_of("app", "bytes_available"), 0, max / 5);
        cache_close(state);
    }
}

static void a_large_directory_is_available_once_eviction_has_measured_it(void **state)
{
    cache_open(EVICT_LRU);
    DO(MKDIR, key("app/config"), .options = KV_OPT_PARENTS);
    assert_int_equal(SETTING(key("app/config"), XATTR_EVICT, "never"), 0);
    for (unsigned i = 0; !cache.store.stats.evicted; i++)
        DO(SET, key("app/%u", i), .value = ZEROS(10));
    assert_in_range(space_of("", "bytes_available"), LIMIT * 9 / 10, LIMIT);
    evict_init(&cache.store.evict, EVICT_LRU); /* as after a restart */
    assert_in_range(space_of("", "bytes_available"), LIMIT / 10, LIMIT / 2);
    cache_close(state);
}

static void a_limit_is_no_larger_than_the_store(void **state)
{
    cache_open(EVICT_LRU);
    fill(2 * CAPACITY);
    assert_int_equal(SETTING(key("fill"), XATTR_LIMIT, "1gb"), 0);
    assert_in_range(space_of("fill", "bytes_total"), LIMIT * 9 / 10, LIMIT);
    cache_close(state);
}

static void a_user_sees_the_limit_only_of_a_readable_inode(void **state)
{
    struct users *users;
    struct errmsg errmsg;
    assert_int_equal(users_parse(bytes_of("al $1$$0123456789012345678901 read=app/al"), &users, &errmsg), 0);
    cache_open(EVICT_LRU);
    DO(MKDIR, key("app/al"), .options = KV_OPT_PARENTS);
    DO(MKDIR, key("app/bo"));
    assert_int_equal(SETTING(key("app"), XATTR_LIMIT, "1mb"), 0);
    store_set_users(&cache.store, users);
    store_session_login(&cache.store, &cache.session, users_at(users, 0));
    assert_int_equal(space_of("app/al", "bytes_total"), 1 << 20);
    assert_int_equal(space_of("app/bo", "bytes_total"), LIMIT);
    cache_close(state);
    users_free(users);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(a_scan_uses_only_what_has_no_data_and_is_in_no_unit),
        cmocka_unit_test(only_misses_that_a_larger_store_would_avoid_count),
        cmocka_unit_test(a_miss_counts_in_a_sampled_store_and_below_an_evicted_directory),
        cmocka_unit_test(a_miss_inside_an_evicted_unit_counts),
        cmocka_unit_test(a_mount_misses_by_creating_and_a_write_by_key_never_misses),
        cmocka_unit_test(evictable_memory_is_available_and_protected_memory_is_not),
        cmocka_unit_test(a_store_that_cannot_evict_has_only_its_free_memory),
        cmocka_unit_test(a_lookup_spares_its_entry_for_five_seconds),
        cmocka_unit_test(a_mount_misses_by_linking),
        cmocka_unit_test(data_is_unavailable_as_soon_as_it_is_protected),
        cmocka_unit_test(a_large_directory_is_available_once_eviction_has_measured_it),
        cmocka_unit_test(a_limit_is_no_larger_than_the_store),
        cmocka_unit_test(a_user_sees_the_limit_only_of_a_readable_inode),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
