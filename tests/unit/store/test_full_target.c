/* Tests slot migrations and cross-shard renames whose target has reached its memory limit. */
#include "tests/support/two_shards.h"

enum { SMALL_FILES = 12000, LARGE_BYTES = 900 << 10 };

static char large[LARGE_BYTES + 1];

/* Shard 1 gets "src", and shard 2 gets the directory "dst". */
static struct side *prepare_target(struct pair *pair, const char *value)
{
    memset(large, 'x', LARGE_BYTES);
    put(pair, "src", value);
    put(pair, "dst/first", "");
    migrate_key(pair, "dst");
    return owner_of(pair, "dst");
}

/* The files are so small that one slice of evictions cannot make room for `large`. */
static void fill_cache(struct side *target)
{
    char key[32];
    evict_set_policy(&target->store.evict, EVICT_LRU);
    for (int i = 0; i < SMALL_FILES; i++) {
        snprintf(key, sizeof key, "dst/%d", i);
        put(target->pair, key, "");
    }
    for (int i = 0; i < 4; i++) { /* `large` may displace only a share of the cache */
        snprintf(key, sizeof key, "dst/large%d", i);
        put(target->pair, key, large);
    }
    target->store.options.memory_bytes_max = store_used(&target->store);
    target->peer.may_yield = true;
}

static void a_rename_waits_for_many_evictions(void **state)
{
    struct pair *pair = *state;
    struct side *target = prepare_target(pair, large);
    fill_cache(target);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "src", "dst/new")), 0);
    assert_int_equal(attr_of(pair, "dst/new").size, LARGE_BYTES);
    assert_true(target->yields > 0);
}

static void a_rejected_rename_has_the_cause_maxmemory(void **state)
{
    struct pair *pair = *state;
    struct side *target = prepare_target(pair, "value");
    target->store.options.memory_bytes_max = store_used(&target->store);
    assert_int_equal(run_routed(pair, on_keys(KV_OP_RENAME, "src", "dst/new")), -ENOSPC);
    assert_int_equal(pair->reply.cause, ERROR_CAUSE_MAXMEMORY);
}

static void a_migration_waits_for_many_evictions(void **state)
{
    struct pair *pair = *state;
    struct side *target = prepare_target(pair, "");
    fill_cache(target);
    start_migration(pair, "src");
    pair_step(pair);
    put(pair, "src", large); /* a write during the migration is forwarded in one batch */
    pair_run_until_idle(pair);
    assert_ptr_equal(owner_of(pair, "src"), target);
    assert_int_equal(attr_of(pair, "src").size, LARGE_BYTES);
    assert_true(target->yields > 0);
}

/* Delivers a first copy of the message, which takes the last free memory, and whose reply is lost. */
static void deliver_and_fill(struct side *to, struct buf *message)
{
    to->store.options.memory_bytes_max = UINT64_MAX;
    assert_int_equal(run_as(to, &to->peer, (struct kv_request){.op = KV_OP_CARRY, .value = buf_bytes(message)}), 0);
    to->store.options.memory_bytes_max = store_used(&to->store);
}

static void a_resent_batch_needs_no_memory(void **state)
{
    struct pair *pair = *state;
    struct side *target = prepare_target(pair, large);
    pair->on_message = deliver_and_fill;
    migrate_key(pair, "src");
    assert_ptr_equal(owner_of(pair, "src"), target);
    assert_int_equal(attr_of(pair, "src").size, LARGE_BYTES);
}

int main(void)
{
    const struct CMUnitTest tests[] = {
        PAIR_TEST(a_rename_waits_for_many_evictions),
        PAIR_TEST(a_rejected_rename_has_the_cause_maxmemory),
        PAIR_TEST(a_migration_waits_for_many_evictions),
        PAIR_TEST(a_resent_batch_needs_no_memory),
    };
    return cmocka_run_group_tests(tests, NULL, NULL);
}
