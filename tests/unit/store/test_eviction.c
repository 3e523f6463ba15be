/* Tests a full store: which writes it accepts, how much it evicts for them, and what it never evicts. */
#include "kvcore/persist/snapshot/snapshot.h"
#include "tests/support/disk_sim.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>

#include <cmocka.h>

#include "tests/support/cache_fixture.h"

static const enum evict_policy policies[] = {EVICT_LRU, EVICT_LFU, EVICT_TTL};

static void open_full(enum evict_policy policy)
{
    cache_open(policy);
    fill(CAPACITY * 3 / 2);
    assert_true(cache.store.stats.evicted > 0);
}

/* Asserts that the store evicted enough for the last write, and at most 5 % more. The estimate of a write's cost is an
 * upper bound: it includes size classes, which a sanitizer's allocator lacks. */
static void expect_just_full(void)
{
    assert_in_range(store_used(&cache.store), LIMIT - LIMIT / 20, LIMIT + LIMIT / 50);
}

static int mset(unsigned count, unsigned dirs)
{
    struct kv_ref *refs = calloc(count, sizeof *refs);
    struct bytes *values = calloc(count, sizeof *values);
    char(*names)[40] = calloc(count, sizeof *names);
    assert_true(refs && values && names);
    for (unsigned i = 0; i < count; i++) {
        snprintf(names[i], sizeof names[i], "m%u/%u/a/b/%u", count, i % dirs, i);
        refs[i] = kv_ref_key(bytes_of(names[i]));
        values[i] = bytes_of("value");
    }
    int rc = cache_run(&(struct kv_request){.op = KV_OP_MSET, .inodes = refs, .values = values, .inode_count = count});
    free(refs);
    free(values);
    free(names);
    return rc;
}

/* --- how much is evicted --- */

static void every_kind_of_write_evicts_what_it_needs_and_no_more(void **state)
{
    char deep[2001];
    for (size_t i = 0; i < sizeof deep - 1; i++)
        deep[i] = i % 2 ? '/' : 'd';
    deep[sizeof deep - 1] = '\0';
    for (size_t i = 0; i < sizeof policies / sizeof policies[0]; i++) {
        open_full(policies[i]);
        assert_int_equal(mset(10, 1), 0);
        expect_just_full();
        assert_int_equal(mset(2000, 10), 0);
        expect_just_full();
        DO(SET, key("%sfile", deep), .value = ZEROS(1));
        expect_just_full();
        DO(SETRANGE, key("range"), .offset = 1 << 30, .value = ZEROS(100000));
        expect_just_full();
        DO(APPEND, key("range"), .value = ZEROS(100000));
        expect_just_full();
        DO(SETXATTR, key("range"), .name = bytes_of("user.big"), .value = ZEROS(60000));
        expect_just_full();
        DO(CREATE, key("new"));
        DO(FALLOCATE, key("new"), .length = LIMIT / 4);
        uint64_t evicted = cache.store.stats.evicted;
        DO(WRITE, key("new"), .value = ZEROS(LIMIT / 4));
        assert_in_range(cache.store.stats.evicted, evicted, evicted + CAPACITY / 40);
        expect_just_full();
        assert_int_equal(cache.store.stats.rejected, 0);
        cache_close(state);
    }
}

static void a_store_with_free_memory_accepts_a_large_batch_of_small_keys(void **state)
{
    cache_open(EVICT_NONE);
    assert_int_equal(mset(16000, 100), 0);
    assert_true(store_used(&cache.store) > LIMIT / 2);
    assert_int_equal(mset(16001, 100), -ENOSPC);
    assert_false(exists(key("m16001")));
    cache_close(state);
}

