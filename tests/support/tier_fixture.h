/* The store of cache_fixture.h with a tier and a simulated bucket, and clients whose requests wait as on a server. */
#ifndef KV_TESTS_SUPPORT_TIER_FIXTURE_H
#define KV_TESTS_SUPPORT_TIER_FIXTURE_H

#include "kvcore/base/log.h"
#include "kvcore/store/exec/store_tier.h"
#include "tests/support/bucket_sim.h"
#include "tests/support/cache_fixture.h"
#include "tests/support/resp_request.h"
#include "tests/support/rng.h"

enum {
    KIB = 1 << 10,
    MIB = 1 << 20,
    SIZE = 64 * KIB, /* of most files */
    MAX_SIZE = 8 * MIB,
    CLIENTS = 4,
    WAIT_MS_MAX = 4 * TIER_FETCH_TIMEOUT_MS, /* after which a request has not ended */
};

struct client {
    struct session session;
    struct kv_request request;
    char keys[2][64]; /* copies, because the request may outlive the results of key() */
    struct kv_reply reply;
    struct store_outcome outcome;
    uint64_t generation;
    int64_t since_ms;
    bool is_waiting;
};

static struct bucket_sim sim;
static struct client clients[CLIENTS];
static struct resp_builder builder;
static uint64_t sync_limit; /* the log is synced up to this index at most */
static bool allows_extents;
static char noise[8 * MIB];

static inline uint64_t fixture_synced_index(struct tier_host *host)
{
    (void)host;
    return cache.store.state.index < sync_limit ? cache.store.state.index : sync_limit;
}

static inline bool fixture_allow_extents(struct tier_host *host, struct bucket_error *ret_error)
{
    (void)host, (void)ret_error;
    return allows_extents;
}

static inline int tier_open(void **state)
{
    (void)state;
    log_open("tier", getenv("KV_TEST_LOG") ? LOG_LEVEL_DEBUG : LOG_LEVEL_NONE);
    struct rng rng = {1};
    for (size_t at = noise[0] ? sizeof noise : 0; at < sizeof noise; at += 8)
        put_u64(noise + at, rng_next(&rng) | 1);

    cache_open(EVICT_LRU);
    cache.store.options.mode = "server";
    memset(clients, 0, sizeof clients);
    for (unsigned i = 0; i < CLIENTS; i++) {
        store_session_begin(&cache.store, &clients[i].session);
        clients[i].session.may_yield = true;
    }

    bucket_sim_init(&sim);
    sim.host.synced_index = fixture_synced_index;
    sim.host.allow_extents = fixture_allow_extents;
    sync_limit = UINT64_MAX;
    allows_extents = true;
    bucket_sim_attach(&sim, &cache.store, MAX_SIZE);
    bucket_sim_run(&sim);
    return 0;
}

static inline int tier_close(void **state)
{
    bucket_sim_close(&sim);
    resp_builder_close(&builder);
    for (unsigned i = 0; i < CLIENTS; i++)
        store_session_end(&cache.store, &clients[i].session);
    return cache_close(state);
}

#define TIER_TEST(name) cmocka_unit_test_setup_teardown(name, tier_open, tier_close)

static inline struct tree *tree(void) { return cache.store.state.tree; }

/* Replaces the tier by a new one, which has fetched nothing and must visit all files. */
static inline void restart_tier(void)
{
    uint64_t max_bytes = cache.store.tier->max_bytes;
    bucket_sim_detach(&sim);
    tree()->cold.released.len = 0;
    bucket_sim_attach(&sim, &cache.store, max_bytes);
}

static inline void pass_ms(int64_t ms)
{
    for (; ms > 0; ms -= TIER_TICK_MS) {
        advance_ms(TIER_TICK_MS);
        bucket_sim_run(&sim);
    }
}

/* --- requests --- */

/* Returns whether the request has ended. Its reply is valid until the next request or run of the tier. */
static inline bool client_execute(struct client *client)
{
    client->outcome = store_execute(&cache.store, &client->session, &client->request, &client->reply);
    client->generation = cache.store.state.ownership.generation;
    client->is_waiting = client->outcome.yields;
    return !client->is_waiting;
}

