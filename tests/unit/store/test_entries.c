/* Tests that LRU and LFU evict a published directory whole, and never let an incomplete one be published. */
#include "kvcore/store/exec/entries.h"
#include "kvcore/store/exec/open_inodes.h"
#include "kvcore/tree/dir_policy.h"
#include "tests/support/entry_fixture.h"

static void dissolve(const char *dir) { DO(REMOVEXATTR, key("%s", dir), .name = bytes_of(XATTR_ENTRY)); }

/* Unpacks a package into directories that are no entries, as if it had been too large. */
static void unpack_dissolved(const char *dir, unsigned count)
{
    unpack(dir, 0, count);
    dissolve(dir);
    dissolve(key("%s/sub", dir).name.data);
}

static void renamed_directory_is_kept_and_evicted_whole(void **state)
{
    FOR_EACH_POLICY(state)
    {
        publish("c/pkg", FILES);
        assert_int_equal(survivors_beside_hot_file("c/pkg", FILES), FILES);
        publish("c/cold", FILES);
        expect_whole_until_evicted("c/cold", FILES);
    }
}

static void read_only_directories_form_one_entry(void **state)
{
    FOR_EACH_POLICY(state)
    {
        unpack_dissolved("c/mod", FILES);
        DO(SETATTR, key("c/mod/sub"), .options = KV_OPT_MODE, .mode = 0555);
        DO(SETATTR, key("c/mod"), .options = KV_OPT_MODE, .mode = 0575);
        assert_false(is_entry("c/mod"));
        DO(SETATTR, key("c/mod"), .options = KV_OPT_MODE, .mode = 0555);
        expect_whole_until_evicted("c/mod", FILES);
    }
}

static void other_directories_do_not_become_entries(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("top", 2);
    DO(SET, key("c/implicit/file"), .value = ZEROS(1));
    DO(MKDIR, key("c/empty"));
    dissolve("c/empty");
    unpack("c/configured", 0, 2);
    assert_int_equal(SETTING(key("c/configured"), XATTR_SET, "replace"), 0);
    const char *const names[] = {"c/implicit", "c/empty", "c/configured", "c/old"};
    unpack_dissolved("c/old", 2);
    for (size_t i = 0; i < 4; i++) {
        advance_ms(i == 3 ? HOUR_MS + 1 : 0);
        DO(RENAME, key("%s", names[i]), .target = key("%s2", names[i]));
        assert_int_equal(RUN(GETXATTR, key("%s2", names[i]), .name = bytes_of(XATTR_ENTRY)), -ENODATA);
    }
    assert_false(is_entry("top"));
}

static void never_takes_precedence(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("c/pkg", FILES);
    assert_int_equal(SETTING(key("c"), XATTR_EVICT, "never"), 0);
    fill(3 * CAPACITY);
    assert_int_equal(count_files("c/pkg", FILES), FILES);
}

static void volatile_ttl_ignores_entries(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("c/pkg", FILES);
    DO(EXPIRE, key("c/pkg/0"), .ttl_ms = 100000);
    evict_set_policy(&cache.store.evict, EVICT_TTL);
    fill(2 * CAPACITY);
    assert_int_equal(count_files("c/pkg", FILES), FILES - 1);
}

static void incomplete_directory_cannot_be_published(void **state)
{
    FOR_EACH_POLICY(state)
    {
        unpack_dissolved("c/tmp", FILES);
        advance_ms(10000);
        while (count_files("c/tmp", FILES) == FILES)
            fill(1);
        assert_int_equal(RUN(RENAME, key("c/tmp"), .target = key("c/pkg")), -ENOSPC);
        assert_non_null(strstr(cache.store.eviction.warnings[WARNING_INCOMPLETE], "new directory 'c/tmp'"));
        DO(MKDIR, key("c/other"));
        assert_int_equal(RUN(RENAME, key("c/other"), .target = key("c/tmp"), .options = KV_OPT_EXCHANGE), -ENOSPC);
        assert_int_equal(cache.store.stats.incomplete_renames, 2);
        DO(RENAME, key("c"), .target = key("c.old"));
        advance_ms(HOUR_MS);
        DO(RENAME, key("c.old/tmp"), .target = key("c.old/pkg"));
    }
}