static void a_write_that_fails_or_needs_nothing_evicts_nothing(void **state)
{
    open_full(EVICT_LRU);
    DO(SET, key("big"), .value = ZEROS(LIMIT / 4));
    uint64_t evicted = cache.store.stats.evicted;
    DO(SET, key("big"), .value = ZEROS(LIMIT / 4));
    DO(WRITE, key("big"), .value = ZEROS(LIMIT / 4));
    assert_int_equal(RUN(SET, key("big"), .value = ZEROS(LIMIT / 2), .options = KV_OPT_NX), -EEXIST);
    assert_int_equal(RUN(SET, key("big/below"), .value = ZEROS(LIMIT / 2)), -ENOTDIR);
    assert_int_equal(RUN(SET, key("big"), .value = ZEROS(LIMIT + 1)), -ENOSPC);
    assert_int_equal(RUN(SET, key("huge"), .value = ZEROS(LIMIT + 1)), -ENOSPC);
    assert_int_equal(cache.store.stats.evicted, evicted);
    cache_close(state);
}

/* The snapshot is never written, so it retains every victim. */
static void a_snapshot_causes_no_eviction(void **state)
{
    struct disk *disk = disk_sim_new(1);
    struct snapshot *snapshot;
    cache_open(EVICT_LRU);
    for (int i = 0; i < 300; i++) {
        if (i == 100)
            assert_int_equal(snapshot_start(cache.store.state.tree, disk, &(struct snapshot_info){0}, &snapshot), 0);
        DO(SET, key("k%d", i), .value = ZEROS(i % 2 ? 20000 : 70000));
        if (i >= 100)
            assert_in_range(cache.store.state.tree->inode_count, 40, 52);
    }
    assert_true(cache.store.state.tree->mem.retained > LIMIT);
    snapshot_end(snapshot);
    assert_int_equal(cache.store.state.tree->mem.retained, 0);
    assert_true(cache.store.state.tree->mem.used <= LIMIT + LIMIT / 100);
    disk_free(disk);
    cache_close(state);
}

enum scenario { ALL_EVICTABLE, PROTECTED, LOCKED, UNLINKED, HALF_EMPTY, SCENARIOS };

/* Makes two thirds of the store unevictable or empty, depending on the scenario, and fills the rest. */
static void fill_scenario(enum scenario scenario)
{
    if (scenario != ALL_EVICTABLE)
        DO(SET, key("config/large"), .value = ZEROS(LIMIT * 2 / 3), .options = KV_OPT_TTL, .ttl_ms = 1 << 30);
    if (scenario == PROTECTED || scenario == HALF_EMPTY)
        assert_int_equal(SETTING(key("config"), XATTR_EVICT, "never"), 0);
    if (scenario == LOCKED)
        DO(LOCK, key("config/large"));
    if (scenario == UNLINKED)
        DO(UNLINK, key("config/large"), .options = KV_OPT_HOLD);
    fill(CAPACITY * 3 / 2);
    if (scenario == HALF_EMPTY)
        DO(UNLINK, key("config/large"));
}

static void a_file_that_cannot_fit_is_rejected_before_half_of_the_cache_is_gone(void **state)
{
    for (size_t i = 0; i < SCENARIOS * sizeof policies / sizeof policies[0]; i++) {
        enum scenario scenario = i % SCENARIOS;
        cache_open(policies[i / SCENARIOS]);
        fill_scenario(scenario);
        unsigned before = count_filled();
        if (scenario != ALL_EVICTABLE && scenario != HALF_EMPTY)
            assert_int_equal(RUN(SET, key("value"), .value = ZEROS(LIMIT / 2)), -ENOSPC);
        assert_int_equal(count_filled(), before);
        while (RUN(APPEND, key("stream"), .value = ZEROS(4096)) == 0)
            continue;
        assert_int_equal(cache.reply.error, -ENOSPC);
        assert_true(strstr(cache.reply.text, "displace") || strstr(cache.reply.text, "only files that expire"));
        assert_in_range(count_filled(), before / 2 + 1, before * 3 / 4);
        fill(10);
        cache_close(state);
    }
}

static void a_unit_that_cannot_fit_is_rejected_likewise(void **state)
{
    for (enum scenario scenario = ALL_EVICTABLE; scenario < SCENARIOS; scenario++) {
        cache_open(EVICT_LRU);
        fill_scenario(scenario);
        unsigned before = count_filled();
        DO(MKDIR, key("units"));
        assert_int_equal(SETTING(key("units"), XATTR_EVICT, "unit"), 0);
        for (int i = 0; RUN(SET, key("units/one/%d", i), .value = ZEROS(VALUE)) == 0; i++)
            assert_true(i < CAPACITY);
        assert_in_range(count_filled(), before / 2 + 1, before * 3 / 4);
        cache_close(state);
    }
}

