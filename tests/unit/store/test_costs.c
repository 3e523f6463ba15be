/* Tests that large requests do a bounded amount of work, and that the shortcuts for them change no result. Work is
 * counted in steps; tests/bench/costs.py measures the time. */
#include "kvcore/containers/dir.h"
#include "kvcore/containers/key.h"
#include "kvcore/store/exec/exec.h"
#include "kvcore/store/session/cleanup.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/watches.h"
#include "kvcore/tree/dir_policy.h"
#include "tests/support/progress.h"
#include "tests/support/rng.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stddef.h>
#include <stdlib.h>

#include <cmocka.h>

#include "tests/support/cache_fixture.h"
#include "tests/support/deferred_next.h"

enum { DEPTH = 4096, MOUNTS = 100, KEYS = 3 * CLEANUP_SLICE, LEASE_MS = 10000 };

static struct {
    struct coherence coherence;
    struct watches watches;
    struct session sessions[MOUNTS];
    char names[KEYS][16];
    struct kv_ref refs[KEYS];
    struct bytes values[KEYS];
    unsigned cleanup_calls;
} f;

static void on_cleanup(void *user) { (*(unsigned *)user)++; }

static int setup(void **state)
{
    (void)state;
    cache_open(EVICT_NONE);
    cache.store.options.memory_bytes_max = UINT64_MAX / 2;
    assert_int_equal(coherence_init(&f.coherence, LEASE_MS, 7, &cache.clock), 0);
    assert_int_equal(watches_open(&f.watches, &cache.store, 64 << 20, 5), 0);
    cache.store.coherence = &f.coherence;
    f.cleanup_calls = 0;
    cleanup_set_callback(&cache.store, on_cleanup, &f.cleanup_calls);
    for (size_t i = 0; i < MOUNTS; i++)
        store_session_begin(&cache.store, &f.sessions[i]);
    for (size_t i = 0; i < KEYS; i++) {
        snprintf(f.names[i], sizeof f.names[i], "dir/%zu", i);
        f.refs[i] = kv_ref_key(bytes_of(f.names[i]));
    }
    return 0;
}

static int teardown(void **state)
{
    for (size_t i = 0; i < MOUNTS; i++)
        store_session_end(&cache.store, &f.sessions[i]);
    cache_close(state);
    coherence_close(&f.coherence);
    watches_close(&f.watches);
    return 0;
}

static struct store_outcome run_as(struct session *session, struct kv_request request)
{
    struct store_outcome outcome = store_execute(&cache.store, session, &request, &cache.reply);
    assert_true(outcome.yields || cache.reply.error == 0);
    return outcome;
}

static struct store_outcome mset(size_t count)
{
    return run_as(&cache.session,
                  (struct kv_request){.op = KV_OP_MSET, .inodes = f.refs, .values = f.values, .inode_count = count});
}

static uint64_t id_of(struct kv_ref ref)
{
    DO(STAT, ref);
    return cache.reply.attr.id;
}

static struct kv_ref deep_key(size_t depth)
{
    static char text[2 * DEPTH];
    for (size_t i = 0; i < 2 * depth; i++)
        text[i] = i % 2 ? '/' : 'd';
    return kv_ref_key(bytes_make(text, 2 * depth - 1));
}

static struct deferred *watch(struct session *session, const struct kv_ref *keys, size_t count, uint64_t since)
{
    return run_as(
               session,
               (struct kv_request){
                   .op = KV_OP_WATCH, .options = KV_OPT_SINCE, .offset = since, .inodes = keys, .inode_count = count})
        .deferred;
}

#define TEST(name) static void name(void **)

/* --- deep keys --- */

TEST(creating_and_removing_a_deep_key_takes_a_few_steps_for_each_level)
{
    const struct kv_ref other = key("other");
    assert_int_equal(SETTING(key("%s", ""), XATTR_DEFAULT_TTL, "1h"), 0);
    assert_non_null(watch(&f.sessions[0], &other, 1, cache.store.state.index));
    DO(SET, deep_key(DEPTH));
    DO(EXPIRE, key("d"), .ttl_ms = 0);
    advance_ms(1);
    assert_int_equal(cache.store.state.tree->inode_count, 1);
    assert_in_range(cache.store.state.tree->path->steps, DEPTH, 10 * DEPTH);
    assert_in_range(f.watches.steps, DEPTH, 3 * DEPTH);
}