static void many_growing_directories_displace_no_other_keys(void **state)
{
    enum { DIRS = 16, ROUNDS = CAPACITY * 3 / 2 }; /* fills the store, and turns it over twice */
    unsigned kept = 0;
    (void)state;
    cache_open(EVICT_LRU);
    for (unsigned dir = 0; dir < DIRS; dir++)
        DO(MKDIR, key("files/%u", dir), .options = KV_OPT_PARENTS);
    for (unsigned i = 0; i < ROUNDS; i++) {
        advance_ms(1);
        DO(SET, key("files/%u/%u", i % DIRS, i), .value = ZEROS(VALUE));
        fill(1);
    }
    for (unsigned i = 0; i < ROUNDS / 4; i++)
        kept += exists(key("files/%u/%u", i % DIRS, i));
    assert_int_equal(kept, 0);
}

static void slowly_filled_directory_is_evicted_last(void **state)
{
    FOR_EACH_POLICY(state)
    {
        fill(CAPACITY);
        for (unsigned i = 0; i < FILES; i++) {
            unpack("c/tmp", i, i + 1);
            fill(CAPACITY / 4);
            advance_ms(1000);
        }
        assert_int_equal(count_files("c/tmp", FILES), FILES);
        DO(RENAME, key("c/tmp"), .target = key("c/pkg"));
    }
}

static void entry_that_was_just_looked_up_is_evicted_last(void **state)
{
    FOR_EACH_POLICY(state)
    {
        publish("c/pkg", FILES);
        advance_ms(10000);
        DO(STAT, key("c"));
        DO(STAT, (struct kv_ref){.kind = KV_REF_NAME, .id = cache.reply.attr.id, .name = bytes_of("pkg")});
        fill(4 * CAPACITY);
        assert_int_equal(count_files("c/pkg", FILES), FILES);
        expect_whole_until_evicted("c/pkg", FILES);
    }
}

static uint64_t cached_id;

static bool wants_nothing(struct store_holder *holder, uint64_t id)
{
    (void)holder, (void)id;
    return false;
}

static bool is_cached(struct store_holder *holder, uint64_t id, bool recall)
{
    (void)holder, (void)recall;
    return id == cached_id;
}

static void ignore_query(struct store_holder *holder) { (void)holder; }

static void entry_in_the_cache_of_a_mount_gets_time_to_be_used(void **state)
{
    struct store_holder holder = {.wants = wants_nothing, .is_cached = is_cached, .query_open_inodes = ignore_query};
    for (int has_limit = 0; has_limit < 2; has_limit++, cache_close(state)) {
        cache_open(EVICT_LFU);
        publish("c/pkg", FILES);
        if (has_limit)
            assert_int_equal(SETTING(key("c"), XATTR_LIMIT, "200kb"), 0);
        DO(STAT, key("c/pkg"));
        cached_id = cache.reply.attr.id;
        cache.store.holder = &holder;
        advance_ms(10000);
        for (unsigned i = 0; i < 4 * CAPACITY; i++)
            DO(SET, key("c/%u", i), .value = ZEROS(VALUE));
        assert_int_equal(count_files("c/pkg", FILES), FILES);
        cache.store.holder = NULL;
    }
}

enum { PACKAGES = 40, PACKAGE_FILES = CAPACITY / 16, SEEDS = 5 };

/* The ids of the packages whose attributes a kernel has cached, or 0. */
static uint64_t cached_packages[PACKAGES];

static bool has_cached_package(struct store_holder *holder, uint64_t id, bool recall)
{
    (void)holder;
    for (size_t i = 0; i < PACKAGES; i++) {
        if (cached_packages[i] != id)
            continue;
        cached_packages[i] = recall ? 0 : id;
        return true;
    }
    return false;
}

/* A path walk sends a request only if the kernel lacks the attributes. Returns whether the package exists. */
static bool walk_into_package(unsigned package)
{
    static struct lookup_result found;
    if (tree_walk(cache.store.state.tree, key("c/%u", package).name, false, INT64_MIN, &found) < 0 || !found.inode)
        return false;
    if (cached_packages[package] != found.inode->id)
        DO(STAT, kv_ref_id(found.inode->id), .options = KV_OPT_PEEK);
    cached_packages[package] = found.inode->id;
    return true;
}

/* One host reads a package from its kernel's cache, while another one fills the store with further packages. The store
 * is never half full with the smaller limit, so the store's hand probes nothing. */
