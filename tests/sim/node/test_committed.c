/* Tests that no client sees uncommitted data, in any order of commits, syncs, lost leases, closed connections,
 * step-downs and backpressure.
 *
 * The test stands in for the shard of a real node: it sets the commit index, and decides whether the primary has its
 * lease. A naive model records each key's version after each write. Every reply must show the state after some
 * committed write, no older than any write that a client had seen when the request was sent.
 */
#include "kvcore/base/error.h"
#include "tests/sim/node/node_sim.h"
#include "tests/support/loop_sim.h"

#include <setjmp.h>
#include <stdarg.h>

#include <cmocka.h>

enum { CLIENTS = 5, KEYS = 3, STEPS = 400, INDEXES_MAX = 2 * STEPS * CLIENTS, NOTHING = 0 };

static const char *const names[KEYS] = {"a", "b", "c"};

/* A client with at most one request in flight. */
struct actor {
    struct client_sim client;
    enum kv_op op;
    unsigned key;
    bool synced, retries;
    uint64_t seen;   /* the newest write that any client had seen when the request was sent */
    uint64_t leases; /* f.leases at that time */
};

static struct fixture {
    struct node_sim node;
    struct store_sink sink;
    uint64_t states[INDEXES_MAX][KEYS]; /* each key's version after each index; NOTHING if the key is absent */
    uint64_t index;
    struct actor users[CLIENTS];
    uint64_t committed, synced; /* as reported to the node */
    uint64_t inherited;         /* the inherited records count as committed only once this index is */
    uint64_t seen;              /* the newest write that a reply has revealed */
    uint64_t leases;            /* the number of times the lease was gained or lost; odd while it is held */
    uint64_t replies;
} f;

static void on_end(struct store_sink *sink, uint64_t index)
{
    (void)sink;
    assert_true(index < INDEXES_MAX);
    while (f.index < index) { /* a new epoch skips indexes */
        f.index++;
        memcpy(f.states[f.index], f.states[f.index - 1], sizeof f.states[0]);
    }
    for (int key = 0; key < KEYS; key++) {
        const struct inode *inode = tree_lookup(f.node.engine.store.state.tree->root, bytes_of(names[key]));
        f.states[index][key] = inode ? inode->version : NOTHING;
    }
}

static bool has_lease(void *user)
{
    (void)user;
    return f.leases % 2;
}

static void promote(void)
{
    aof_writer_set_replicated(&f.node.engine.writer, true);
    f.committed = f.synced = 0;
    f.inherited = f.index;
}

/* Advances the shard's commit index and synced index. */
static void commit(struct rng *rng, bool all)
{
    struct aof *aof = f.node.engine.writer.aof;
    uint64_t written = aof_written(aof), synced = aof_synced(aof);
    uint64_t from = f.committed > f.inherited ? f.committed : f.inherited;
    if (written < from)
        return;
    f.committed = all ? written : from + rng_below(rng, written - from + 1);
    synced = synced < f.committed ? synced : f.committed;
    if (synced > f.synced)
        f.synced += all ? synced - f.synced : rng_below(rng, synced - f.synced + 1);
    aof_writer_set_committed(&f.node.engine.writer, f.committed, f.synced);
}

static void send_random_request(struct actor *user, struct rng *rng)
{
    static const enum kv_op ops[] = {KV_OP_SET, KV_OP_SET, KV_OP_DEL, KV_OP_STAT, KV_OP_STAT, KV_OP_STAT};
    user->op = ops[rng_below(rng, sizeof ops / sizeof ops[0])];
    user->key = (unsigned)rng_below(rng, KEYS);
    user->synced = user->op == KV_OP_SET && rng_below(rng, 3) == 0;
    user->seen = f.seen;
    user->leases = f.leases;
    struct kv_ref inode = kv_ref_key(bytes_of(names[user->key]));
    struct kv_request request = request_set(names[user->key], bytes_of("v"), user->synced ? "synced" : NULL);
    if (user->op != KV_OP_SET)
        request = (struct kv_request){.op = user->op, .inode = inode, .inodes = &inode, .inode_count = 1};
    client_sim_send(&user->client, &request);
}