static struct kv_ref random_key(struct rng *rng)
{
    static const char *const names[] = {"a", "b", "a-"};
    struct kv_ref ref = key("%s", names[rng_below(rng, 3)]);
    for (uint64_t depth = rng_below(rng, 4); depth > 0; depth--)
        strcat(strcat((char *)(uintptr_t)ref.name.data, "/"), names[rng_below(rng, 3)]);
    return kv_ref_key(bytes_of(ref.name.data));
}

static void assert_cached_path(const struct inode *dir)
{
    static char text[KEY_BYTES_MAX];
    const struct dir_path *path = dir_path_of(cache.store.state.tree, dir);
    const struct inode *setting = dir, *child = NULL;
    for (; setting && !dir_policy_has_setting(setting);
         setting = inode_dir_dentry(child) ? inode_dir_dentry(child)->dir : NULL)
        child = setting;
    assert_ptr_equal(path->setting_dir, setting);
    assert_ptr_equal(path->setting_child, setting ? child : NULL);
    int len = tree_key_of(dir, text);
    assert_int_equal(path->top->id == ROOT_ID, len >= 0);
    if (len >= 0) {
        assert_int_equal(path->len, len + (len > 0));
        assert_memory_equal(path->key, text, (size_t)len);
    }
}

TEST(the_cached_path_equals_a_walk_to_the_root)
{
    static const enum kv_op ops[] = {KV_OP_MKDIR, KV_OP_MKDIR,    KV_OP_RENAME,      KV_OP_RENAME, KV_OP_RMDIR,
                                     KV_OP_RMDIR, KV_OP_SETXATTR, KV_OP_REMOVEXATTR, KV_OP_EXPIRE};
    struct rng rng = rng_start(__func__);
    const struct tree *tree = cache.store.state.tree;
    for (int step = 0; step < 4000; step++) {
        struct kv_request request = {.op = ops[rng_below(&rng, 9)],
                                     .inode = random_key(&rng),
                                     .target = random_key(&rng),
                                     .name = bytes_of(XATTR_EVICT),
                                     .value = bytes_of("unit")};
        if (step % 2)
            request.options = request.op == KV_OP_MKDIR    ? KV_OPT_PARENTS
                              : request.op == KV_OP_RENAME ? KV_OPT_EXCHANGE
                                                           : 0;
        cache_run(&request);
        store_reap(&cache.store, 1);
        if (tree->path->dir)
            assert_cached_path(tree->path->dir);
        for (int i = 0; i < 3; i++)
            if (RUN(STAT, random_key(&rng)) == 0)
                assert_cached_path(tree_find(tree, cache.reply.attr.id));
    }
}

/* --- many keys --- */

static bool is_above(struct bytes upper, struct bytes lower)
{
    return upper.len < lower.len && lower.data[upper.len] == '/' && memcmp(upper.data, lower.data, upper.len) == 0;
}

TEST(mset_is_rejected_exactly_if_one_key_is_below_another)
{
    struct rng rng = rng_start(__func__);
    for (int step = 0; step < 1000; step++) {
        struct kv_ref refs[6];
        bool is_nested = false;
        for (size_t i = 0; i < 6; i++) {
            refs[i] = random_key(&rng);
            for (size_t j = 0; j < i; j++)
                is_nested |= is_above(refs[i].name, refs[j].name) || is_above(refs[j].name, refs[i].name);
        }
        assert_int_equal(RUN(MSET, {0}, .inodes = refs, .values = f.values, .inode_count = 6), is_nested ? -EISDIR : 0);
        assert_int_equal(cache.store.state.tree->inode_count == 1, is_nested);
        for (size_t i = 0; i < 3; i++)
            RUN(EXPIRE, key("%s", (const char *[]){"a", "b", "a-"}[i]), .ttl_ms = 0);
        advance_ms(1);
    }
}

