/* Tests how the store handles the mounts' reports of open inodes. tests/mount/shared/open_inodes.bats covers real
 * mounts.
 */
#include "kvcore/rpc/message.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/role_change.h"
#include "kvcore/tree/dir_policy.h"
#include "tests/support/authz_fixture.h"

static struct authz_env env;
static uint64_t dir, file;

#define REPORT(session, ...)                                                                                           \
    report(session, (struct kv_ref[]){__VA_ARGS__}, sizeof((struct kv_ref[]){__VA_ARGS__}) / sizeof(struct kv_ref))

static int report(struct session *session, const struct kv_ref *refs, size_t count)
{
    return env_run(&env, session, (struct kv_request){.op = KV_OP_INUSE, .inodes = refs, .inode_count = count});
}

static bool has(uint64_t id) { return open_inodes_has(&env.store, id); }

static uint64_t put(const char *key)
{
    const struct kv_request set = {.op = KV_OP_SET, .inode = key_ref(key), .value = bytes_of("v")};
    assert_int_equal(env_run(&env, env.root, set), 0);
    return env_id(&env, key);
}

/* Returns whether the session was sent exactly one query since the last call. Any other message fails the test. */
static bool was_queried(const struct session *session)
{
    struct buf sent = {0};
    struct message message;
    env_deliver(&env, session, &sent);
    if (!sent.len)
        return false;
    struct frame_scan scan = {0};
    struct decoder *decoder = decoder_new();
    assert_int_equal(frame_scan(&scan, sent.data, sent.len), 1);
    assert_int_equal(scan.at, sent.len);
    assert_int_equal(message_decode(decoder, buf_bytes(&sent), &message), 0);
    assert_true(message.is_open_inodes_query && !message_has_request(&message));
    decoder_free(decoder);
    buf_close(&sent);
    return true;
}

static int setup(void **state)
{
    (void)state;
    env_open(&env);
    env_set_users(&env, "al read=ro write=rw");
    file = put("rw/f");
    dir = env_id(&env, "rw");
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    env_close(&env);
    return 0;
}

static void a_report_replaces_only_its_own_sessions_previous_one(void **state)
{
    struct session *a = env_mount(&env, NULL, 0), *b = env_mount(&env, NULL, 0);
    (void)state;
    assert_int_equal(REPORT(a, kv_ref_id(dir), kv_ref_id(file), kv_ref_id(file)), 0);
    assert_int_equal(REPORT(b, kv_ref_id(dir)), 0);
    assert_true(has(dir) && has(file));
    assert_int_equal(report(a, NULL, 0), 0);
    assert_true(has(dir) && !has(file));
    b->resumable->is_closing = true;
    store_session_disconnect(&env.store, b);
    assert_false(has(dir));
    assert_int_equal(env.store.open_inodes.mem.used, 0);
}

static void a_mount_that_has_never_reported_is_not_queried(void **state)
{
    struct session *old = env_mount(&env, NULL, 0), *new = env_mount(&env, NULL, 0);
    (void)state;
    assert_int_equal(report(new, NULL, 0), 0);
    open_inodes_query(&env.store);
    assert_false(was_queried(old));
}

static void among_many_mounts_only_the_active_ones_are_queried_often(void **state)
{
    struct session *idle = env_mount(&env, NULL, 0), *active = env_mount(&env, NULL, 0);
    uint64_t *mount_count = &env.store.coherence->client_count;
    (void)state;
    assert_int_equal(report(idle, NULL, 0), 0);
    assert_int_equal(report(active, NULL, 0), 0);
    *mount_count += 998;
    assert_int_equal(env_run(&env, idle, (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(file)}), 0);
    for (int64_t start_ms = env.now_ms + 100, ms = 0; ms <= 7000; ms += 100) {
        *mount_count += ms == 2000 ? 99000 : 0; /* the interval is at most 5 s */
        assert_int_equal(env_run(&env, idle, (struct kv_request){.op = KV_OP_KEEP}), 0);
        assert_int_equal(env_run(&env, idle, (struct kv_request){.op = KV_OP_PING}), 0);
        assert_int_equal(report(idle, NULL, 0), 0);
        assert_int_equal(env_run(&env, active, (struct kv_request){.op = KV_OP_STAT, .inode = kv_ref_id(file)}), 0);
        env.now_ms = start_ms + ms;
        open_inodes_query(&env.store);
        assert_true(idle->lease_client.has_output == (ms <= 2000 ? ms % 1000 == 0 : ms == 7000));
        assert_true(was_queried(active));
    }
    *mount_count -= 998 + 99000;
}