static void entry_that_a_mount_reads_from_its_cache_is_kept(void **state)
{
    static const struct {
        const char *limit;
        unsigned files;
    } cases[] = {{NULL, PACKAGE_FILES}, {"1900kb", PACKAGE_FILES}, {"475kb", PACKAGE_FILES / 4}};
    struct store_holder holder = {
        .wants = wants_nothing, .is_cached = has_cached_package, .query_open_inodes = ignore_query};
    for (unsigned run = 0; run < 6 * SEEDS; run++, cache_close(state)) {
        unsigned i = run % 6;
        cache_open(policies[i % 2]);
        cache.store.evict.lrulfu.random *= 2 * run + 1;
        DO(MKDIR, key("c"));
        if (cases[i / 2].limit)
            assert_int_equal(SETTING(key("c"), XATTR_LIMIT, cases[i / 2].limit), 0);
        memset(cached_packages, 0, sizeof cached_packages);
        cache.store.holder = &holder;
        for (unsigned package = 0; package < PACKAGES; package++, advance_ms(100)) {
            for (unsigned file = 0; file < cases[i / 2].files; file++) {
                unpack("c/tmp", file, file + 1);
                assert_true(!package || walk_into_package(0));
            }
            DO(RENAME, key("c/tmp"), .target = key("c/%u", package));
            assert_true(walk_into_package(package));
        }
        unsigned kept = 0;
        for (unsigned package = 0; package < PACKAGES; package++)
            kept += exists(key("c/%u", package));
        assert_in_range(kept, 12, 18);
        cache.store.holder = NULL;
    }
}

static void large_write_after_a_pause_keeps_the_entry_that_a_mount_has_cached(void **state)
{
    struct store_holder holder = {
        .wants = wants_nothing, .is_cached = has_cached_package, .query_open_inodes = ignore_query};
    for (unsigned used = 0; used < 14; used++, cache_close(state)) {
        cache_open(EVICT_LFU);
        memset(cached_packages, 0, sizeof cached_packages);
        for (unsigned package = 0; package < 14; package++) {
            unpack("c/tmp", 0, PACKAGE_FILES);
            DO(RENAME, key("c/tmp"), .target = key("c/%u", package));
        }
        cache.store.holder = &holder;
        assert_true(walk_into_package(used));
        advance_ms(6000);
        DO(SET, key("large"), .value = ZEROS(LIMIT * 2 / 3));
        cache.store.holder = NULL;
        assert_true(exists(key("c/%u", used)));
    }
}

/* Like Go, unpacks a module into a parent of its own, and makes the deepest directory read-only first. */
static void unpack_module(unsigned number)
{
    char dir[32];
    snprintf(dir, sizeof dir, "c/%u/lib", number);
    unpack(dir, 0, PACKAGE_FILES);
    DO(SETATTR, key("%s/sub", dir), .options = KV_OPT_MODE, .mode = 0555);
    DO(SETATTR, key("%s", dir), .options = KV_OPT_MODE, .mode = 0555);
    DO(STAT, key("%s/sub", dir));
    DO(STAT, kv_ref_id(cache.reply.attr.id), .options = KV_OPT_PEEK);
}

static void module_counts_once_towards_the_spared_share(void **state)
{
    (void)state;
    enum { SPARED = 7 };
    cache_open(EVICT_LFU);
    for (unsigned number = 0; number < PACKAGES; number++, advance_ms(100)) {
        unpack_module(number);
        for (unsigned i = 0; number < 16 && i < 100; i++)
            DO(GET, key("c/%u/lib/0", number));
        for (unsigned age = 0; age < SPARED && age <= number; age++)
            assert_true(exists(key("c/%u/lib", number - age)));
    }
}

static void complete_new_entries_do_not_displace_one_in_use(void **state)
{
    (void)state;
    char dir[16];
    cache_open(EVICT_LFU);
    DO(MKDIR, key("c"));
    for (unsigned number = 0; number < PACKAGES; number++, advance_ms(100)) {
        snprintf(dir, sizeof dir, "c/%u", number);
        unpack(dir, 0, PACKAGE_FILES);
        DO(STAT, key("c"));
        struct kv_ref parent = kv_ref_id(cache.reply.attr.id);
        DO(READDIR, parent); /* a mount does that to cache missing names */
        DO(STAT, kv_ref_name(parent.id, bytes_of("0")), .options = KV_OPT_PEEK);
    }
}

