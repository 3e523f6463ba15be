/* A two-shard cluster in one process: two stores with their migrators, a register, and a network that the test steps.
 * Shard 1 starts with all slots. No faults occur unless a test injects them; tests/sim covers random faults.
 */
#ifndef KV_TESTS_SUPPORT_TWO_SHARDS_H
#define KV_TESTS_SUPPORT_TWO_SHARDS_H

#include "kvcore/base/error.h"
#include "kvcore/store/lifecycle.h"
#include "kvcore/store/migrate/migrate_msg.h"
#include "kvcore/store/ops/execute.h"
#include "kvcore/store/session/exec_session.h"
#include "replica/migrate/migrator.h"
#include "tests/support/tree_verify.h"

#include <setjmp.h>
#include <stdarg.h>
#include <stdio.h>
#include <stdlib.h>

#include <cmocka.h>

struct side {
    struct clock clock; /* must be first */
    int64_t ahead_ms;   /* offset of this shard's wall clock */
    struct pair *pair;
    struct store store;
    struct session session, peer;
    struct migrator *migrator;
    struct migrator_host io;
    struct buf message; /* message in flight to the other shard */
    uint64_t tag;       /* tag of that message, or 0 if none is in flight */
    unsigned register_requests;
    unsigned yields; /* how often a message from the other shard has yielded */
};

struct pair {
    int64_t now_ms;
    struct side sides[2];
    struct slot_map *map; /* contents of the register */
    struct kv_reply reply;
    struct store_outcome outcome;
    void (*on_message)(struct side *to, struct buf *message); /* optional hook, called before delivery */
};

static inline int64_t side_mono_ms(struct clock *clock) { return ((struct side *)clock)->pair->now_ms; }

static inline int64_t side_real_ns(struct clock *clock)
{
    return (side_mono_ms(clock) + ((struct side *)clock)->ahead_ms) * 1000000;
}

static inline int side_send(void *user, const struct map_shard *shard, struct bytes message, bool syncs, uint64_t tag)
{
    struct side *side = user;
    (void)shard, (void)syncs;
    if (side->tag)
        return KV_BUSY;
    side->tag = tag;
    side->message.len = 0;
    return buf_append(&side->message, message.data, message.len);
}

static inline int side_query_register(void *user, uint64_t expected, const struct register_value *value)
{
    struct side *side = user;
    side->register_requests++;
    if (value && expected == side->pair->map->version) {
        slot_map_free(side->pair->map);
        assert_int_equal(slot_map_decode(value->bytes, &side->pair->map), 0);
    }
    return 0;
}

static inline bool side_is_committed(void *user, uint64_t index) { return user && index; }

static inline int run_as(struct side *side, struct session *session, struct kv_request request)
{
    side->pair->outcome = store_execute(&side->store, session, &request, &side->pair->reply);
    return side->pair->reply.error;
}

static inline int run_at(struct side *side, struct kv_request request) { return run_as(side, &side->session, request); }

static inline void pair_publish_map(struct pair *pair)
{
    struct buf bytes = {0};
    assert_int_equal(slot_map_encode(&bytes, pair->map), 0);
    for (uint32_t i = 0; i < 2; i++)
        assert_int_equal(run_at(&pair->sides[i], (struct kv_request){.op = KV_OP_JOIN,
                                                                     .options = KV_OPT_SHARD,
                                                                     .shard = i + 1,
                                                                     .value = buf_bytes(&bytes)}),
                         0);
    buf_close(&bytes);
}

static inline void side_open(struct side *side, struct pair *pair, uint64_t seed, int64_t ahead_ms)
{
    *side = (struct side){.clock = {side_real_ns, side_mono_ms},
                          .ahead_ms = ahead_ms,
                          .pair = pair,
                          .io = {side_send, side_query_register, side_is_committed, side}};
    const struct store_options options = {
        .memory_bytes_max = UINT64_MAX, .hash_seed = seed, .root_mode = 0755, .clock = &side->clock, .mode = "test"};
    assert_int_equal(store_init(&side->store, &options), 0);
    tree_set_base_sequence(side->store.state.tree, seed * 1000);
    store_session_begin(&side->store, &side->session);
    store_session_begin(&side->store, &side->peer);
    side->migrator = migrator_new(&side->store, &side->io, seed << 32);
    assert_non_null(side->migrator);
}

static inline void side_close(struct side *side)
{
    tree_verify(side->store.state.tree);
    migrator_free(side->migrator);
    store_session_end(&side->store, &side->session);
    store_session_end(&side->store, &side->peer);
    store_close(&side->store);
    buf_close(&side->message);
}

/* Shard 2 has a wall clock that is an hour ahead, and a different hash seed and base sequence. */
static inline int pair_setup(void **state)
{
    static struct pair pair;
    pair = (struct pair){.now_ms = 1000000, .map = slot_map_new(7)};
    assert_int_equal(slot_map_add(pair.map, "a:1"), 1);
    assert_int_equal(slot_map_add(pair.map, "b:2"), 2);
    side_open(&pair.sides[0], &pair, 5, 0);
    side_open(&pair.sides[1], &pair, 9, 3600000);
    pair_publish_map(&pair);
    *state = &pair;
    return 0;
}