TEST(keys_with_one_parent_still_follow_and_lose_symlinks)
{
    DO(SET, key("dir/sub/file"), .value = bytes_of("v"));
    DO(SYMLINK, key("dir/sub/alias"), .value = bytes_of("file"));
    DO(SYMLINK, key("dir/here"), .value = bytes_of("."));
    const struct kv_ref read[] = {key("dir/sub/none"), key("dir/sub/file"), key("dir/sub/alias")};
    DO(MGET, {0}, .inodes = read, .inode_count = 3);
    assert_true(!cache.reply.entries[0].present && bytes_equal(cache.reply.entries[2].name, bytes_of("v")));
    DO(SET, key("dir/kept"));
    const struct kv_ref removed[] = {key("dir/here/none"), key("dir/here/here"), key("dir/here/kept")};
    DO(DEL, {0}, .inodes = removed, .inode_count = 3);
    assert_true(cache.reply.uint == 1 && exists(key("dir/kept")));
}

/* Returns how often the request reports liveness. */
static size_t count_reports(struct kv_request request)
{
    progress_begin();
    run_as(&cache.session, request);
    return progress_end() * LIVENESS_ITEM_BYTES / LIVENESS_STEP_BYTES;
}

TEST(keys_with_different_deep_parents_walk_each_directory_once_and_report_liveness)
{
    static char other[2 * DEPTH];
    const struct kv_ref first = deep_key(DEPTH);
    memcpy(other, first.name.data, first.name.len);
    other[0] = 'e';
    for (size_t i = 0; i < 1000; i++)
        f.refs[i] = i % 2 ? first : kv_ref_key(bytes_of(other));
    mset(2);
    uint64_t misses = cache.store.walk_cache.misses;
    assert_true(count_reports((struct kv_request){.op = KV_OP_EXISTS, .inodes = f.refs, .inode_count = 1000}) >= 7);
    assert_int_equal(cache.reply.uint, 1000);
    assert_in_range(cache.store.walk_cache.misses - misses, 1, 1000);
}

/* The last key rejects the request, so only the checks of the keys can report liveness. */
TEST(checking_an_mset_below_a_missing_directory_reports_liveness)
{
    DO(MKDIR, key("other"));
    f.refs[KEYS - 1] = kv_ref_key(bytes_of("other"));
    struct kv_request request = {.op = KV_OP_MSET, .inodes = f.refs, .values = f.values, .inode_count = KEYS};
    progress_begin();
    store_execute(&cache.store, &cache.session, &request, &cache.reply);
    assert_true(progress_end() >= KEYS);
    assert_int_equal(cache.reply.error, -EISDIR);
}

TEST(the_targets_of_a_chain_of_symlinks_are_walked_once)
{
    char target[256] = "";
    for (size_t at = 0; at < 200; at += 2)
        memcpy(target + at, "./", 2);
    DO(SET, key("link3"));
    for (int i = 0; i < 3; i++) {
        snprintf(target + 200, 50, "link%d", i + 1);
        DO(SYMLINK, key("link%d", i), .value = bytes_of(target));
    }
    for (size_t i = 0; i < 1000; i++)
        f.refs[i] = kv_ref_key(bytes_of("link0"));
    DO(MGET, {0}, .inodes = f.refs, .inode_count = 1000);
    assert_true(cache.reply.entries[999].present);
    assert_int_equal(cache.store.walk_cache.misses, 3);
}

/* Returns a path of up to 6 components, drawn from the first `kinds` entries of `names`. Only the first 3 are valid
 * names. */
static struct bytes random_path(struct rng *rng, uint64_t kinds, char text[512])
{
    static const char *const names[] = {"a", "bbbbbbbbbbbbbbbbbbbbbbbbbbbbbbbb", "ccccccccccccccccccc", "..", ".", ""};
    strcpy(text, names[rng_below(rng, kinds)]);
    for (uint64_t depth = rng_below(rng, 6); depth > 0; depth--)
        strcat(strcat(text, "/"), names[rng_below(rng, kinds)]);
    return bytes_of(text);
}

TEST(a_cached_walk_equals_a_plain_walk)
{
    static char keys[40][512], text[512], target[512];
    static struct lookup_result plain, cached;
    struct rng rng = rng_start(__func__);
    const struct tree *tree = cache.store.state.tree;
    for (int step = 0; step < 500; step++) {
        RUN(MKDIR, kv_ref_key(random_path(&rng, 3, text)), .options = KV_OPT_PARENTS);
        for (int i = 0; i < 3; i++)
            RUN(SYMLINK, kv_ref_key(random_path(&rng, 3, text)), .value = random_path(&rng, 6, target));
        RUN(EXPIRE, kv_ref_key(random_path(&rng, 3, text)), .ttl_ms = 0);
        advance_ms(1);
        walk_cache_reset(&cache.store.walk_cache, NULL, 0);
        for (size_t i = 0; i < 40; i++) {
            struct bytes path = random_path(&rng, 3, keys[i]);
            int rc = tree_walk(tree, path, i % 2, 0, &plain);
            assert_int_equal(tree_walk_cached(tree, &cache.store.walk_cache, path, i % 2, &cached), rc);
            assert_true(rc < 0 || (plain.inode == cached.inode && plain.dir == cached.dir &&
                                   bytes_equal(plain.name, cached.name) && bytes_equal(plain.rest, cached.rest)));
        }
    }
}

