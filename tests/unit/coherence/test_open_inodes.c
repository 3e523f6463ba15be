/* Tests how the store handles the mounts' reports of open inodes. tests/mount/shared/open_inodes.bats covers real
 * mounts.
 */
#include "kvcore/rpc/message.h"
#include "kvcore/store/session/exec_session.h"
#include "kvcore/store/session/role_change.h"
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
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