static inline int pair_teardown(void **state)
{
    struct pair *pair = *state;
    side_close(&pair->sides[0]);
    side_close(&pair->sides[1]);
    slot_map_free(pair->map);
    return 0;
}

static inline void side_step(struct side *side, struct side *other)
{
    struct pair *pair = side->pair;
    struct kv_reply reply;
    struct buf map = {0};
    uint64_t tag = side->tag;
    if (tag && pair->on_message)
        pair->on_message(other, &side->message);
    if (tag) {
        const struct kv_request request = {.op = KV_OP_CARRY, .value = buf_bytes(&side->message)};
        while (store_execute(&other->store, &other->peer, &request, &reply).yields)
            other->yields++;
        side->tag = 0;
        migrator_handle_reply(side->migrator, tag, &reply, pair->now_ms);
    }
    for (; side->register_requests; side->register_requests--, buf_close(&map)) {
        assert_int_equal(slot_map_encode(&map, pair->map), 0);
        migrator_handle_register_reply(side->migrator, 0,
                                       &(struct register_value){pair->map->version, 0, buf_bytes(&map)}, pair->now_ms);
    }
    migrator_step(side->migrator, pair->now_ms);
    store_reap(&side->store, 3);
}

/* Advances both shards by one millisecond. */
static inline void pair_step(struct pair *pair)
{
    pair->now_ms++;
    side_step(&pair->sides[0], &pair->sides[1]);
    side_step(&pair->sides[1], &pair->sides[0]);
}

static inline bool side_is_idle(const struct side *side)
{
    const struct store *store = &side->store;
    return !store->state.ownership.migration && !store->state.ownership.intent_count && store->runtime.is_purged &&
           !store_is_reaping(store);
}

static inline bool pair_is_idle(const struct pair *pair)
{
    return side_is_idle(&pair->sides[0]) && side_is_idle(&pair->sides[1]);
}

static inline void pair_run_until_idle(struct pair *pair)
{
    for (int left = 100000; !pair_is_idle(pair); pair_step(pair))
        assert_true(--left);
}

static inline struct side *owner_of(struct pair *pair, const char *key)
{
    return &pair->sides[pair->map->owners[slot_map_key_slot(pair->map, bytes_of(key))] - 1];
}

/* Starts migrating the slot of `key` to the other shard. */
static inline void start_migration(struct pair *pair, const char *key)
{
    struct slot_set slots = {0};
    unsigned slot = slot_map_key_slot(pair->map, bytes_of(key));
    slot_set_add(&slots, slot);
    pair->map->version++;
    assert_int_equal(slot_map_begin_migration(pair->map, pair->map->owners[slot], 3 - pair->map->owners[slot], &slots),
                     0);
    pair_publish_map(pair);
}

static inline void migrate_key(struct pair *pair, const char *key)
{
    start_migration(pair, key);
    pair_run_until_idle(pair);
}

/* Runs the request on the shard that owns its key, retrying while the request is parked or fails with MOVED. */
static inline int run_routed(struct pair *pair, struct kv_request request)
{
    for (int left = 100000;; pair_step(pair)) {
        struct side *side = &pair->sides[pair->map->owners[slot_map_key_slot(pair->map, request.inode.name)] - 1];
        int rc = run_at(side, request);
        for (uint64_t changes; pair->outcome.parks; store_finish_unparking(&side->store)) {
            for (changes = side->store.state.ownership.generation; changes == side->store.state.ownership.generation;
                 pair_step(pair))
                assert_true(--left);
            rc = run_at(side, request);
        }
        if (rc != KV_MOVED)
            return rc;
        assert_true(--left);
    }
}

static inline struct kv_request on_key(enum kv_op op, const char *key)
{
    return (struct kv_request){.op = op, .inode = kv_ref_key(bytes_of(key))};
}

static inline struct kv_request on_keys(enum kv_op op, const char *key, const char *target)
{
    return (struct kv_request){.op = op, .inode = kv_ref_key(bytes_of(key)), .target = kv_ref_key(bytes_of(target))};
}

static inline void put(struct pair *pair, const char *key, const char *value)
{
    struct kv_request set = on_key(KV_OP_SET, key);
    set.value = bytes_of(value);
    assert_int_equal(run_routed(pair, set), 0);
}

static inline void expect_contents(struct pair *pair, const char *key, const char *value)
{
    assert_int_equal(run_routed(pair, on_key(KV_OP_GET, key)), 0);
    assert_true(bytes_equal(kv_reply_bytes(&pair->reply), bytes_of(value)));
}

static inline struct kv_attr attr_of(struct pair *pair, const char *key)
{
    assert_int_equal(run_routed(pair, on_key(KV_OP_STAT, key)), 0);
    return pair->reply.attr;
}

static inline struct session *resumable_session(struct side *side, uint64_t key)
{
    assert_int_equal(run_at(side, (struct kv_request){.op = KV_OP_HELLO, .options = KV_OPT_SESSION, .session = key}),
                     0);
    assert_int_equal(side->pair->outcome.session->key, key);
    return &side->pair->outcome.session->session;
}

#define PAIR_TEST(name) cmocka_unit_test_setup_teardown(name, pair_setup, pair_teardown)

#endif
