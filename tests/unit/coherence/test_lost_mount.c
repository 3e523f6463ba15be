/* Tests the memory of a full cache while mounts reply to in-use queries late, or never. */
#include "kvcore/store/exec/allowance.h"
#include "kvcore/store/session/role_change.h"
#include "kvcore/tree/dir_policy.h"
#include "kvcore/tree/file_counts.h"
#include "tests/support/authz_fixture.h"

#include <sys/param.h>

enum { MAX_BYTES = 32 << 20, VALUE_BYTES = 16 << 10, FILES = MAX_BYTES / VALUE_BYTES };
enum { LARGE_BYTES = 15 << 20 }; /* more than the allowance for unlinked inodes */

static struct authz_env env;
static struct session *mount;
static unsigned waited_ms; /* by all calls of put */

/* Runs a set once, which takes one millisecond. Returns false if it has yielded. */
static bool try_set(struct session *session, const char *key, size_t bytes)
{
    static char value[MAX_BYTES];
    memset(value, 'v', bytes);
    session->may_yield = true;
    int rc = env_run(&env, session,
                     (struct kv_request){.op = KV_OP_SET, .inode = key_ref(key), .value = bytes_make(value, bytes)});
    assert_int_equal(rc, env.outcome.yields ? -EINPROGRESS : 0);
    return rc == 0;
}

/* Replies to all queries that were sent. The mount has only the inode `id` open, or none if that is 0. */
static void reply(struct session *session, uint64_t id)
{
    const struct kv_ref ref = {.kind = KV_REF_ID, .id = id};
    const struct kv_request keep = {
        .op = KV_OP_KEEP, .ticket = env.coherence.inuse_queries.last_sealed, .inodes = &ref, .inode_count = id != 0};
    assert_int_equal(env_run(&env, session, keep), 0);
    store_release_unused(&env.store);
}

/* Writes the files DIR/0 to DIR/COUNT-1, and checks the memory after each. */
static void put(const char *dir, unsigned count, size_t bytes)
{
    uint64_t allowed = MAX_BYTES + allowance_unlinked_bytes(MAX_BYTES, MAX_BYTES) + allowance_search_bytes(MAX_BYTES);
    for (unsigned i = 0; i < count; i++) {
        char key[64];
        snprintf(key, sizeof key, "%s/%u", dir, i);
        while (!try_set(env.root, key, bytes))
            assert_in_range(++waited_ms, 0, INUSE_SHORT_TIMEOUT_MS);
        assert_in_range(env.store.state.tree->mem.used, 0, allowed);
    }
}

static void remove_key(const char *key)
{
    assert_int_equal(env_run(&env, env.root, (struct kv_request){.op = KV_OP_UNLINK, .inode = key_ref(key)}), 0);
}

static bool exists(uint64_t id) { return tree_find(env.store.state.tree, id); }

static int setup(void **state)
{
    (void)state;
    env_open(&env);
    env.store.options.memory_bytes_max = MAX_BYTES;
    evict_set_policy(&env.store.evict, EVICT_LRU);
    mount = env_mount(&env, NULL, 0);
    waited_ms = 0;
    env.coherence.lease_ms = 3600000; /* no query times out */
    return 0;
}

static int teardown(void **state)
{
    (void)state;
    env_close(&env);
    return 0;
}

static void victims_stay_within_their_allowance(void **state)
{
    (void)state;
    put("files", 3 * FILES, VALUE_BYTES);
    assert_in_range(env.store.stats.evicted, 2 * FILES, 2 * FILES + FILES / 10);
}

static void temporary_files_do_not_empty_the_cache(void **state)
{
    (void)state;
    put("files", FILES, VALUE_BYTES);
    for (unsigned i = 0; i < 2 * FILES; i++) {
        put("temporary", 1, VALUE_BYTES);
        remove_key("temporary/0");
    }
    assert_in_range(env.store.stats.evicted, 0, FILES / 10);
}

static void a_removed_file_stays_until_its_memory_is_needed(void **state)
{
    (void)state;
    put("files", FILES, VALUE_BYTES);
    put("open", 1, VALUE_BYTES);
    uint64_t id = env_id(&env, "open/0");
    remove_key("open/0");
    coherence_send_inuse_queries(&env.coherence);
    env.now_ms += INUSE_SHORT_TIMEOUT_MS;
    put("few", FILES / 20, VALUE_BYTES);
    assert_true(exists(id));
    put("many", FILES / 2, VALUE_BYTES);
    assert_false(exists(id));
}

static void a_mount_has_time_to_reply_after_a_burst_of_removals(void **state)
{
    (void)state;
    put("files", FILES, VALUE_BYTES);
    reply(mount, 0);
    put("open", 1, VALUE_BYTES);
    uint64_t id = env_id(&env, "open/0");
    remove_key("open/0");
    for (int64_t start_ms = env.now_ms, i = 0; try_set(env.root, "temporary", VALUE_BYTES); i++) {
        assert_in_range(i, 0, FILES / 2);
        remove_key("temporary");
        env.now_ms = start_ms;
    }
    assert_true(exists(id));
}

static void victims_take_less_memory_after_a_failover(void **state)
{
    (void)state;
    env.store.options.memory_bytes_max = 1 << 30;
    assert_int_equal(store_unlinked_allowance(&env.store), 128 << 20);
    store_become_replica(&env.store, "");
    store_become_primary(&env.store);
    assert_int_equal(store_unlinked_allowance(&env.store), 32 << 20);
}