static void queries_are_rate_limited_and_an_idle_store_queries_only_if_it_may_evict_soon(void **state)
{
    struct session *mount = env_mount(&env, NULL, 0);
    (void)state;
    assert_int_equal(report(mount, NULL, 0), 0);
    for (int i = 0; i < 100; i++, env.now_ms++)
        open_inodes_query(&env.store);
    assert_true(was_queried(mount));
    open_inodes_query(&env.store);
    assert_true(was_queried(mount));

    env.now_ms += 2000;
    env.store.options.memory_bytes_max = 2 * store_used(&env.store);
    open_inodes_refresh(&env.store);
    assert_false(was_queried(mount));
    env.store.options.memory_bytes_max = store_used(&env.store);
    open_inodes_refresh(&env.store);
    assert_true(was_queried(mount));
    env.now_ms += 1999;
    open_inodes_refresh(&env.store);
    assert_false(was_queried(mount));

    evict_set_policy(&env.store.evict, EVICT_LRU);
    for (unsigned mib = 60; mib <= 70; mib += 10) {
        env.now_ms += 2000;
        env.store.options.memory_bytes_max = mib << 20;
        open_inodes_refresh(&env.store);
        assert_int_equal(was_queried(mount), mib == 60);
    }
}

static void a_write_beyond_half_of_a_limit_or_of_the_store_queries(void **state)
{
    static const char zeros[300 << 10];
    struct session *mount = env_mount(&env, NULL, 0);
    (void)state;
    put("cache/first");
    evict_set_policy(&env.store.evict, EVICT_LRU);
    const struct kv_request limit = {
        .op = KV_OP_SETXATTR, .inode = key_ref("cache"), .name = bytes_of("user.kv.limit"), .value = bytes_of("1mb")};
    assert_int_equal(env_run(&env, env.root, limit), 0);
    assert_int_equal(report(mount, NULL, 0), 0);
    const char *const keys[] = {"cache/a", "cache/b", "other/a", "other/b"};
    for (size_t i = 0; i < 4; i++, env.now_ms += 100) {
        const struct kv_request set = {
            .op = KV_OP_SET, .inode = key_ref(keys[i]), .value = bytes_make(zeros, sizeof zeros)};
        if (i == 3)
            env.store.options.memory_bytes_max = store_used(&env.store) * 3 / 2;
        assert_int_equal(env_run(&env, env.root, set), 0);
        assert_int_equal(was_queried(mount), i % 2);
        if (i == 1) {
            env.now_ms += 100;
            put("cache/small");
            assert_false(was_queried(mount));
        }
    }
}

static void a_user_protects_only_visible_directories_and_writable_files(void **state)
{
    uint64_t readable = put("ro/f"), hidden = put("hid/f"), unknown = hidden + 1000;
    struct session *mount = env_mount(&env, "al", 0);
    (void)state;
    assert_int_equal(REPORT(mount, kv_ref_id(file), kv_ref_id(readable), kv_ref_id(hidden), kv_ref_id(unknown),
                            key_ref("ro"), key_ref("hid")),
                     0);
    assert_true(has(file) && has(env_id(&env, "ro")));
    assert_false(has(readable) || has(hidden) || has(unknown) || has(env_id(&env, "hid")));
}

