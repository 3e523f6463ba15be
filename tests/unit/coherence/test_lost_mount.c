/* Tests the memory of a full cache while one mount does not reply to in-use queries. */
#include "kvcore/store/exec/allowance.h"
#include "kvcore/store/session/role_change.h"
#include "tests/support/authz_fixture.h"

enum { MAX_BYTES = 32 << 20, VALUE_BYTES = 16 << 10, FILES = MAX_BYTES / VALUE_BYTES };

static struct authz_env env;

/* Writes the files DIR/0 to DIR/COUNT-1, and checks the memory after each. */
static void put(const char *dir, unsigned count, size_t bytes)
{
    static char value[VALUE_BYTES];
    memset(value, 'v', bytes);
    uint64_t allowed = MAX_BYTES + allowance_unlinked_bytes(MAX_BYTES, MAX_BYTES) + allowance_search_bytes(MAX_BYTES);
    for (unsigned i = 0; i < count; i++) {
        char key[64];
        snprintf(key, sizeof key, "%s/%u", dir, i);
        const struct kv_request set = {.op = KV_OP_SET, .inode = key_ref(key), .value = bytes_make(value, bytes)};
        assert_int_equal(env_run(&env, env.root, set), 0);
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
    env_mount(&env, NULL, 0);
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
    put("open", 1, VALUE_BYTES);
    uint64_t id = env_id(&env, "open/0");
    remove_key("open/0");
    for (int64_t start_ms = env.now_ms, i = 0; i < FILES / 2; i++) {
        put("temporary", 1, VALUE_BYTES);
        remove_key("temporary/0");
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

#define TEST(name) cmocka_unit_test_setup_teardown(name, setup, teardown)

int main(void)
{
    const struct CMUnitTest tests[] = {
        TEST(victims_stay_within_their_allowance),
        TEST(temporary_files_do_not_empty_the_cache),
        TEST(a_removed_file_stays_until_its_memory_is_needed),
        TEST(a_mount_has_time_to_reply_after_a_burst_of_removals),
        TEST(victims_take_less_memory_after_a_failover),
    };
    return cmocka_run_group_tests_name("lost_mount", tests, NULL, NULL);
}
