/* Measures messages and memory in a cluster of any size, without faults. */
#include "tests/sim/cluster/cluster_internal.h"

#include "kvcore/base/container_of.h"
#include "kvcore/client/route/router.h"
#include "kvcore/engine/heap.h"

enum { REQUESTS = 3000, RENAMES = 100, IDLE_S = 10 };

WRAPPED(router_free);

static int last_error;
static uint64_t router_bytes; /* of the router that was freed last */

static uint64_t heap_bytes(void) { return heap_read_usage().allocated_bytes; }

void __wrap_router_free(struct router *router)
{
    uint64_t before = cluster.is_measuring ? heap_bytes() : 0;
    __real_router_free(router);
    router_bytes = cluster.is_measuring ? before - heap_bytes() : 0;
}

static uint64_t messages(void) { return cluster.result.counts.messages + 2 * cluster.result.counts.register_calls; }

static void on_reply(struct kv_call *call, const struct kv_reply *reply)
{
    last_error = reply->error;
    container_of(call, struct actor, pending)->is_busy = false;
}

static struct kv_ref key_of(unsigned number, char name[16])
{
    return kv_ref_key(bytes_make(name, (size_t)snprintf(name, 16, "key%u", number)));
}

static void submit_and_wait(const struct kv_request *request)
{
    struct actor *user = cluster.users;
    user->is_busy = true;
    user->pending = (struct kv_call){.on_reply = on_reply};
    CHECK(!backend_submit(client_backend(user->client), request, &user->pending));
    for (int64_t end_ms = cluster.now_ms + SIM_LEASE_MS; user->is_busy; sim_run(1))
        CHECK(cluster.now_ms < end_ms && !sim_has_failed());
    CHECK(last_error == 0);
}

static void call_sync(enum kv_op op, unsigned number, unsigned other)
{
    char names[2][16];
    const struct kv_request request = {
        .op = op, .inode = key_of(number, names[0]), .target = key_of(other, names[1]), .value = bytes_of("value")};
    submit_and_wait(&request);
}

static unsigned slot_of(unsigned number)
{
    char name[16];
    return key_slot(key_of(number, name).name);
}

static double measure_renames(void)
{
    uint64_t before = cluster.result.counts.messages;
    for (unsigned number = 1, other = REQUESTS; number <= RENAMES; number++) {
        while (cluster.map->owners[slot_of(++other)] == cluster.map->owners[slot_of(number)])
            continue;
        call_sync(KV_OP_RENAME, number, other);
    }
    return (double)(cluster.result.counts.messages - before) / RENAMES;
}

static uint64_t count_register_calls(uint32_t from, uint32_t to)
{
    return cluster.shards[from]->register_calls + cluster.shards[to]->register_calls;
}

static double measure_migration(void)
{
    uint32_t from = cluster.map->owners[slot_of(0)], to = from == 1 ? 2 : 1;
    uint64_t before = cluster.result.counts.messages + 2 * count_register_calls(from, to);
    struct slot_set slots = {0};
    slot_set_add(&slots, slot_of(0));
    CHECK(operator_start_migration(from, to, &slots));
    while (!slot_set_has(&cluster.shards[to]->primary->store.state.ownership.open, slot_of(0)) && !sim_has_failed())
        sim_run(1);
    return (double)(cluster.result.counts.messages + 2 * count_register_calls(from, to) - before);
}

void cluster_sim_measure(unsigned shards, struct cluster_costs *ret_costs)
{
    struct cluster_costs costs;
    CHECK(shards >= 2 && shards <= SIM_SHARDS_MAX);
    sim_begin(1, CLUSTER_NO_BUG, false);
    cluster.is_measuring = true;
    uint64_t before = heap_bytes();
    for (unsigned number = 1; number <= shards; number++)
        sim_shard_new(number);
    operator_bootstrap(shards);
    sim_run(SIM_LEASE_MS);
    costs.node_bytes = (heap_bytes() - before) / shards;
    costs.map_bytes = cluster.map_bytes.len;

    before = messages();
    sim_run(1000 * IDLE_S);
    costs.idle_messages = (double)(messages() - before) / shards / IDLE_S;

    user_open(cluster.users, 0, false);
    for (unsigned number = 0; number < REQUESTS; number++)
        call_sync(KV_OP_SET, number, 0);
    before = cluster.result.counts.messages;
    for (unsigned number = 0; number < REQUESTS; number++)
        call_sync(number % 2 ? KV_OP_SET : KV_OP_GET, number, 0);
    costs.request_messages = (double)(cluster.result.counts.messages - before) / REQUESTS;
    costs.rename_messages = measure_renames();
    costs.migration_messages = measure_migration();

    CHECK(!sim_has_failed());
    sim_end();
    costs.client_bytes = router_bytes;
    *ret_costs = costs;
}

static void use_keys(unsigned first, unsigned count)
{
    static const enum kv_op ops[] = {KV_OP_SET, KV_OP_GET, KV_OP_STAT, KV_OP_UNLINK};
    char key[32];
    for (unsigned number = first; number < first + count; number++) {
        snprintf(key, sizeof key, "dir/%u", number);
        for (size_t i = 0; i < sizeof ops / sizeof *ops; i++)
            submit_and_wait(&(struct kv_request){.op = ops[i], .inode = kv_ref_key(bytes_of(key))});
    }
}

uint64_t cluster_sim_count_messages(unsigned keys, bool is_spread)
{
    enum { SHARDS = 3 };
    sim_begin(1, CLUSTER_NO_BUG, false);
    cluster.is_measuring = true;
    for (unsigned number = 1; number <= SHARDS; number++)
        sim_shard_new(number);
    operator_bootstrap(SHARDS);
    sim_run(SIM_LEASE_MS);
    user_open(cluster.users, 0, false);
    submit_and_wait(&(struct kv_request){.op = KV_OP_SET, .inode = kv_ref_key(bytes_of("dir/first"))});
    if (is_spread)
        commands_spread(bytes_of("dir"));
    CHECK(cluster.map->spreads.count == is_spread);
    sim_run(SIM_LEASE_MS);
    use_keys(0, keys); /* the client connects to each shard, and gets the new map */

    uint64_t before = cluster.result.counts.messages;
    use_keys(keys, keys);
    uint64_t count = cluster.result.counts.messages - before;
    CHECK(!sim_has_failed());
    sim_end();
    return count;
}