TEST(a_long_key_is_checked_at_every_position)
{
    static const char *const invalid[] = {"//", "/./", "/../"};
    char text[600] = "";
    const struct bytes whole = bytes_make(text, 401);
    for (size_t at = 1; at < 397; at++)
        for (size_t i = 0; i < 3; i++) {
            memcpy(text, deep_key(201).name.data, whole.len);
            memcpy(text + at, invalid[i], strlen(invalid[i]));
            assert_int_equal(key_check(whole, NULL), -EINVAL);
        }
    for (size_t at = 0; at <= 146; at += 2) {
        memcpy(text, deep_key(300).name.data, 599);
        memset(text + at, 'x', NAME_BYTES_MAX);
        assert_int_equal(key_check(whole, NULL), 0);
        text[at + NAME_BYTES_MAX] = 'x';
        assert_int_equal(key_check(bytes_make(text, at + NAME_BYTES_MAX + 1), NULL), -ENAMETOOLONG);
    }
}

/* --- hard links --- */

static void link_all(void)
{
    DO(SET, key("file"));
    DO(MKDIR, key("dir"));
    for (size_t i = 0; i < KEYS; i++)
        DO(LINK, key("file"), .target = f.refs[i]);
}

TEST(removing_a_link_reads_no_other_link_than_its_neighbors)
{
    link_all();
    struct inode_ext *ext = inode_ext(tree_find(cache.store.state.tree, id_of(key("file"))));
    struct inode_link *rest = ext->links->next;
    ext->links->next = NULL; /* a search from the head of the list would fail */
    DO(DEL, {0}, .inodes = f.refs, .inode_count = KEYS - 3);
    ext->links->next = rest;
    assert_int_equal(ext->nlink, 4);
}

TEST(a_file_with_many_links_is_not_reallocated_on_every_resize)
{
    link_all();
    DO(SET, key("file"), .value = ZEROS(100));
    uint64_t id = id_of(key("file"));
    const struct inode *inode = tree_find(cache.store.state.tree, id);
    for (size_t length = 0; length < 1000; length += 51) {
        DO(SET, key("file"), .value = ZEROS(length));
        assert_ptr_equal(tree_find(cache.store.state.tree, id), inode);
    }
}

TEST(names_of_an_expired_file_are_removed_in_slices_but_reusable_immediately)
{
    link_all();
    const struct dir *dir = inode_dir(tree_find(cache.store.state.tree, id_of(key("dir"))));
    DO(EXPIRE, key("file"), .ttl_ms = 0);
    assert_int_equal(dir_count(dir), KEYS - EXPIRED_NAMES_MAX);
    assert_int_equal(RUN(GET, f.refs[0]), -ENOENT);
    DO(SET, f.refs[0]);
    store_expire(&cache.store, 100);
    assert_int_equal(dir_count(dir), KEYS - 2 * EXPIRED_NAMES_MAX);
    advance_ms(1);
    assert_true(dir_count(dir) == 1 && cache.store.stats.expired == 1);
}

/* --- watchers --- */

TEST(watchers_of_other_keys_cost_a_write_or_a_rename_only_lookups)
{
    for (size_t i = 0; i < KEYS / WATCH_PREFIXES_MAX; i++)
        watch(&f.sessions[0], &f.refs[i * WATCH_PREFIXES_MAX], WATCH_PREFIXES_MAX, 0);
    DO(SET, key("dir/other/file"));
    DO(RENAME, key("dir/other"), .target = key("dir/moved"));
    assert_null(deferred_queue_next(&cache.store.deferred));
    assert_in_range(f.watches.steps, 1, 30);
    DO(RENAME, key("dir"), .target = key("new"));
    assert_int_equal(f.watches.count, 0);
}

