/* Tests what a cache counts as a use or as a miss of an evicted key, and the space that it reports. */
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
    assert_int_equal(cache.store.stats.hits + cache.store.stats.misses, 0);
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
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