static inline void copy_key(struct kv_ref *ref, char copy[64])
{
    assert_true(ref->name.len < 64);
    if (ref->name.len)
        ref->name.data = memcpy(copy, ref->name.data, ref->name.len);
}

static inline bool client_start(struct client *client, const struct kv_request *request)
{
    client->request = *request;
    client->since_ms = cache.now_ms;
    copy_key(&client->request.inode, client->keys[0]);
    copy_key(&client->request.target, client->keys[1]);
    return client_execute(client);
}

/* Executes a waiting request again if a server would, and returns whether it has ended. */
static inline bool client_poll(struct client *client)
{
    const struct store_tier *tier = cache.store.tier;
    assert_true(cache.now_ms - client->since_ms < WAIT_MS_MAX);
    bool is_woken = client->generation != cache.store.state.ownership.generation;
    client->generation = cache.store.state.ownership.generation;
    if (client->outcome.awaits_bucket && (!is_woken || tier->is_fetching(tier, client->outcome.awaited_object)))
        return false;
    return client_execute(client);
}

/* Runs the bucket until the request has ended, and returns its result. Time passes only while nothing progresses. */
static inline int client_finish(struct client *client)
{
    for (unsigned runs = 0; client->is_waiting; runs++) {
        if (runs > 10 && !sim.is_scheduled && client->outcome.awaits_bucket)
            advance_ms(TIER_TICK_MS);
        assert_true(runs < 100000);
        bucket_sim_run(&sim);
        client_poll(client);
    }
    return client->reply.error;
}

static inline int call(const struct kv_request *request)
{
    client_start(&clients[0], request);
    return client_finish(&clients[0]);
}

#define REQUEST(operation, ...) (&(struct kv_request){.op = KV_OP_##operation, .inode = __VA_ARGS__})
#define CALL(...)               call(REQUEST(__VA_ARGS__))
#define MUST(...)               assert_string_equal(CALL(__VA_ARGS__) ? clients[0].reply.text : "done", "done")

static inline void expect_bytes(const struct kv_reply *reply, struct bytes expected)
{
    assert_int_equal(reply->error, 0);
    assert_int_equal(reply->bytes, expected.len);
    for (size_t i = 0, at = 0; i < reply->count; at += reply->pieces[i++].len)
        assert_true(memcmp(reply->pieces[i].data, expected.data + at, reply->pieces[i].len) == 0);
}

/* Evicts as the engine does after a change of the settings. */
static inline void shrink(void)
{
    for (unsigned calls = 0; eviction_shrink(&cache.store) < 0; calls++) {
        assert_true(calls < 10000);
        pass_ms(TIER_TICK_MS);
    }
}

/* --- files --- */

static inline struct bytes value_of(unsigned number, size_t length) { return bytes_make(noise + 8 * number, length); }

static inline const struct inode *inode_at(const char *path)
{
    static struct lookup_result found;
    assert_int_equal(tree_walk(tree(), bytes_of(path), false, INT64_MIN, &found), 0);
    assert_non_null(found.inode);
    return found.inode;
}

static inline uint64_t cold_bytes(const char *path) { return inode_cold_bytes(inode_at(path)); }

static inline unsigned count_files(const char *dir, unsigned count)
{
    unsigned found = 0;
    for (unsigned i = 0; i < count; i++)
        found += exists(key("%s/%u", dir, i));
    return found;
}

/* Moves all files to the bucket, by writing newer ones that it then removes. */
static inline void push_out(void)
{
    for (unsigned i = 0; i < 20; i++)
        MUST(SET, key("push/%u", i), .value = value_of(0, SIZE));
    bucket_sim_run(&sim);
    for (unsigned i = 0; i < 20; i++)
        MUST(UNLINK, key("push/%u", i));
    pass_ms(2 * TIER_TICK_MS);
}

/* Writes files while uploads hang, and returns their number. The next write is left waiting. */
static inline unsigned fill_until_a_write_waits(void)
{
    sim.hangs[BUCKET_PUT] = true;
    unsigned count = 0;
    for (; client_start(&clients[0], REQUEST(SET, key("d/%u", count), .value = value_of(count, SIZE))); count++) {
        assert_true(count < LIMIT / SIZE);
        bucket_sim_run(&sim);
    }
    return count;
}

#endif
