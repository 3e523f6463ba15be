/* Tests that a limit finds the files that mounts read from their caches, before it evicts them. */
#include "tests/support/limit_fixture.h"

/* The limit has such a small share of this store's inodes that using them all does not end a tick. */
static void open_large_store_with_limit(void)
{
    open_limited(EVICT_LRU);
    DO(MKDIR, key("other"));
    for (unsigned i = 0; i < 50 * FITS; i++)
        DO(SET, key("other/%u", i), .value = ZEROS(1));
}

static void first_victims_of_a_limit_are_its_idle_files(void **state)
{
    (void)state;
    open_large_store_with_limit();
    put_files("a", 0, FITS / 10);
    for (unsigned file = FITS / 10; file < FITS + FITS / 4; file++) {
        for (unsigned hot = 0; hot < FITS / 10; hot++)
            DO(GET, key("a/%u", hot));
        put_files("a", file, file + 1);
    }
    assert_in_range(limit_at("a")->evicted, FITS / 4, FITS / 3);
}

static unsigned probes;

static bool count_probe(struct store_holder *holder, uint64_t id, bool recall)
{
    (void)holder, (void)id;
    probes += recall;
    return false;
}

static bool wants_nothing(struct store_holder *holder, uint64_t id)
{
    (void)holder, (void)id;
    return false;
}

/* A hand that evicts passes the directory once for each eighth of it, however small the writes are. */
static void probes_of_a_limit_follow_its_growth(void **state)
{
    struct store_holder holder = {.wants = wants_nothing, .is_cached = count_probe};
    (void)state;
    open_limited(EVICT_LRU);
    assert_int_equal(SETTING(key("a"), XATTR_EVICT, "unit"), 0);
    DO(MKDIR, key("a/unit"));
    put_files("a/unit", 0, FITS / 2);
    cache.store.holder = &holder;
    probes = 0;
    for (unsigned i = 0; i < MAX / 4 / 10; i++)
        DO(APPEND, key("a/log"), .value = ZEROS(10));
    assert_in_range(probes, 1, 4 * FITS / 2);

    probes = 0;
    for (unsigned i = 0; i < FITS; i++) {
        DO(SET, key("a/temporary"), .value = ZEROS(SIZE));
        DO(UNLINK, key("a/temporary"));
    }
    assert_in_range(probes, 0, FITS / 2 + 3);
    cache.store.holder = NULL;
}

static uint64_t cached_id; /* the file that a kernel has cached, or 0 */

/* The kernel keeps every directory. */
static bool has_cached_file(struct store_holder *holder, uint64_t id, bool recall)
{
    (void)holder;
    if (id != cached_id)
        return inode_is_dir(tree_find(cache.store.state.tree, id));
    cached_id = recall ? 0 : id;
    return true;
}

static bool count_probe_of_cached_file(struct store_holder *holder, uint64_t id, bool recall)
{
    count_probe(holder, id, recall);
    return has_cached_file(holder, id, recall);
}

static void writes_probe_a_large_unit_in_parts(void **state)
{
    enum { NAMES = 20000 };
    struct store_holder holder = {.wants = wants_nothing, .is_cached = count_probe_of_cached_file};
    (void)state;
    open_limited(EVICT_LRU);
    set_limit("large", "4000000");
    assert_int_equal(SETTING(key("large"), XATTR_EVICT, "unit"), 0);
    for (unsigned i = 0; i < NAMES; i++)
        DO(SET, key("large/unit/%u", i));
    put_files("other", 0, NAMES / 4); /* ends two ticks, so that the first pass probes */
    const struct inode *unit = inode_at("large/unit");
    for (const struct dentry *name = inode_dir_dentry(unit); name; name = tree_next_in_subtree(unit, name))
        cached_id = dentry_inode(name)->id; /* the prober reaches the last one last */
    cache.store.holder = &holder;
    for (unsigned i = 0; i < 15; i++) {
        probes = 0;
        DO(SET, key("large/%u", i), .value = ZEROS(i ? 100000 : 500000));
        assert_in_range(probes, 0, NAMES / 4);
    }
    cache.store.holder = NULL;
    assert_int_equal(cached_id, 0);
}

/* The store sees the read only if the kernel lacks the file. With `uses_dir`, it sees a use of the directory first. */
static void read_first_unit(bool uses_dir)
{
    if (!cached_id && uses_dir)
        DO(STAT, kv_ref_id(inode_at("units/first")->id));
    if (!cached_id)
        DO(GET, key("units/first/7"));
    cached_id = inode_at("units/first/7")->id;
}