/* Returns the version of the key that the reply shows. */
static uint64_t version_in_reply(const struct actor *user)
{
    const struct kv_reply *reply = &user->client.reply;
    if (user->op == KV_OP_DEL || reply->error == -ENOENT)
        return NOTHING;
    return user->op == KV_OP_SET ? reply->uint : reply->attr.version;
}

static void check_reply(struct actor *user)
{
    const struct kv_reply *reply = &user->client.reply;
    if (reply->error && reply->error != -ENOENT) { /* the log had failed */
        assert_true(reply->error == -EIO || reply->error == -ENOSPC);
        return;
    }
    uint64_t version = version_in_reply(user), most = user->synced ? f.synced : f.committed, index = user->seen;
    if (user->leases == f.leases && f.leases % 2 == 0)
        fail_msg("%s got a reply without the primary lease", kv_op_info(user->op)->name);
    while (index <= most && f.states[index][user->key] != version)
        index++;
    if (index > most)
        fail_msg("%s %s returned version %llu, which the key did not have between indexes %llu and %llu",
                 kv_op_info(user->op)->name, names[user->key], (unsigned long long)version,
                 (unsigned long long)user->seen, (unsigned long long)most);
    f.seen = index > f.seen ? index : f.seen;
    f.replies++;
}

static void poll_reply(struct actor *user)
{
    if (client_sim_receive(&user->client))
        check_reply(user);
}

static void reopen(struct actor *user)
{
    client_sim_close(&user->client);
    client_sim_open(&user->client, &f.node);
}

/* Simulates a step-down and a new promotion with the same log. Replies that have already arrived are checked first. */
static void step_down(void)
{
    for (int i = 0; i < CLIENTS; i++)
        poll_reply(&f.users[i]);
    server_close_clients(f.node.server);
    promote();
    for (int i = 0; i < CLIENTS; i++) {
        assert_false(client_sim_receive(&f.users[i].client));
        reopen(&f.users[i]);
    }
}

static void change_lease(void)
{
    f.leases++;
    if (f.leases % 2)
        server_lease_restored(f.node.server);
}

static void set_backpressure(bool is_on)
{
    aof_writer_set_backpressure(&f.node.engine.writer, PRESSURE_FROM_REPLICA,
                                is_on ? BACKPRESSURE_ALL : BACKPRESSURE_NONE);
}

static void step(struct rng *rng)
{
    struct actor *user = &f.users[rng_below(rng, CLIENTS)];
    if (!user->client.is_waiting)
        send_random_request(user, rng);
    if (rng_below(rng, 4) == 0)
        commit(rng, false);
    if (rng_below(rng, 3) == 0)
        loop_sim_work(0);
    if (rng_below(rng, 10) == 0)
        set_backpressure(rng_below(rng, 3) == 0);
    if (rng_below(rng, 40) == 0)
        change_lease();
    if (rng_below(rng, 60) == 0)
        reopen(user);
    if (rng_below(rng, 100) == 0)
        step_down();
    if (rng_below(rng, 200) == 0)
        disk_sim_fail(f.node.disk, DISK_SIM_WRITE | DISK_SIM_SYNC, 1 + rng_below(rng, 3), -EIO, false);
    loop_sim_advance(rng_below(rng, 30) ? rng_below(rng, 20) : SNAPSHOTS_RETRY_MS);
    node_sim_step(&f.node);
    poll_reply(user);
}