static void a_file_that_became_large_before_the_store_filled_can_grow(void **state)
{
    cache_open(EVICT_LRU);
    DO(SET, key("log"), .value = ZEROS(LIMIT * 6 / 10));
    for (int i = 0; i < 100; i++) {
        fill(10);
        DO(APPEND, key("log"), .value = ZEROS(VALUE));
    }
    assert_int_equal(cache.reply.uint, LIMIT * 6 / 10 + 100 * VALUE);
    cache_close(state);
}

static void protected_copies_count_their_shared_memory_once(void **state)
{
    cache_open(EVICT_LRU);
    DO(SET, key("config/0"), .value = ZEROS(LIMIT / 4));
    assert_int_equal(SETTING(key("config"), XATTR_EVICT, "never"), 0);
    for (int i = 1; i < 6; i++) {
        DO(CREATE, key("config/%d", i));
        DO(COPY, key("config/0"), .target = key("config/%d", i), .length = LIMIT / 4);
    }
    fill(CAPACITY);
    DO(SET, key("large"), .value = ZEROS(LIMIT / 2));
    cache_close(state);
}

static void a_store_above_its_limit_shrinks_in_steps_and_accepts_every_write(void **state)
{
    cache_open(EVICT_LRU);
    for (int i = 0; i < 12000; i++)
        DO(SET, key("small/%d", i), .value = ZEROS(10));
    cache.store.options.memory_bytes_max = LIMIT / 8;
    for (int writes = 0; store_used(&cache.store) > LIMIT / 8; writes++) {
        uint64_t evicted = cache.store.stats.evicted;
        assert_true(writes < 100);
        fill(1);
        assert_true(cache.store.stats.evicted - evicted < 5000);
    }
    cache_close(state);
}

/* --- what is never evicted --- */

static void a_locked_file_is_not_evicted_under_any_policy(void **state)
{
    for (size_t i = 0; i < sizeof policies / sizeof policies[0]; i++) {
        cache_open(policies[i]);
        DO(SET, key("dir/lock"), .options = KV_OPT_TTL, .ttl_ms = 1000);
        DO(LOCK, key("dir/lock"));
        fill(CAPACITY * 3);
        assert_true(exists(key("dir/lock")));
        DO(UNLOCK, key("dir/lock"));
        fill(CAPACITY * 20);
        assert_false(exists(key("dir/lock")));
        cache_close(state);
    }
}

static void a_write_never_evicts_its_own_file(void **state)
{
    cache_open(EVICT_TTL);
    DO(SET, key("first"), .value = ZEROS(10), .options = KV_OPT_TTL, .ttl_ms = 1000);
    while (store_used(&cache.store) < LIMIT - 4 * VALUE)
        fill(1);
    DO(APPEND, key("first"), .value = ZEROS(20 * VALUE));
    assert_int_equal(cache.reply.uint, 10 + 20 * VALUE);
    cache_close(state);
}

static void an_mset_never_evicts_its_own_keys(void **state)
{
    enum { KEYS = 400 };
    static char names[KEYS][16];
    struct kv_ref refs[KEYS];
    struct bytes values[KEYS];
    cache_open(EVICT_TTL);
    for (int i = 0; i < KEYS; i++) {
        snprintf(names[i], sizeof names[i], "own/%d", i);
        refs[i] = kv_ref_key(bytes_of(names[i]));
        values[i] = ZEROS(VALUE);
        DO(SET, refs[i], .value = ZEROS(VALUE / 2), .options = KV_OPT_TTL, .ttl_ms = 1000);
    }
    while (store_used(&cache.store) < LIMIT - 4 * VALUE)
        fill(1);
    assert_int_equal(
        cache_run(&(struct kv_request){.op = KV_OP_MSET, .inodes = refs, .values = values, .inode_count = KEYS}), 0);
    assert_int_equal(cache.store.stats.evicted, cache.filled - count_filled());
    cache_close(state);
}