TEST(long_replies_to_watchers_are_queued_behind_short_ones)
{
    const struct kv_ref dir = key("dir"), other = key("other");
    struct deferred *woken = watch(&f.sessions[0], &dir, 1, 0), *small = watch(&f.sessions[1], &other, 1, 0);
    mset(KEYS);
    f.sessions[2].may_yield = true;
    struct deferred *late = watch(&f.sessions[2], &dir, 1, 0);
    DO(SET, other);
    for (size_t i = 0; i < 3; i++) {
        struct deferred *next = deferred_queue_next(&cache.store.deferred);
        assert_ptr_equal(next, ((struct deferred *[]){small, woken, late})[i]);
        deferred_build_reply(next, &cache.reply);
        assert_int_equal(cache.reply.count > KEYS, i > 0);
        deferred_free(next);
    }
}

/* --- leases --- */

/* Acknowledges all recalls of the mount. Returns the number of replies released. */
static unsigned acknowledge(struct session *mount)
{
    unsigned count = 0;
    for (struct buf messages; coherence_next_output(&f.coherence, &messages);)
        buf_close(&messages);
    assert_int_equal(
        coherence_acknowledge(&f.coherence, &mount->lease_client, mount->lease_client.holder.recall_seq - 1), 0);
    for (struct wait *wait; (wait = waits_next_ready(&f.coherence.waits)); count++)
        wait_free(wait);
    return count;
}

TEST(a_large_mset_recalls_a_whole_directory_and_later_writes_there_wait)
{
    const struct kv_ref last = f.refs[KEYS - 1];
    DO(MKDIR, key("dir"));
    uint64_t dir = cache.reply.attr.id;
    struct bytes name = bytes_of(last.name.data + strlen("dir/"));
    for (size_t i = 0; i < MOUNTS; i++) {
        assert_int_equal(coherence_join(&f.coherence, &f.sessions[i].lease_client), 0);
        const struct kv_request stat = {.op = KV_OP_STAT, .inode = i ? kv_ref_id(dir) : kv_ref_name(dir, name)};
        store_execute(&cache.store, &f.sessions[i], &stat, &cache.reply);
    }
    assert_non_null(mset(KEYS).recalls);
    assert_in_range(f.coherence.leases.steps, MOUNTS, 3 * REFS_MAX);
    assert_false(leases_has_entry(&f.coherence.leases, &f.sessions[0].lease_client.holder, dir, name));
    for (size_t i = 0; i < MOUNTS - 1; i++)
        assert_int_equal(acknowledge(&f.sessions[i]), 0);
    assert_non_null(run_as(&cache.session, (struct kv_request){.op = KV_OP_SET, .inode = last}).recalls);
    assert_int_equal(acknowledge(&f.sessions[MOUNTS - 1]), 2);
    assert_int_equal(f.coherence.leases.pending_entries, 0);
}

/* --- the end of a session --- */

static void lock_all(struct session *session)
{
    mset(KEYS);
    for (size_t i = 0; i < KEYS; i++)
        run_as(session, (struct kv_request){.op = KV_OP_LOCK, .inode = f.refs[i]});
}

TEST(locks_leases_and_inodes_of_a_session_are_released_in_slices)
{
    struct session *session = &f.sessions[0];
    lock_all(session);
    assert_int_equal(coherence_join(&f.coherence, &session->lease_client), 0);
    for (size_t i = 0; i < KEYS; i++) {
        run_as(session, (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(id_of(f.refs[i]))});
        run_as(session, (struct kv_request){.op = KV_OP_TMPFILE, .inode = key("dir")});
    }
    store_session_end(&cache.store, session);
    store_session_begin(&cache.store, session);
    assert_true(f.cleanup_calls > 0);
    DO(GETLOCK, f.refs[KEYS - 1]);
    assert_true(cache.reply.count > 0);
    assert_null(run_as(&cache.session, (struct kv_request){.op = KV_OP_SET, .inode = f.refs[0]}).recalls);
    for (size_t left = KEYS; left > 0; left -= CLEANUP_SLICE) {
        assert_int_equal(cache.store.locks.held, left - CLEANUP_SLICE);
        assert_int_equal(f.coherence.leases.count, left - CLEANUP_SLICE);
        assert_int_equal(cache.store.holder_counts.count, left);
        assert_int_equal(store_run_cleanup(&cache.store), left > CLEANUP_SLICE);
    }
    assert_int_equal(cache.store.state.tree->inode_count, KEYS + 2);
}