/* Uses files outside the limit until a tick ends, which makes all files below it idler. */
static void end_tick(void)
{
    static unsigned next;
    for (uint64_t ticks = cache.store.evict.lrulfu.ticks; cache.store.evict.lrulfu.ticks == ticks;)
        DO(GET, key("other/%u", next++ % (50 * FITS)));
}

/* One host reads a file of the first unit from its cache, while another one writes units of `files` files. Meanwhile
 * the store's ticks make all units idler than the limit's hand alone would. */
static void read_first_unit_beside_others(unsigned first_files, unsigned units, unsigned files, bool uses_dir)
{
    static struct store_holder holder = {.wants = wants_nothing, .is_cached = has_cached_file};
    open_large_store_with_limit();
    set_limit("units", "4000000");
    assert_int_equal(SETTING(key("units"), XATTR_EVICT, "unit"), 0);
    DO(MKDIR, key("units/first"));
    put_files("units/first", 0, first_files);
    cached_id = 0;
    cache.store.holder = &holder;
    for (unsigned i = 0; i < units * files; i++) {
        read_first_unit(uses_dir);
        if (i % 15 == 0)
            end_tick();
        DO(SET, key("units/%u/%u", i / files, i % files), .value = ZEROS(10000));
    }
}

/* The limit holds so few units that its hand passes all of them several times within one request. */
static void first_evictions_keep_the_unit_that_a_mount_reads_from_its_cache(void **state)
{
    for (unsigned first_files = 20; first_files < 2000; first_files *= 60, cache_close(state)) {
        read_first_unit_beside_others(first_files, 10, 70, false);
        cache.store.holder = NULL;
        assert_int_equal(count_files("units/first", 0, first_files), first_files);
        assert_false(exists(key("units/0")));
    }
}

static void large_write_keeps_the_unit_that_a_mount_reads_from_its_cache(void **state)
{
    for (unsigned run = 0; run < 6; run++, cache_close(state)) {
        read_first_unit_beside_others(20, 35 + run / 2 * 2, 20, run % 2);
        DO(SET, key("units/large"), .value = ZEROS(1500000));
        cache.store.holder = NULL;
        assert_int_equal(count_files("units/first", 0, 20), 20);
    }
}

static void directory_that_grows_and_shrinks_does_not_age_its_files(void **state)
{
    (void)state;
    open_large_store_with_limit();
    put_files("a", 0, FITS / 2);
    uint64_t ticks = cache.store.evict.lrulfu.ticks;
    for (unsigned i = 0; i < 50; i++) {
        DO(SET, key("a/temporary"), .value = ZEROS(1));
        DO(SET, key("a/temporary"), .value = ZEROS(MAX / 3));
        DO(UNLINK, key("a/temporary"));
    }
    assert_in_range(lrulfu_idleness(&cache.store.evict.lrulfu, inode_at("a/0")), 4,
                    4 + cache.store.evict.lrulfu.ticks - ticks);
}

static void script_starts_the_probes_of_every_limit_that_it_fills(void **state)
{
    struct store_holder holder = {.wants = wants_nothing, .is_cached = has_cached_file};
    static const char *const files[] = {"a/cached", "b/cached"};
    for (size_t run = 0; run < 2; run++, close_limited(state)) {
        open_large_store_with_limit();
        set_limit("b", "200000");
        DO(SET, key("%s", files[run]), .value = ZEROS(SIZE));
        cached_id = inode_at(files[run])->id;
        cache.store.options.allows_scripts = true;
        cache.store.holder = &holder;
        for (unsigned i = 0; i < FITS * 9 / 10; i++)
            assert_string_equal(redis("EVAL local\tn=redis.call('incr','n')redis.call('set','a/'..n,ARGV[1])"
                                      "redis.call('set','b/'..n,ARGV[1]) 0 #904"),
                                "$-1");
        cache.store.holder = NULL;
        assert_int_equal(cached_id, 0);
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        LIMIT_TEST(first_victims_of_a_limit_are_its_idle_files),
        LIMIT_TEST(probes_of_a_limit_follow_its_growth),
        LIMIT_TEST(writes_probe_a_large_unit_in_parts),
        cmocka_unit_test(first_evictions_keep_the_unit_that_a_mount_reads_from_its_cache),
        cmocka_unit_test(large_write_keeps_the_unit_that_a_mount_reads_from_its_cache),
        LIMIT_TEST(directory_that_grows_and_shrinks_does_not_age_its_files),
        cmocka_unit_test(script_starts_the_probes_of_every_limit_that_it_fills),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