static void lookups_do_not_displace_an_entry_that_is_being_filled(void **state)
{
    (void)state;
    enum { COUNT = 12 };
    char dir[16];
    cache_open(EVICT_LRU);
    DO(MKDIR, key("c"));
    for (unsigned number = 0; number < COUNT; number++, advance_ms(10000)) {
        snprintf(dir, sizeof dir, "c/%u", number);
        unpack(dir, 0, PACKAGE_FILES);
    }
    unpack("c/slow", 0, PACKAGE_FILES);
    for (unsigned number = 0; number < COUNT; number++) {
        DO(STAT, key("c/%u", number));
        DO(STAT, kv_ref_id(cache.reply.attr.id), .options = KV_OPT_PEEK);
    }
    fill(4 * CAPACITY);
    assert_int_equal(count_files("c/slow", PACKAGE_FILES), PACKAGE_FILES);
}

/* Every entry has a new file here, so none is an ordinary victim. */
static void expect_filled_entries_to_stay(void)
{
    enum { COUNT = 24, STEPS = 4 * CAPACITY };
    char dir[16], previous[16] = "c";
    for (unsigned step = 0; step < STEPS; step++, advance_ms(1)) {
        snprintf(dir, sizeof dir, "c/%u", step * 7 % COUNT);
        unpack(dir, step, step + 1);
        assert_true(exists(key("%s", previous)));
        snprintf(previous, sizeof previous, "%s", dir);
    }
}

static void new_files_in_other_entries_do_not_displace_one_that_is_being_filled(void **state)
{
    FOR_EACH_POLICY(state) { expect_filled_entries_to_stay(); }
    FOR_EACH_POLICY(state)
    {
        DO(MKDIR, key("c"));
        assert_int_equal(SETTING(key("c"), XATTR_LIMIT, "1mb"), 0);
        expect_filled_entries_to_stay();
    }
}

static void emptied_parent_that_was_just_looked_up_is_evicted_last(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    unpack_module(0);
    DO(STAT, key("c/0"));
    struct kv_ref parent = kv_ref_id(cache.reply.attr.id);
    DO(EXPIRE, key("c/0/lib"), .ttl_ms = 1000);
    advance_ms(10000);
    DO(STAT, parent, .options = KV_OPT_PEEK);
    fill(8 * CAPACITY);
    assert_true(exists(key("c/0")));
    advance_ms(10000);
    fill(16 * CAPACITY);
    assert_false(exists(key("c/0")));
}

static void new_directories_of_single_files_are_not_spared(void **state)
{
    (void)state;
    enum { DIRS = 64, COUNT = 3 * CAPACITY };
    cache_open(EVICT_LRU);
    for (unsigned i = 0; i < COUNT; i++) {
        DO(MKDIR, key("c/%u", i % DIRS), .options = KV_OPT_PARENTS);
        DO(SET, key("c/%u/%u", i % DIRS, i), .value = ZEROS(VALUE));
    }
    for (unsigned i = 0; i < CAPACITY; i++)
        assert_false(exists(key("c/%u/%u", i % DIRS, i)));
}

static void large_entry_dissolves_only_when_it_takes_most_of_the_cache(void **state)
{
    (void)state;
    enum { COUNT = CAPACITY / 2 };
    cache_open(EVICT_LRU);
    publish("c/tree", COUNT);
    DO(SET, key("c/tree/early"), .value = ZEROS(VALUE));
    assert_int_equal(survivors_beside_hot_file("c/tree", COUNT), COUNT);
    for (unsigned i = 0; i < 200; i++)
        DO(LINK, key("c/tree/0"), .target = key("c/link%u", i));
    assert_true(is_entry("c/tree"));
    unpack("c/tree", COUNT, 4 * CAPACITY);
    assert_false(is_entry("c/tree"));
    assert_in_range(count_files("c/tree", 4 * CAPACITY), CAPACITY * 3 / 4, CAPACITY * 5 / 4);
}

static void large_entry_that_grows_by_renames_dissolves(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("c/tree", FILES);
    for (unsigned i = 0; i < 3 * CAPACITY; i++, advance_ms(10000)) {
        DO(SET, key("c/temporary"), .value = ZEROS(VALUE));
        DO(RENAME, key("c/temporary"), .target = key("c/tree/new%u", i));
    }
    assert_false(is_entry("c/tree"));
}