TEST(a_session_whose_locks_expire_in_slices_can_reclaim_all_of_them)
{
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    struct resumable_session *resumable = run_as(&f.sessions[0], hello).session;
    lock_all(&resumable->session);
    store_session_disconnect(&cache.store, &resumable->session);
    cache.now_ms += 2 * LEASE_MS;
    assert_ptr_equal(store_next_session_to_close(&cache.store), &resumable->session);
    assert_true(store_run_cleanup(&cache.store));
    assert_int_equal(cache.store.locks.held, CLEANUP_SLICE);
    hello.session = resumable->key;
    run_as(&f.sessions[1], hello);
    assert_false(store_run_cleanup(&cache.store));
    for (size_t i = 0; i < KEYS; i++)
        run_as(&resumable->session,
               (struct kv_request){.op = KV_OP_LOCK, .options = KV_OPT_RECLAIM, .inode = f.refs[i]});
    assert_int_equal(cache.store.locks.held, KEYS);
}

static struct kv_request range_lock(uint64_t offset, uint64_t length)
{
    return (struct kv_request){.op = KV_OP_LOCK,
                               .options = KV_OPT_KIND | KV_OPT_OFFSET | KV_OPT_LENGTH,
                               .inode = kv_ref_key(bytes_of("file")),
                               .name = bytes_of("posix"),
                               .offset = offset,
                               .length = length};
}

static void lock_ranges(struct session *session)
{
    DO(SET, key("file"));
    for (size_t i = 0; i < KEYS; i++)
        run_as(session, range_lock(2 * i, 1));
}

/* Returns the session after the first slice of its expiry. */
static struct session *expire_with_ranges(void)
{
    struct kv_request hello = {.op = KV_OP_HELLO, .options = KV_OPT_SESSION};
    struct session *session = &run_as(&f.sessions[0], hello).session->session;
    lock_ranges(session);
    store_session_disconnect(&cache.store, session);
    cache.now_ms += 2 * LEASE_MS;
    assert_ptr_equal(store_next_session_to_close(&cache.store), session);
    assert_int_equal(cache.store.locks.held, KEYS - CLEANUP_SLICE);
    return session;
}

TEST(the_locks_on_one_file_expire_in_slices)
{
    const struct session *session = expire_with_ranges();
    assert_true(store_run_cleanup(&cache.store));
    assert_false(store_run_cleanup(&cache.store));
    assert_int_equal(session->expired_locker.count, KEYS);
}

TEST(a_grant_between_slices_of_an_expiry_leaves_no_lock_on_the_file_to_reclaim)
{
    const struct session *session = expire_with_ranges();
    run_as(&cache.session, range_lock(0, 1));
    assert_true(store_run_cleanup(&cache.store));
    assert_false(store_run_cleanup(&cache.store));
    assert_int_equal(session->locker.count + session->expired_locker.count, 0);
}

TEST(a_lock_that_merges_many_ranges_reports_liveness)
{
    lock_ranges(&cache.session);
    assert_true(count_reports(range_lock(0, 0)) >= KEYS / (LIVENESS_STEP_BYTES / LIVENESS_ITEM_BYTES));
    assert_int_equal(cache.store.locks.held, 1);
}

TEST(one_unlock_of_many_ranges_yields)
{
    struct kv_request request = range_lock(0, 0);
    lock_ranges(&cache.session);
    request.op = KV_OP_UNLOCK;
    request.options = KV_OPT_KIND;
    cache.session.may_yield = true;
    for (size_t left = KEYS; left > 0; left -= CLEANUP_SLICE) {
        assert_int_equal(cache.store.locks.held, left);
        assert_int_equal(run_as(&cache.session, request).yields, left > CLEANUP_SLICE);
    }
    assert_int_equal(cache.store.locks.held, 0);
}

/* --- eviction and expiry --- */