/* --- directories --- */

static void directories_of_evicted_keys_do_not_pile_up(void **state)
{
    for (size_t i = 0; i < sizeof policies / sizeof policies[0]; i++) {
        cache_open(policies[i]);
        for (int n = 0; n < 10 * CAPACITY; n++) {
            if (n % 2)
                DO(MKDIR, key("users/%d/a/b", n), .options = KV_OPT_PARENTS);
            DO(SET, key("users/%d/a/b/profile", n), .value = ZEROS(VALUE), .options = KV_OPT_TTL, .ttl_ms = 1000 + n);
        }
        unsigned files = 0;
        for (int n = 0; n < 10 * CAPACITY; n++)
            files += exists(key("users/%d/a/b/profile", n));
        assert_true(files > CAPACITY / 2);
        assert_true(cache.store.state.tree->inode_count < files * 5);
        cache_close(state);
    }
}

static void without_a_policy_only_implicit_directories_are_reclaimed_and_only_when_full(void **state)
{
    cache_open(EVICT_NONE);
    DO(MKDIR, key("users/made"), .options = KV_OPT_PARENTS);
    DO(SET, key("users/made/file"), .options = KV_OPT_TTL, .ttl_ms = 1);
    DO(SET, key("users/deleted/file"));
    DO(UNLINK, key("users/deleted/file"));
    for (int n = 0; n < 25000; n++) {
        DO(SET, key("users/%d/deep/profile", n), .options = KV_OPT_TTL, .ttl_ms = 1);
        advance_ms(1);
        if (store_used(&cache.store) < LIMIT - LIMIT / 100)
            assert_true(exists(key("users/0/deep")));
    }
    assert_true(cache.store.stats.evicted_dirs > 30000);
    assert_int_equal(cache.store.stats.evicted, 0);
    assert_true(exists(key("users/made")) && exists(key("users/deleted")));
    cache_close(state);
}

static void temporary_files_do_not_erase_the_lru_order(void **state)
{
    enum { HOT = CAPACITY / 4 };
    cache_open(EVICT_LRU);
    fill(CAPACITY * 3 / 4);
    for (unsigned i = 0; i < HOT; i++)
        DO(GET, key("fill/%u", i));
    for (unsigned i = 0; i < 200; i++) {
        DO(SET, key("temporary"), .value = ZEROS(LIMIT / 5));
        DO(UNLINK, key("temporary"));
    }
    fill(CAPACITY / 2);
    for (unsigned i = 0; i < HOT; i++)
        assert_true(exists(key("fill/%u", i)));
    cache_close(state);
}

static void refill_of_a_cleared_cache_advances_the_lru_clock(void **state)
{
    cache_open(EVICT_LRU);
    for (unsigned i = 0; i < 1000; i++)
        DO(MKDIR, key("dir%u", i));
    for (unsigned round = 0; round < 2; round++) {
        uint64_t ticks = cache.store.evict.lrulfu.ticks;
        for (unsigned i = 0; i < 24; i++)
            DO(SET, key("large%u", i), .value = ZEROS(LIMIT / 32));
        assert_in_range(cache.store.evict.lrulfu.ticks - ticks, 6, 14);
        for (unsigned i = 0; i < 24; i++)
            DO(UNLINK, key("large%u", i));
    }
    cache_close(state);
}