static void directory_that_has_lost_all_files_stays_incomplete(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    unpack("c/tmp", 0, FILES / 2);
    advance_ms(10000);
    fill(5 * CAPACITY);
    unpack("c/tmp", FILES / 2, FILES);
    assert_int_equal(RUN(RENAME, key("c/tmp"), .target = key("c/pkg")), -ENOSPC);
    cache.store.eviction.warnings[WARNING_INCOMPLETE][0] = '\0';
    advance_ms(10000);
    DO(SETATTR, key("c/tmp"), .options = KV_OPT_MODE, .mode = 0555);
    assert_non_null(strstr(cache.store.eviction.warnings[WARNING_INCOMPLETE], "'c/tmp' was made read-only"));
}

static void entry_that_is_evicted_between_two_files_is_reported(void **state)
{
    for (int is_prompt = 0; is_prompt <= 1; is_prompt++, cache_close(state)) {
        cache_open(EVICT_LRU);
        unpack("c/pkg", 0, FILES / 2);
        for (unsigned other = 0; exists(key("c/pkg")); other++) {
            char dir[16];
            snprintf(dir, sizeof dir, "c/%u", other);
            unpack(dir, 0, FILES);
        }
        advance_ms(is_prompt ? 100 : 10000);
        unpack("c/pkg", FILES / 2, FILES);
        assert_int_equal(entries_recently_dissolved(&cache.store), is_prompt);
        if (is_prompt)
            assert_non_null(strstr(cache.store.eviction.reports[0].text, "'c/pkg' may lack files"));
    }
}

static void lfu_keeps_a_hot_file_beside_protected_data(void **state)
{
    (void)state;
    cache_open(EVICT_LFU);
    unpack("kept", 0, CAPACITY * 9 / 10);
    assert_int_equal(SETTING(key("kept"), XATTR_EVICT, "never"), 0);
    DO(SET, key("hot/0"), .value = ZEROS(VALUE));
    assert_int_equal(survivors_beside_hot_file("hot", 1), 1);
}

static void entry_around_a_setting_dissolves(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    publish("c/pkg", FILES);
    assert_int_equal(SETTING(key("c/pkg/sub"), XATTR_EVICT, "never"), 0);
    advance_ms(10000);
    fill(4 * CAPACITY);
    assert_int_equal(count_files("c/pkg", FILES), FILES / 2);
}

static void lfu_evicts_the_newest_files_last(void **state)
{
    (void)state;
    cache_open(EVICT_LFU);
    fill(CAPACITY + 100);
    for (unsigned round = 0; round < 3; round++)
        for (unsigned i = 0; i < cache.filled; i++)
            RUN(GET, key("fill/%u", i));
    for (unsigned i = 0; i < CAPACITY / 10; i++)
        DO(SET, key("new/%u", i), .value = ZEROS(VALUE));
    for (unsigned i = 0; i < CAPACITY / 10; i++)
        assert_true(exists(key("new/%u", i)));
}

static void mark_can_be_copied_and_removed(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    unpack_dissolved("c/pkg", FILES);
    assert_int_equal(SETTING(key("c/pkg"), XATTR_ENTRY, "1"), 0);
    assert_int_equal(survivors_beside_hot_file("c/pkg", FILES), FILES);
    DO(REMOVEXATTR, key("c/pkg"), .name = bytes_of(XATTR_ENTRY));
    assert_int_equal(survivors_beside_hot_file("c/pkg", FILES), 1);
}

static uint64_t id_of(const char *path)
{
    DO(STAT, key("%s", path));
    return cache.reply.attr.id;
}

/* 0.3.0 evicts nothing below a directory whose stored user.kv.evict has a value that it does not know. */
static void setting_is_stored_where_older_nodes_ignore_it(void **state)
{
    (void)state;
    const char *const values[] = {"entries", "never", "entries"};
    struct bytes name = bytes_of(XATTR_EVICT), stored;
    cache_open(EVICT_LRU);
    DO(MKDIR, key("c"));
    for (size_t i = 0; i < 3; i++) {
        assert_int_equal(SETTING(key("c"), XATTR_EVICT, values[i]), 0);
        assert_int_equal(inode_get_xattr(tree_find(cache.store.state.tree, id_of("c")), name, &stored), i == 1);
        DO(GETXATTR, key("c"), .name = name);
        assert_true(bytes_equal(kv_reply_bytes(&cache.reply), bytes_of(values[i])));
        DO(LISTXATTR, key("c"));
        assert_true(cache.reply.count == 1 && bytes_equal(cache.reply.entries[0].name, name));
        assert_int_equal(RUN(SETXATTR, key("c"), .name = name, .value = bytes_of("unit"), .options = KV_OPT_NX),
                         -EEXIST);
    }
    DO(REMOVEXATTR, key("c"), .name = name);
    assert_int_equal(RUN(REMOVEXATTR, key("c"), .name = name), -ENODATA);
}