TEST(a_large_write_evicts_in_slices_and_reserves_the_freed_memory)
{
    evict_init(&cache.store.evict, EVICT_LRU);
    mset(KEYS);
    uint64_t limit = cache.store.options.memory_bytes_max = store_used(&cache.store);
    const struct kv_request large = {
        .op = KV_OP_SET, .inode = kv_ref_key(bytes_of("large")), .value = ZEROS(limit / 4 * 3)};
    assert_true(large.value.len < sizeof cache.zeros);
    f.sessions[0].may_yield = true;
    unsigned slices = 1;
    for (uint64_t evicted = 0; run_as(&f.sessions[0], large).yields; slices++) {
        assert_in_range(cache.store.stats.evicted - evicted, 0, KEYS * 2 / 3);
        uint64_t used = store_used(&cache.store);
        fill(50);
        assert_true(store_used(&cache.store) <= used + limit / 64);
        evicted = cache.store.stats.evicted;
        assert_true(slices < 1000);
    }
    assert_true(slices > 1 && exists(large.inode) && cache.store.eviction.reserved_bytes == 0);
    assert_true(store_used(&cache.store) <= limit + limit / 64);
}

TEST(a_large_write_that_finds_no_victim_stops_yielding)
{
    evict_init(&cache.store.evict, EVICT_LRU);
    lock_all(&f.sessions[1]);
    cache.store.options.memory_bytes_max = store_used(&cache.store);
    const struct kv_request large = {.op = KV_OP_SET, .inode = key("large"), .value = ZEROS(VALUE)};
    cache.session.may_yield = true;
    for (int slices = 0; store_execute(&cache.store, &cache.session, &large, &cache.reply).yields; slices++)
        assert_true(slices < 1000);
    assert_int_equal(cache.reply.error, -ENOSPC);
}

TEST(a_listing_does_not_scan_the_expired_directories_for_each_entry)
{
    for (size_t i = 0; i < 1000; i++) {
        DO(MKDIR, key("listed/%zu/sub", i), .options = KV_OPT_PARENTS);
        DO(EXPIRE, key("listed/%zu/sub", i), .ttl_ms = 1);
    }
    cache.now_ms += 2;
    DO(LS, key("listed"), .options = KV_OPT_LONG);
    for (size_t i = 0; i < 1000; i++)
        assert_int_equal(cache.reply.entries[i].attr.nlink, 2);
    assert_true(cache.store.nlink_steps > 0);
}

int main(void)
{
#define ENTRY(name) cmocka_unit_test_setup_teardown(name, setup, teardown)
    const struct CMUnitTest tests[] = {
        ENTRY(creating_and_removing_a_deep_key_takes_a_few_steps_for_each_level),
        ENTRY(the_cached_path_equals_a_walk_to_the_root),
        ENTRY(mset_is_rejected_exactly_if_one_key_is_below_another),
        ENTRY(keys_with_one_parent_still_follow_and_lose_symlinks),
        ENTRY(keys_with_different_deep_parents_walk_each_directory_once_and_report_liveness),
        ENTRY(checking_an_mset_below_a_missing_directory_reports_liveness),
        ENTRY(the_targets_of_a_chain_of_symlinks_are_walked_once),
        ENTRY(a_cached_walk_equals_a_plain_walk),
        ENTRY(a_long_key_is_checked_at_every_position),
        ENTRY(removing_a_link_reads_no_other_link_than_its_neighbors),
        ENTRY(a_file_with_many_links_is_not_reallocated_on_every_resize),
        ENTRY(names_of_an_expired_file_are_removed_in_slices_but_reusable_immediately),
        ENTRY(watchers_of_other_keys_cost_a_write_or_a_rename_only_lookups),
        ENTRY(long_replies_to_watchers_are_queued_behind_short_ones),
        ENTRY(a_large_mset_recalls_a_whole_directory_and_later_writes_there_wait),
        ENTRY(locks_leases_and_inodes_of_a_session_are_released_in_slices),
        ENTRY(a_session_whose_locks_expire_in_slices_can_reclaim_all_of_them),
        ENTRY(the_locks_on_one_file_expire_in_slices),
        ENTRY(a_grant_between_slices_of_an_expiry_leaves_no_lock_on_the_file_to_reclaim),
        ENTRY(a_lock_that_merges_many_ranges_reports_liveness),
        ENTRY(one_unlock_of_many_ranges_yields),
        ENTRY(a_large_write_evicts_in_slices_and_reserves_the_freed_memory),
        ENTRY(a_large_write_that_finds_no_victim_stops_yielding),
        ENTRY(a_listing_does_not_scan_the_expired_directories_for_each_entry),
    };
    return cmocka_run_group_tests_name("costs", tests, NULL, NULL);
}