static void cache_that_has_turned_over_to_small_files_is_recognized_as_cleared(void **state)
{
    enum { LARGE_FILES = 24, SMALL_FILES = 200, KEPT_FILES = 10 };
    cache_open(EVICT_LRU);
    for (unsigned round = 0; round < 2; round++) {
        uint64_t ticks = cache.store.evict.lrulfu.ticks;
        for (unsigned i = 0; i < LARGE_FILES; i++)
            DO(SET, key("large%u", i), .value = ZEROS(LIMIT / 32));
        assert_true(cache.store.eviction.filled_bytes > LIMIT / 2);
        assert_true(cache.store.evict.lrulfu.ticks > ticks);
        for (unsigned i = 0; i < LARGE_FILES; i++) {
            DO(UNLINK, key("large%u", i));
            for (unsigned small = i; small < SMALL_FILES; small += LARGE_FILES)
                DO(SET, key("small%u", small), .value = ZEROS(1));
        }
        for (unsigned i = KEPT_FILES; i < SMALL_FILES; i++)
            DO(UNLINK, key("small%u", i));
        assert_true(cache.store.eviction.filled_bytes < LIMIT / 4);
    }
    cache_close(state);
}

static void directories_that_programs_rely_on_are_not_evicted(void **state)
{
    static const char *const emptied[] = {"top", "a/ttl", "a/unit", "a/locked", "a/never/below", "a/plain"};
    for (size_t i = 0; i < sizeof policies / sizeof policies[0]; i++) {
        cache_open(policies[i]);
        for (size_t n = 0; n < sizeof emptied / sizeof emptied[0]; n++) {
            DO(MKDIR, key("%s", emptied[n]), .options = KV_OPT_PARENTS);
            DO(SET, key("%s/file", emptied[n]), .options = KV_OPT_TTL, .ttl_ms = 1);
        }
        DO(MKDIR, key("a/unused"));
        DO(SYMLINK, key("a/link"), .value = bytes_of("unused"));
        DO(LOCK, key("a/locked"));
        assert_int_equal(SETTING(key("a/ttl"), XATTR_DEFAULT_TTL, "5"), 0);
        assert_int_equal(SETTING(key("a/unit"), XATTR_EVICT, "unit"), 0);
        assert_int_equal(SETTING(key("a/never"), XATTR_EVICT, "never"), 0);
        advance_ms(10000); /* a new directory is evicted last */
        fill(CAPACITY * 20);
        while (RUN(SET, key("fill/%u", cache.filled++), .value = ZEROS(VALUE)) == 0 && policies[i] == EVICT_TTL)
            continue;
        for (size_t n = 0; n < sizeof emptied / sizeof emptied[0]; n++)
            assert_int_equal(exists(key("%s", emptied[n])), strcmp(emptied[n], "a/plain") != 0);
        assert_true(exists(key("a/unused")) && exists(key("a/link")));
        cache_close(state);
    }
}

/* This also lets a store recover that an earlier release filled with directories. */
static void symlinks_and_unused_directories_cannot_fill_a_cache(void **state)
{
    cache_open(EVICT_LRU);
    DO(MKDIR, key("top"));
    for (int n = 0; n < 5 * CAPACITY; n++) {
        DO(MKDIR, key("top/%d", n));
        DO(MKDIR, key("top/deep%d/a/b/c/d", n), .options = KV_OPT_PARENTS);
        DO(SYMLINK, key("top/deep%d/a/b/c/d/link", n), .value = bytes_of("target"));
    }
    fill(CAPACITY * 2);
    assert_true(count_filled() > CAPACITY * 2 / 3);
    cache_close(state);
}

/* --- an embedded mount --- */

static struct {
    struct store_holder holder;
    struct session session;
    uint64_t open_id;
} mount;

static bool is_open(struct store_holder *holder, uint64_t id)
{
    (void)holder;
    return id == mount.open_id;
}

static bool is_cached(struct store_holder *holder, uint64_t id, bool recall)
{
    (void)holder, (void)id, (void)recall;
    return false;
}

static void query_open_inodes(struct store_holder *holder) { (void)holder; }

static enum store_busy is_busy(struct store_holder *holder, uint64_t id, enum store_reader_wait wait)
{
    (void)holder, (void)id, (void)wait;
    return BUSY_NONE;
}

/* Starts a mount that has the key open, but has not reported that. */
static void open_in_mount(const char *text)
{
    DO(STAT, key("%s", text));
    mount.open_id = cache.reply.attr.id;
    mount.holder = (struct store_holder){is_open, is_cached, query_open_inodes, &mount.session, is_busy};
    store_session_begin(&cache.store, &mount.session);
    cache.store.holder = &mount.holder;
}