static void invalid_reports_protect_nothing(void **state)
{
    static struct kv_ref many[OPEN_INODES_MAX + 1];
    struct session *mount = env_mount(&env, NULL, 0);
    (void)state;
    assert_int_equal(REPORT(env.root, kv_ref_id(dir)), -EINVAL);
    for (size_t i = 0; i < OPEN_INODES_MAX + 1; i++)
        many[i] = kv_ref_id(dir);
    assert_int_equal(report(mount, many, OPEN_INODES_MAX + 1), -E2BIG);
    assert_int_equal(REPORT(mount, key_ref("rw/f"), key_ref("rw/f/below"), key_ref("missing"), key_ref("rw//deleted"),
                            kv_ref_name(dir, bytes_of("f")), kv_ref_id(0)),
                     0);
    assert_int_equal(env.store.open_inodes.total, 0);
}

static void after_a_failover_every_directory_is_in_use_until_all_mounts_have_reported(void **state)
{
    uint64_t keys[] = {env_mount(&env, NULL, 0)->resumable->key, env_mount(&env, NULL, 0)->resumable->key};
    (void)state;
    store_become_replica(&env.store, "");
    store_become_primary(&env.store);
    for (size_t i = 0; i < 2; i++) {
        struct session *mount = env_mount(&env, NULL, keys[i]);
        assert_true(has(dir) && !has(file));
        assert_int_equal(report(mount, NULL, 0), 0);
    }
    assert_false(has(dir));
}

static void a_mount_that_cannot_report_is_awaited_only_for_the_grace_period(void **state)
{
    uint64_t key = env_mount(&env, NULL, 0)->resumable->key;
    (void)state;
    store_become_replica(&env.store, "");
    store_become_primary(&env.store);
    struct session *mount = env_mount(&env, NULL, key);
    assert_true(has(dir));
    assert_int_equal(env_run(&env, mount, (struct kv_request){.op = KV_OP_CLAIM}), 0);
    assert_false(has(dir));
}

static void set_xattr(const char *key, const char *name, const char *value)
{
    const struct kv_request request = {
        .op = KV_OP_SETXATTR, .inode = key_ref(key), .name = bytes_of(name), .value = bytes_of(value)};
    assert_int_equal(env_run(&env, env.root, request), 0);
}

enum { CAPACITY = 200000, VALUE = 10000, LONG_TTL_MS = 1 << 30 };

static const enum evict_policy policies[] = {EVICT_LRU, EVICT_LFU, EVICT_TTL};

static void make_cache(enum evict_policy policy, bool has_limit)
{
    evict_set_policy(&env.store.evict, policy);
    if (has_limit)
        set_xattr("rw", XATTR_LIMIT, "200000");
    else
        env.store.options.memory_bytes_max = store_used(&env.store) + CAPACITY;
}

/* Writes one file into each of the directories rw/FROM/sub to rw/TO/sub, without the last. */
static void put_in_dirs(unsigned from, unsigned to, size_t value_bytes, int64_t ttl_ms)
{
    static const char value[VALUE];
    char key[32];
    for (unsigned i = from; i < to; i++) {
        snprintf(key, sizeof key, "rw/%u/sub/file", i);
        const struct kv_request set = {.op = KV_OP_SET,
                                       .inode = key_ref(key),
                                       .value = bytes_make(value, value_bytes),
                                       .options = KV_OPT_TTL,
                                       .ttl_ms = ttl_ms};
        assert_int_equal(env_run(&env, env.root, set), 0);
    }
}

static unsigned count_units(unsigned end)
{
    unsigned count = 0;
    char name[16];
    for (unsigned i = 0; i < end; i++) {
        snprintf(name, sizeof name, "%u", i);
        count += tree_lookup(tree_find(env.store.state.tree, dir), bytes_of(name)) != NULL;
    }
    return count;
}

/* One mount never reports again. Returns the other one, which has reconnected. */
static struct session *fail_over_beside_dead_mount(void)
{
    env_mount(&env, NULL, 0);
    uint64_t live_key = env_mount(&env, NULL, 0)->resumable->key;
    store_become_replica(&env.store, "");
    store_become_primary(&env.store);
    return env_mount(&env, NULL, live_key);
}