static void no_client_sees_an_uncommitted_write(void **state)
{
    (void)state;
    struct rng rng = rng_start(__func__);
    unsigned seeds = rng_seed_count(100);
    uint64_t replies = 0;
    loop_sim_begin();
    for (unsigned seed = 0; seed < seeds; seed++) {
        memset(&f, 0, sizeof f);
        node_sim_init(&f.node, rng_next(&rng));
        node_sim_start(&f.node);
        f.sink.on_end = on_end;
        store_add_sink(&f.node.engine.store, &f.sink);
        f.leases = 1;
        server_use_lease(f.node.server, has_lease, NULL);
        promote();
        for (int i = 0; i < CLIENTS; i++)
            client_sim_open(&f.users[i].client, &f.node);
        for (int steps = 0; steps < STEPS; steps++)
            step(&rng);
        if (f.leases % 2 == 0)
            change_lease();
        set_backpressure(false);
        for (int i = 0; i < 5; i++) { /* repairs the log if necessary */
            loop_sim_advance(SNAPSHOTS_RETRY_MS);
            node_sim_run_until_idle(&f.node);
            commit(&rng, true);
        }
        node_sim_run_until_idle(&f.node);
        for (int i = 0; i < CLIENTS; i++) {
            poll_reply(&f.users[i]);
            assert_false(f.users[i].client.is_waiting);
        }
        replies += f.replies;
        node_sim_stop(&f.node);
        for (int i = 0; i < CLIENTS; i++)
            client_sim_close(&f.users[i].client);
        node_sim_free(&f.node);
    }
    assert_true(replies > (uint64_t)seeds * STEPS / 8);
}

/* --- throttled writes --- */

static int start_primary(void **)
{
    memset(&f, 0, sizeof f);
    loop_sim_begin();
    node_sim_init(&f.node, 1);
    node_sim_start(&f.node);
    promote();
    client_sim_open(&f.users[0].client, &f.node);
    return 0;
}

static int stop_primary(void **)
{
    node_sim_stop(&f.node);
    client_sim_close(&f.users[0].client);
    node_sim_free(&f.node);
    return 0;
}

static bool is_acknowledged(void)
{
    node_sim_run_until_idle(&f.node);
    if (!client_sim_receive(&f.users[0].client))
        return false;
    assert_int_equal(f.users[0].client.reply.error, 0);
    return true;
}

/* Returns the write's index. */
static uint64_t send_throttled_write(const char *durability)
{
    const struct kv_request request = request_set("key", bytes_of("v"), durability);
    set_backpressure(true);
    client_sim_send(&f.users[0].client, &request);
    assert_false(is_acknowledged());
    return aof_written(f.node.engine.writer.aof);
}

static void a_throttled_write_still_waits_for_the_replicas(void **)
{
    uint64_t index = send_throttled_write(nullptr);

    set_backpressure(false);
    aof_writer_set_committed(&f.node.engine.writer, index - 1, 0);
    assert_false(is_acknowledged());

    aof_writer_set_committed(&f.node.engine.writer, index, 0);
    assert_true(is_acknowledged());
}

static void a_throttled_synced_write_still_waits_for_the_syncs_of_the_replicas(void **)
{
    uint64_t index = send_throttled_write("synced");
    assert_int_equal(aof_synced(f.node.engine.writer.aof), index);

    set_backpressure(false);
    aof_writer_set_committed(&f.node.engine.writer, index, index - 1);
    assert_false(is_acknowledged());

    aof_writer_set_committed(&f.node.engine.writer, index, index);
    assert_true(is_acknowledged());
}

static void a_committed_write_stays_throttled_until_the_backpressure_ends(void **)
{
    uint64_t index = send_throttled_write(nullptr);

    aof_writer_set_committed(&f.node.engine.writer, index, 0);
    assert_false(is_acknowledged());

    set_backpressure(false);
    assert_true(is_acknowledged());
}

#define PRIMARY_TEST(name) cmocka_unit_test_setup_teardown(name, start_primary, stop_primary)

int main(void)
{
    const struct CMUnitTest tests[] = {
        PRIMARY_TEST(a_throttled_write_still_waits_for_the_replicas),
        PRIMARY_TEST(a_throttled_synced_write_still_waits_for_the_syncs_of_the_replicas),
        PRIMARY_TEST(a_committed_write_stays_throttled_until_the_backpressure_ends),
        cmocka_unit_test(no_client_sees_an_uncommitted_write),
    };
    return cmocka_run_group_tests_name("committed", tests, node_sim_setup_logging, NULL);
}