static bool is_allocated(void) { return tree_find(cache.store.state.tree, mount.open_id); }

static void expect_freed_by_unmount(void)
{
    assert_true(is_allocated());
    store_session_end(&cache.store, &mount.session);
    cache.store.holder = NULL;
    assert_false(is_allocated());
}

/* A second mount, which uses the store's socket, sends the option `hold`. */
static void an_open_file_outlives_the_session_that_removes_it(void **state)
{
    for (int i = 0; i < 4; i++, cache_close(state)) {
        struct kv_request removal = {.op = KV_OP_UNLINK, .inode = key("open")};
        if (i & 1)
            removal = (struct kv_request){.op = KV_OP_RENAME, .inode = key("new"), .target = key("open")};
        removal.options = i & 2 ? KV_OPT_HOLD : 0;

        struct session other;
        cache_open(EVICT_NONE);
        DO(SET, key("open"), .value = ZEROS(VALUE));
        DO(SET, key("new"));
        open_in_mount("open");

        store_session_begin(&cache.store, &other);
        store_execute(&cache.store, &other, &removal, &cache.reply);
        assert_int_equal(cache.reply.error, 0);
        store_session_end(&cache.store, &other);
        expect_freed_by_unmount();
    }
}

static void an_open_file_that_keeps_a_name_is_not_held(void **state)
{
    cache_open(EVICT_NONE);
    DO(SET, key("open"));
    DO(SET, key("other"));
    DO(LINK, key("open"), .target = key("link"));
    open_in_mount("open");

    DO(UNLINK, key("link"));
    DO(RENAME, key("other"), .target = key("open"), .options = KV_OPT_EXCHANGE);
    assert_int_equal(mount.session.held.count, 0);

    DO(UNLINK, key("other"));
    expect_freed_by_unmount();
    cache_close(state);
}

/* --- a lowered limit --- */

static int shrink_to(uint64_t bytes)
{
    int rc, calls = 0;
    cache.store.options.memory_bytes_max = bytes;
    while ((rc = eviction_shrink(&cache.store)) == -EINPROGRESS)
        assert_true(++calls < 1000);
    return rc;
}

static void shrinking_stops_at_the_limit(void **state)
{
    cache_open(EVICT_LRU);
    fill(CAPACITY / 2);
    assert_int_equal(shrink_to(LIMIT / 4), 0);
    assert_in_range(store_used(&cache.store), LIMIT / 4 - 4 * VALUE, LIMIT / 4);
    cache_close(state);
}

static void shrinking_without_a_policy_removes_nothing(void **state)
{
    cache_open(EVICT_NONE);
    fill(CAPACITY / 2);
    assert_int_equal(shrink_to(LIMIT / 4), 0);
    assert_int_equal(count_filled(), CAPACITY / 2);
    cache_close(state);
}

static void shrinking_removes_expired_files_before_any_victim(void **state)
{
    cache_open(EVICT_LRU);
    fill(100);
    DO(SET, key("expired"), .value = ZEROS(LIMIT / 2), .options = KV_OPT_TTL, .ttl_ms = 1);
    cache.now_ms += 2;
    assert_int_equal(shrink_to(LIMIT / 4), 0);
    assert_false(exists(key("expired")));
    assert_int_equal(count_filled(), 100);
    cache_close(state);
}

/* There are more files than one call examines. */
static void shrinking_ends_if_all_files_are_protected(void **state)
{
    cache_open(EVICT_LRU);
    fill(CAPACITY / 2);
    assert_int_equal(SETTING(key("fill"), XATTR_EVICT, "never"), 0);
    assert_int_equal(shrink_to(LIMIT / 4), 0);
    assert_int_equal(count_filled(), CAPACITY / 2);
    cache_close(state);
}