static void a_dead_mount_does_not_stop_the_eviction_of_units(void **state)
{
    for (size_t run = 0; run < 6; run++, teardown(state)) {
        setup(state);
        set_xattr("rw", XATTR_EVICT, "unit");
        make_cache(policies[run / 2], run % 2);
        put_in_dirs(0, 15, VALUE, LONG_TTL_MS);
        uint64_t used = env_id(&env, "rw/0/sub");
        env.now_ms += 10000; /* volatile-ttl evicts a unit last while it may still be written */
        assert_int_equal(REPORT(fail_over_beside_dead_mount(), kv_ref_id(used)), 0);
        put_in_dirs(15, 100, VALUE, LONG_TTL_MS);
        assert_true(has(dir) && env_id(&env, "rw/0/sub/file"));
        assert_in_range(count_units(15), 1, 7); /* LFU ranks old and new ones alike */
    }
}

static void a_dead_mount_does_not_protect_new_directories(void **state)
{
    for (size_t run = 0; run < 6; run++, teardown(state)) {
        setup(state);
        make_cache(policies[run / 2], run % 2);
        fail_over_beside_dead_mount();
        put_in_dirs(0, 3000, 1, LONG_TTL_MS);
        assert_true(has(dir));
    }
}

static void a_store_of_emptied_directories_accepts_writes_beside_a_dead_mount(void **state)
{
    (void)state;
    evict_set_policy(&env.store.evict, EVICT_TTL);
    put_in_dirs(0, 200, 1, 1);
    while (store_expire(&env.store, 100))
        env.now_ms++;
    env.store.options.memory_bytes_max = store_used(&env.store);
    fail_over_beside_dead_mount();
    put_in_dirs(200, 300, VALUE / 10, LONG_TTL_MS);
    assert_true(has(dir));
}

static void a_long_search_does_not_exceed_the_extra_eighth(void **state)
{
    (void)state;
    evict_set_policy(&env.store.evict, EVICT_LRU);
    put_in_dirs(0, 3000, 1, LONG_TTL_MS);
    for (unsigned i = 0; i < 3000; i++) {
        char key[32];
        snprintf(key, sizeof key, "rw/%u", i);
        set_xattr(key, XATTR_EVICT, "never");
    }
    uint64_t max = env.store.options.memory_bytes_max = store_used(&env.store) + CAPACITY;
    fail_over_beside_dead_mount();
    for (unsigned i = 3000; i < 3200; i++) {
        put_in_dirs(i, i + 1, VALUE, LONG_TTL_MS);
        assert_in_range(store_used(&env.store), 0, max + max / 8);
    }
}

static void a_directory_stays_in_use_if_the_new_primarys_clock_is_behind(void **state)
{
    (void)state;
    env.now_ms += 100000;
    put_in_dirs(0, 1, 1, LONG_TTL_MS);
    env.now_ms -= 100000;
    fail_over_beside_dead_mount();
    assert_true(has(env_id(&env, "rw/0/sub")));
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(among_many_mounts_only_the_active_ones_are_queried_often),
        TEST(a_report_replaces_only_its_own_sessions_previous_one),
        TEST(a_mount_that_has_never_reported_is_not_queried),
        TEST(queries_are_rate_limited_and_an_idle_store_queries_only_if_it_may_evict_soon),
        TEST(a_write_beyond_half_of_a_limit_or_of_the_store_queries),
        TEST(a_user_protects_only_visible_directories_and_writable_files),
        TEST(invalid_reports_protect_nothing),
        TEST(after_a_failover_every_directory_is_in_use_until_all_mounts_have_reported),
        TEST(a_mount_that_cannot_report_is_awaited_only_for_the_grace_period),
        cmocka_unit_test(a_dead_mount_does_not_stop_the_eviction_of_units),
        cmocka_unit_test(a_dead_mount_does_not_protect_new_directories),
        TEST(a_store_of_emptied_directories_accepts_writes_beside_a_dead_mount),
        TEST(a_long_search_does_not_exceed_the_extra_eighth),
        TEST(a_directory_stays_in_use_if_the_new_primarys_clock_is_behind),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