static struct store_holder idle_mount = {
    .wants = wants_nothing, .is_cached = is_cached, .query_open_inodes = ignore_query};

/* Reports the inodes as open for writing, or as working directories. */
static void report_open(const struct kv_ref *inodes, size_t count)
{
    cached_id = 0;
    idle_mount.session = &cache.session;
    cache.store.holder = &idle_mount;
    DO(INUSE, {0}, .inodes = inodes, .inode_count = count);
}

static void large_entry_in_use_dissolves_before_a_write_fails(void **state)
{
    enum { COUNT = CAPACITY * 8 / 10 };
    const char *const used[] = {"c/tree", "c/tree/sub"};
    for (unsigned i = 0; i < 16; i++, cache_close(state)) {
        bool is_lock = i & 2, has_limit = i & 4;
        cache_open(policies[i / 8]);
        DO(SET, key("c/log"));
        publish("c/tree", COUNT);
        if (has_limit) {
            cache.store.options.memory_bytes_max = 1 << 30;
            assert_int_equal(SETTING(key("c"), XATTR_LIMIT, "2mb"), 0);
        }
        if (is_lock)
            DO(LOCK, key("%s", used[i & 1]));
        report_open((struct kv_ref[]){kv_ref_id(id_of("c/log")), kv_ref_id(id_of(used[i & 1]))}, is_lock ? 1 : 2);
        advance_ms(10000);
        for (unsigned n = 0; n < CAPACITY; n++)
            DO(SET, key("c/%u", n), .value = ZEROS(VALUE));
        assert_int_equal(count_files("c/tree", COUNT), COUNT);
        DO(SET, key("c/large"), .value = ZEROS(LIMIT * 4 / 10));
        assert_true(!is_entry("c/tree") && exists(key("c/log")));
    }
}

static void open_files_are_evicted_after_spared_ones(void **state)
{
    FOR_EACH_POLICY(state)
    {
        DO(SET, key("c/log"), .value = ZEROS(VALUE));
        report_open((struct kv_ref[]){kv_ref_id(id_of("c/log"))}, 1);
        unpack("c/tmp", 0, CAPACITY / 3);
        DO(SET, key("large"), .value = ZEROS(LIMIT * 8 / 10));
        assert_true(count_files("c/tmp", CAPACITY / 3) < CAPACITY / 3 && exists(key("c/log")));
    }
}

static void entries_stay_evictable_while_a_mount_has_not_reconnected(void **state)
{
    FOR_EACH_POLICY(state)
    {
        char dir[16];
        publish("c/old", FILES);
        open_inodes_await(&cache.store, &cache.session);
        cache.store.state.sessions.awaiting_reclaim++;
        assert_true(open_inodes_has(&cache.store, ROOT_ID));
        for (unsigned i = 0; i < 2 * CAPACITY / FILES; i++, advance_ms(10000)) {
            snprintf(dir, sizeof dir, "c/%u", i);
            publish(dir, FILES);
        }
        assert_int_equal(count_files("c/old", FILES), 0);
        cache.store.state.sessions.awaiting_reclaim--;
    }
}

static void emptied_directory_stays_incomplete_beside_other_packages(void **state)
{
    (void)state;
    char dir[16];
    cache_open(EVICT_LRU);
    unpack("c/stalled", 0, FILES / 2);
    for (unsigned i = 0; i < 5 * CAPACITY / FILES; i++, advance_ms(10000)) {
        snprintf(dir, sizeof dir, "c/%u", i);
        publish(dir, FILES);
    }
    assert_int_equal(count_files("c/stalled", FILES), 0);
    unpack("c/stalled", FILES / 2, FILES);
    assert_int_equal(RUN(RENAME, key("c/stalled"), .target = key("c/pkg")), -ENOSPC);
}

static void unpack_and_lose_a_file(const char *dir)
{
    unpack_dissolved(dir, FILES);
    advance_ms(10000);
    while (count_files(dir, FILES) == FILES)
        DO(SET, key("c/%u", cache.filled++), .value = ZEROS(VALUE));
}