static void a_victim_that_stays_open_counts_as_used_again_after_two_seconds(void **state)
{
    cache_open(EVICT_LRU);
    DO(SET, key("open"), .value = ZEROS(LIMIT / 100));
    open_in_mount("open");
    uint64_t used = store_used(&cache.store);

    assert_int_not_equal(shrink_to(used - LIMIT / 200), -EINPROGRESS);
    assert_false(exists(key("open")));
    assert_true(eviction_draining_bytes(&cache.store.eviction) >= LIMIT / 100);

    cache.now_ms += 2000;
    eviction_end_draining_periods(&cache.store);
    assert_int_equal(eviction_draining_bytes(&cache.store.eviction), 0);
    expect_freed_by_unmount();
    cache_close(state);
}

/* --- advice --- */

static void a_rejected_write_gets_advice_that_fits_the_policy(void **state)
{
    static const char *const advice[] = {[EVICT_NONE] = "choose a maxmemory-policy",
                                         [EVICT_LRU] = "the rest is locked",
                                         [EVICT_LFU] = "the rest is locked",
                                         [EVICT_TTL] = "volatile-ttl evicts only"};
    for (size_t policy = 0; policy < sizeof advice / sizeof advice[0]; policy++, cache_close(state)) {
        cache_open((enum evict_policy)policy);
        assert_int_equal(RUN(SET, key("large"), .value = ZEROS(LIMIT)), -ENOSPC);
        assert_non_null(strstr(cache.reply.text, policy == EVICT_NONE ? advice[policy] : "would displace too much"));

        DO(MKDIR, key("kept"));
        assert_int_equal(SETTING(key("kept"), XATTR_EVICT, "never"), 0);
        for (int i = 0; RUN(SET, key("kept/%d", i), .value = ZEROS(VALUE)) == 0; i++)
            assert_true(i < 2 * CAPACITY);
        assert_non_null(strstr(cache.reply.text, advice[policy]));
    }
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        cmocka_unit_test(refill_of_a_cleared_cache_advances_the_lru_clock),
        cmocka_unit_test(cache_that_has_turned_over_to_small_files_is_recognized_as_cleared),
        cmocka_unit_test(temporary_files_do_not_erase_the_lru_order),
        cmocka_unit_test(every_kind_of_write_evicts_what_it_needs_and_no_more),
        cmocka_unit_test(a_store_with_free_memory_accepts_a_large_batch_of_small_keys),
        cmocka_unit_test(a_write_that_fails_or_needs_nothing_evicts_nothing),
        cmocka_unit_test(a_snapshot_causes_no_eviction),
        cmocka_unit_test(a_file_that_cannot_fit_is_rejected_before_half_of_the_cache_is_gone),
        cmocka_unit_test(a_unit_that_cannot_fit_is_rejected_likewise),
        cmocka_unit_test(a_file_that_became_large_before_the_store_filled_can_grow),
        cmocka_unit_test(protected_copies_count_their_shared_memory_once),
        cmocka_unit_test(an_mset_never_evicts_its_own_keys),
        cmocka_unit_test(a_store_above_its_limit_shrinks_in_steps_and_accepts_every_write),
        cmocka_unit_test(a_locked_file_is_not_evicted_under_any_policy),
        cmocka_unit_test(a_write_never_evicts_its_own_file),
        cmocka_unit_test(directories_of_evicted_keys_do_not_pile_up),
        cmocka_unit_test(without_a_policy_only_implicit_directories_are_reclaimed_and_only_when_full),
        cmocka_unit_test(directories_that_programs_rely_on_are_not_evicted),
        cmocka_unit_test(symlinks_and_unused_directories_cannot_fill_a_cache),
        cmocka_unit_test(an_open_file_outlives_the_session_that_removes_it),
        cmocka_unit_test(an_open_file_that_keeps_a_name_is_not_held),
        cmocka_unit_test(shrinking_stops_at_the_limit),
        cmocka_unit_test(shrinking_without_a_policy_removes_nothing),
        cmocka_unit_test(shrinking_removes_expired_files_before_any_victim),
        cmocka_unit_test(shrinking_ends_if_all_files_are_protected),
        cmocka_unit_test(a_victim_that_stays_open_counts_as_used_again_after_two_seconds),
        cmocka_unit_test(a_rejected_write_gets_advice_that_fits_the_policy),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