static void set_xattr(const char *key, const char *name, const char *value)
{
    const struct kv_request request = {
        .op = KV_OP_SETXATTR, .inode = key_ref(key), .name = bytes_of(name), .value = bytes_of(value)};
    assert_int_equal(env_run(&env, env.root, request), 0);
}

static void expired_files_beyond_the_allowance_await_the_reply(void **state)
{
    (void)state;
    put("files", 2, LARGE_BYTES);
    uint64_t first = env_id(&env, "files/0"), second = env_id(&env, "files/1");
    set_xattr("files/0", "user.kv.ttl", "1");
    set_xattr("files/1", "user.kv.ttl", "1");
    env.now_ms += 2000;
    assert_int_equal(store_expire(&env.store, 2), 2);
    assert_true(exists(first));
    assert_true(exists(second));
}

static void one_large_victim_is_enough(void **state)
{
    (void)state;
    put("files", 2, LARGE_BYTES);
    assert_false(try_set(env.root, "new", LARGE_BYTES));
    reply(mount, 0);
    assert_true(try_set(env.root, "new", LARGE_BYTES));
    assert_int_equal(env.store.stats.evicted, 1);
}

static void a_mount_does_not_wait_for_its_own_reply(void **state)
{
    (void)state;
    put("files", 30, 1 << 20);
    uint64_t inodes = env.store.state.tree->inode_count;
    assert_true(try_set(mount, "new", LARGE_BYTES));
    assert_int_equal(env.store.state.tree->inode_count, inodes + 1); /* any victim may be open */
}

/* `mount` replies to the query only after its own write has returned, which needs the writer's acknowledgement. */
static void a_mount_stops_waiting_when_a_reply_needs_its_acknowledgement(void **state)
{
    (void)state;
    struct session *writer = env_mount(&env, NULL, 0);
    put("files", 2, LARGE_BYTES);
    put("shared", 1, 1);
    const struct kv_ref shared = kv_ref_id(env_id(&env, "shared/0"));
    assert_int_equal(env_run(&env, writer, (struct kv_request){.op = KV_OP_STAT, .inode = shared}), 0);
    remove_key("files/0");
    reply(writer, 0);
    assert_false(try_set(writer, "new", LARGE_BYTES));
    assert_true(try_set(mount, "shared/0", 2));
    assert_true(try_set(writer, "new", LARGE_BYTES));
    env_deliver(&env, NULL, NULL);
    assert_false(try_set(writer, "next", VALUE_BYTES));
}

static void a_mount_that_waits_for_a_lost_one_keeps_its_open_file(void **state)
{
    (void)state;
    struct session *healthy = env_mount(&env, NULL, 0);
    put("small", 1, 1 << 20);
    put("files", 2, LARGE_BYTES);
    uint64_t id = env_id(&env, "files/0");
    remove_key("small/0");
    reply(healthy, 0);
    remove_key("files/0");
    while (!try_set(healthy, "new", LARGE_BYTES)) {
        waited_ms += 100;
        env.now_ms += 100;
        assert_in_range(waited_ms, 0, INUSE_SHORT_TIMEOUT_MS);
    }
    assert_int_equal(waited_ms, INUSE_SHORT_TIMEOUT_MS);
    reply(healthy, id);
    assert_true(exists(id));
}

static void noeviction_waits_briefly_and_keeps_removed_files(void **state)
{
    (void)state;
    evict_set_policy(&env.store.evict, EVICT_NONE);
    env.store.options.system_bytes = 2 * MAX_BYTES;
    put("files", 2, LARGE_BYTES);
    uint64_t id = env_id(&env, "files/0");
    remove_key("files/0");
    assert_false(try_set(env.root, "new", LARGE_BYTES));
    env.now_ms += INUSE_SHORT_TIMEOUT_MS;
    struct memory_need need = {.bytes = LARGE_BYTES};
    assert_int_equal(eviction_free_memory(&env.store, &need), -ENOSPC);
    assert_true(exists(id));
    reply(mount, 0);
    assert_true(try_set(env.root, "new", LARGE_BYTES));
}

/* A unit of this many names is detached, and then freed in steps. */
static void large_units_are_evicted_one_at_a_time(void **state)
{
    enum { UNITS = 9, FITTING_UNITS = 6, NAMES = 4500 };
    (void)state;
    put("units", 1, 1);
    set_xattr("units", XATTR_EVICT, "unit");
    remove_key("units/0");
    const struct inode *units = tree_find(env.store.state.tree, env_id(&env, "units"));
    for (unsigned count = 1; count <= UNITS; count++) {
        char dir[32];
        snprintf(dir, sizeof dir, "units/unit%u", count);
        put(dir, NAMES, 1100);
        assert_int_equal(file_counts_of(units).files, MIN(count, FITTING_UNITS) * NAMES);
    }
}

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(victims_stay_within_their_allowance),
        TEST(temporary_files_do_not_empty_the_cache),
        TEST(a_removed_file_stays_until_its_memory_is_needed),
        TEST(a_mount_has_time_to_reply_after_a_burst_of_removals),
        TEST(victims_take_less_memory_after_a_failover),
        TEST(expired_files_beyond_the_allowance_await_the_reply),
        TEST(one_large_victim_is_enough),
        TEST(a_mount_does_not_wait_for_its_own_reply),
        TEST(a_mount_stops_waiting_when_a_reply_needs_its_acknowledgement),
        TEST(a_mount_that_waits_for_a_lost_one_keeps_its_open_file),
        TEST(noeviction_waits_briefly_and_keeps_removed_files),
        TEST(large_units_are_evicted_one_at_a_time),
    };
    return cmocka_run_group_tests_name("lost_mount", tests, NULL, NULL);
}