static void directory_that_a_client_empties_is_complete_again(void **state)
{
    (void)state;
    cache_open(EVICT_LRU);
    unpack_and_lose_a_file("c/tmp");
    for (unsigned i = 0; i < FILES; i++)
        RUN(UNLINK, key("c/tmp/%s%u", i % 2 ? "sub/" : "", i));
    DO(RMDIR, key("c/tmp/sub"));
    publish("c/pkg", FILES);
}

static void incomplete_read_only_directory_is_evicted_first(void **state)
{
    for (unsigned i = 0; i < 4; i++, cache_close(state)) {
        cache_open(policies[i / 2]);
        DO(MKDIR, key("c"));
        if (i & 1)
            assert_int_equal(SETTING(key("c"), XATTR_LIMIT, "1mb"), 0);
        unpack_and_lose_a_file("c/mod");
        DO(SETATTR, key("c/mod"), .options = KV_OPT_MODE, .mode = 0555);
        struct kv_ref name = kv_ref_name(id_of("c"), bytes_of("mod"));
        for (unsigned left = CAPACITY / 2; RUN(STAT, name) == 0; assert_true(--left)) {
            for (unsigned n = 0; n < FILES; n += 2)
                RUN(GET, key("c/mod/%u", n));
            DO(SET, key("c/%u", cache.filled++), .value = ZEROS(VALUE));
        }
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(renamed_directory_is_kept_and_evicted_whole),
        cmocka_unit_test(read_only_directories_form_one_entry),
        cmocka_unit_test_teardown(other_directories_do_not_become_entries, cache_close),
        cmocka_unit_test_teardown(never_takes_precedence, cache_close),
        cmocka_unit_test_teardown(volatile_ttl_ignores_entries, cache_close),
        cmocka_unit_test(incomplete_directory_cannot_be_published),
        cmocka_unit_test(entry_that_was_just_looked_up_is_evicted_last),
        cmocka_unit_test(entry_in_the_cache_of_a_mount_gets_time_to_be_used),
        cmocka_unit_test(entry_that_a_mount_reads_from_its_cache_is_kept),
        cmocka_unit_test(large_write_after_a_pause_keeps_the_entry_that_a_mount_has_cached),
        cmocka_unit_test_teardown(module_counts_once_towards_the_spared_share, cache_close),
        cmocka_unit_test_teardown(complete_new_entries_do_not_displace_one_in_use, cache_close),
        cmocka_unit_test_teardown(lookups_do_not_displace_an_entry_that_is_being_filled, cache_close),
        cmocka_unit_test(new_files_in_other_entries_do_not_displace_one_that_is_being_filled),
        cmocka_unit_test_teardown(emptied_parent_that_was_just_looked_up_is_evicted_last, cache_close),
        cmocka_unit_test_teardown(large_entry_that_grows_by_renames_dissolves, cache_close),
        cmocka_unit_test_teardown(directory_that_has_lost_all_files_stays_incomplete, cache_close),
        cmocka_unit_test(entry_that_is_evicted_between_two_files_is_reported),
        cmocka_unit_test_teardown(lfu_keeps_a_hot_file_beside_protected_data, cache_close),
        cmocka_unit_test_teardown(many_growing_directories_displace_no_other_keys, cache_close),
        cmocka_unit_test(slowly_filled_directory_is_evicted_last),
        cmocka_unit_test_teardown(new_directories_of_single_files_are_not_spared, cache_close),
        cmocka_unit_test_teardown(large_entry_dissolves_only_when_it_takes_most_of_the_cache, cache_close),
        cmocka_unit_test_teardown(entry_around_a_setting_dissolves, cache_close),
        cmocka_unit_test_teardown(lfu_evicts_the_newest_files_last, cache_close),
        cmocka_unit_test_teardown(mark_can_be_copied_and_removed, cache_close),
        cmocka_unit_test_teardown(setting_is_stored_where_older_nodes_ignore_it, cache_close),
        cmocka_unit_test(large_entry_in_use_dissolves_before_a_write_fails),
        cmocka_unit_test(open_files_are_evicted_after_spared_ones),
        cmocka_unit_test(entries_stay_evictable_while_a_mount_has_not_reconnected),
        cmocka_unit_test_teardown(emptied_directory_stays_incomplete_beside_other_packages, cache_close),
        cmocka_unit_test_teardown(directory_that_a_client_empties_is_complete_again, cache_close),
        cmocka_unit_test(incomplete_read_only_directory_is_evicted_first),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
